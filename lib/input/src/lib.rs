//! Turns the files that people write into text, and names the usual causes of their YAML errors.

use std::io;
use std::path::Path;

use encoding_rs::{DecoderResult, UTF_8};

/// Reads a file, and [`decode`]s it. As with [`std::fs::read_to_string`], the caller adds the path to an error.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Decodes UTF-8 with or without a byte order mark, or UTF-16 with one. Malformed text is an error that names the line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut decoder = UTF_8.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.ok_or(io::ErrorKind::FileTooLarge)?);

    if decoder.decode_to_string_without_replacement(bytes, &mut text, true).0 == DecoderResult::InputEmpty {
        return Ok(text);
    }
    let line = 1 + text.matches('\n').count();
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("line {line}: invalid encoding; save it as UTF-8"),
    ))
}

/// As [`decode`], but malformed text becomes U+FFFD. For a file whose lines count one by one, and which is still used
/// if one of them is damaged.
pub fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// A likely cause that the parser's `message` about `part` does not name, to append to it; empty if none is known.
pub fn yaml_hint(part: &str, message: &str) -> &'static str {
    let starts = |prefix: &str| part.lines().any(|line| line.trim_start_matches(' ').starts_with(prefix));
    let is_bad_character = message.contains("cannot start any token");
    if message.contains("control characters") && part.contains('\0') {
        " (if the file is in UTF-16 or UTF-32, save it as UTF-8)"
    } else if is_bad_character && part.trim_start().starts_with("```") {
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
            assert_eq!(decode(bytes).unwrap(), text);
            assert_eq!(decode_lossy(bytes), text);
        }
    }

    #[test]
    fn other_encodings_are_named_by_line() {
        for bytes in [&b"a: 1\nb: caf\xe9\n"[..], b"a: \xef\xbf\xbd\n\xff", b"\xff\xfea\0\n\0b"] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), "line 2: invalid encoding; save it as UTF-8");
        }
    }
}
