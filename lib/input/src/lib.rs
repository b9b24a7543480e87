//! Files as editors and shells save them, for wlctl and wladm: their encodings, and the usual causes of YAML errors.

use anyhow::{Result, bail, ensure};

/// Decodes UTF-8 with or without a byte order mark, or UTF-16 with one. Nothing is replaced: other
/// encodings are an error that names the line.
pub fn decode(bytes: &[u8], source: &str) -> Result<String> {
    let (text, is_whole) = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => {
            let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.trim_start_matches('\u{feff}').to_owned(), valid.len() == bytes.len())
        }
    };
    let line = |end: usize| 1 + text[..end].matches('\n').count();
    if let Some(at) = text.find('\0') {
        bail!(
            "error reading {source}: line {}: a NUL byte; if this is UTF-16 or UTF-32, save it as UTF-8",
            line(at)
        );
    }
    ensure!(
        is_whole,
        "error reading {source}: line {}: invalid encoding; save it as UTF-8",
        line(text.len())
    );
    Ok(text)
}

/// A likely cause that the parser's `message` about `part` does not name, to append to it; empty if none is known.
pub fn yaml_hint(part: &str, message: &str) -> &'static str {
    let starts = |prefix: &str| part.lines().any(|line| line.trim_start_matches(' ').starts_with(prefix));
    let is_bad_character = message.contains("cannot start any token");
    if is_bad_character && part.trim_start().starts_with("```") {
        " (remove the Markdown fence)"
    } else if is_bad_character && starts("\t") {
        " (YAML is indented with spaces, not tabs)"
    } else if part.contains(":\u{a0}") || starts("\u{a0}") {
        " (the file has no-break spaces, which YAML does not take for spaces)"
    } else if starts("//") {
        " (// does not start a comment in JSON or YAML)"
    } else {
        ""
    }
}

/// Decodes UTF-16 up to the first error. Also returns whether all of it was valid.
fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_encodings_give_the_same_text() {
        let text = "a: é🚀\r\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<_> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes, "f").unwrap(), text);
        }
    }

    #[test]
    fn other_encodings_are_named_by_line() {
        for (bytes, start) in [
            (&b"a: 1\nb: caf\xe9\n"[..], "error reading f: line 2: invalid encoding"),
            (b"a\0:\0", "error reading f: line 1: a NUL byte"),
            (b"\xff\xfea\0\n\0b", "error reading f: line 2: invalid encoding"),
            (b"\xff\xfe\0\0a\0\0\0", "error reading f: line 1: a NUL byte"),
        ] {
            let error = decode(bytes, "f").unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
