//! Keeps text from the cluster from controlling the user's terminal.

use std::io::IsTerminal;

/// Shadows the standard macro in the whole crate, so that no error or warning can forget to [`escape`].
macro_rules! eprint {
    ($($argument:tt)*) => {
        ::std::eprint!("{}", $crate::terminal::escape(&format!($($argument)*)))
    };
}

/// Shadows the standard macro in the whole crate, and escapes as `eprint!` does.
macro_rules! eprintln {
    () => {
        ::std::eprintln!()
    };
    ($($argument:tt)*) => {
        eprint!("{}\n", format!($($argument)*))
    };
}

/// Escapes control characters except newline and tab; ESC and carriage return appear as in kubectl.
pub(crate) fn escape(text: &str) -> String {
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
pub(crate) fn escape_line(text: &str) -> String {
    escape(text.trim_end()).replace('\n', "\\n")
}

/// Escapes the control characters that JSON allows in strings; the document's value stays the same.
pub(crate) fn escape_json(json: &str) -> String {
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

/// Whether to color what goes to this stream. See <https://no-color.org>.
pub(crate) fn has_color(stream: &dyn IsTerminal) -> bool {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default();
    stream.is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb"
}

/// Whether a character is a C0 or C1 control, or reorders bidirectional text.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a word for a shell: commands get pasted, and names and finalizers come from the cluster.
pub(crate) fn quote(word: &str) -> String {
    let is_plain =
        word.chars().all(|character| character.is_ascii_alphanumeric() || "-_./=:,@".contains(character));
    if is_plain && !word.is_empty() { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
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
