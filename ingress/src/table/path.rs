//! Request paths in the one form in which they are matched, and the other ways in which a backend may read them.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, percent_decode, percent_decode_str, percent_encode, percent_encode_byte};

/// Decodes escaped unreserved characters, writes other escapes in upper case, escapes what is not ASCII,
/// merges slashes and resolves dot segments. `None` for a malformed escape, NUL or a relative path.
pub(crate) fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let bytes = path.as_bytes();
    if bytes.first() != Some(&b'/') {
        return None;
    }
    let is_plain = |pair: &[u8]| !matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | 0x80..]);
    if bytes.windows(2).all(is_plain) {
        return Some(Cow::Borrowed(path));
    }
    Some(Cow::Owned(resolve(&normalize_escapes(path)?)))
}

/// The part of [`normalize`] that leaves the segments in place (RFC 3986, sections 6.2.2.1 and 6.2.2.2).
pub(crate) fn normalize_escapes(path: &str) -> Option<String> {
    let mut text = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let is_escaped = first == b'%';
        let (byte, tail) = if is_escaped { (escaped(tail)?, &tail[2..]) } else { (first, tail) };
        match byte {
            0 => return None,
            _ if is_unreserved(byte) || (byte.is_ascii() && !is_escaped) => text.push(byte.into()),
            _ => text.push_str(percent_encode_byte(byte)),
        }
        rest = tail;
    }
    Some(text)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Whether any backend may see a dot segment in a path that is not normalised.
pub(crate) fn may_traverse(path: &str) -> bool {
    let is_dots = |segment: &[u8]| matches!(segment.split(|byte| *byte == b';').next(), Some(b"." | b".."));
    decode(path).split(|byte| matches!(byte, b'/' | b'\\')).any(is_dots)
}

/// How a lenient backend may interpret a normalised path.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PathInterpretation {
    /// The path is unambiguous.
    Same,
    /// A backend that decodes delimiters, takes backslashes for slashes, and drops `;parameters`, sees this path.
    Other(String),
    /// A lenient backend sees dot segments.
    Traversal,
}

/// What a lenient backend makes of a normalised path.
pub(crate) fn lenient_interpretation(path: &str) -> PathInterpretation {
    if !path.bytes().any(|byte| matches!(byte, b'%' | b'\\' | b';')) {
        return PathInterpretation::Same;
    }
    let decode_delimiter = |piece: &str| match escaped(piece.as_bytes()) {
        Some(byte) if b"/\\;!$&'()*+,=:@".contains(&byte) => format!("{}{}", char::from(byte), &piece[2..]),
        _ => format!("%{piece}"),
    };
    let mut pieces = path.split('%');
    let first = pieces.next().map(str::to_owned);
    let separated =
        first.into_iter().chain(pieces.map(decode_delimiter)).collect::<String>().replace('\\', "/");
    let segments: Vec<_> = separated.split('/').filter_map(|segment| segment.split(';').next()).collect();
    if segments.iter().any(|segment| matches!(*segment, "." | "..")) {
        return PathInterpretation::Traversal;
    }
    let other = resolve(&segments.join("/"));
    if other == path { PathInterpretation::Same } else { PathInterpretation::Other(other) }
}

/// A normalised path as nginx matches it: fully decoded, with merged slashes.
pub(crate) fn decoded(path: &str) -> Vec<u8> {
    let mut bytes = decode(path);
    bytes.dedup_by(|next, kept| [*next, *kept] == *b"//");
    bytes
}

/// Whether nginx makes the [`decoded`] path of one that was sent. It decodes `%2F` before it resolves dot segments, and
/// rejects a path that leaves the root.
pub(crate) fn resolves_to(sent: &str, decoded: &[u8]) -> bool {
    // No encoded path has the segment `?`, so it is missing for good once `..` removes it.
    let resolved = resolve(&format!("/?{}", encode(&decode(sent))));
    resolved.strip_prefix("/?").is_some_and(|path| decode(path) == decoded)
}

/// Escapes a part of a [`decoded`] path again.
pub(crate) fn encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &api::URL_COMPONENT
        .remove(b'/')
        .remove(b'!')
        .remove(b'$')
        .remove(b'&')
        .remove(b'\'')
        .remove(b'(')
        .remove(b')')
        .remove(b'*')
        .remove(b'+')
        .remove(b',')
        .remove(b';')
        .remove(b'=')
        .remove(b':')
        .remove(b'@');
    percent_encode(bytes, ESCAPED).to_string()
}

/// Percent-decodes; a malformed escape stays as it is.
pub(super) fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// The byte of the escape whose digits start `digits`.
fn escaped(digits: &[u8]) -> Option<u8> {
    let escape = [b'%', *digits.first()?, *digits.get(1)?];
    let mut decoded = percent_decode(&escape);
    let byte = decoded.next()?;
    decoded.next().is_none().then_some(byte)
}

fn resolve(path: &str) -> String {
    let mut resolved = String::with_capacity(path.len());
    let mut is_directory = true;
    for segment in path.split('/') {
        is_directory = matches!(segment, "" | "." | "..");
        if segment == ".." {
            resolved.truncate(resolved.rfind('/').unwrap_or(0));
        } else if !is_directory {
            resolved.extend(["/", segment]);
        }
    }
    if is_directory {
        resolved.push('/');
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalised() {
        for (path, expected) in [
            ("/", Some("/")),
            ("/a/b.c/", Some("/a/b.c/")),
            ("/.well-known/x", Some("/.well-known/x")),
            ("/a/b/c/./../../g", Some("/a/g")),
            ("/a/..", Some("/")),
            ("/a/b/.", Some("/a/b/")),
            ("/../../a", Some("/a")),
            ("//a///b", Some("/a/b")),
            ("/a/%2e%2E/%61dmin", Some("/admin")),
            ("/a%2fb%20c", Some("/a%2Fb%20c")),
            ("/%252e%252e/a", Some("/%252e%252e/a")),
            ("/é", Some("/%C3%A9")),
            ("/a%", None),
            ("/a%2", None),
            ("/%%32e", None),
            ("/a%00", None),
            ("*", None),
            ("", None),
        ] {
            assert_eq!(normalize(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn ambiguous_paths_are_detected() {
        let other = |path: &str| PathInterpretation::Other(path.to_owned());
        for (path, expected) in [
            ("/a/b%20c", PathInterpretation::Same),
            ("/a%2Fb", other("/a/b")),
            ("/%2Fa\\b%5Cc", other("/a/b/c")),
            ("/a;v=1/b", other("/a/b")),
            ("/a/..%2Fb", PathInterpretation::Traversal),
            ("/a/..\\b", PathInterpretation::Traversal),
            ("/a/..;/b", PathInterpretation::Traversal),
        ] {
            assert_eq!(lenient_interpretation(path), expected, "{path}");
        }
    }
}
