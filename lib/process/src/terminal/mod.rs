//! Keeps text from the cluster, or from another host, from controlling a terminal or becoming a command.

mod command;
mod print;

pub use self::command::{Argument, built, render, word, words};

/// Escapes control characters except newline and tab; ESC and carriage return appear as in kubectl.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\x1b' => escaped.push_str("^["),
            '\n' | '\t' => escaped.push(character),
            _ if is_control(character) => escaped.extend(character.escape_default()),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Like [`escape`], but also escapes newlines, with which a message could forge further output lines.
pub fn escape_line(text: &str) -> String {
    escape(text.trim_end()).replace('\n', "\\n")
}

/// Escapes the control characters that JSON allows in strings; the document's value stays the same.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            _ if character != '\n' && is_control(character) => {
                escaped += &format!("\\u{:04x}", u32::from(character));
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Whether a character is a C0 or C1 control, or reorders bidirectional text.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "a\x1b[2J\r\x07\u{9b}\u{202e}\té\nb";
        assert_eq!(escape(text), "a^[[2J\\r\\u{7}\\u{9b}\\u{202e}\té\nb");
        assert_eq!(escape_line("a\nb\n"), "a\\nb");
        let json = escape_json(&serde_json::to_string(text).unwrap());
        assert!(!json.chars().any(is_control));
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
