//! Prints YAML with kubectl's quoting, key order and line folding, since users diff and store the output.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::str::Chars;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

/// Lines are broken at the first space after this column.
const WIDTH: usize = 80;
/// A longer key is written as `? key`, as libyaml does. Parsers accept implicit keys of up to 1,024 characters.
const MAX_IMPLICIT_KEY_BYTES: usize = 128;

/// Renders an object as one document.
pub fn print(value: &Value) -> String {
    let mut printer = Printer { text: String::new(), column: 0 };
    match value {
        Value::Object(fields) if !fields.is_empty() => printer.mapping(value, 0, false),
        Value::Array(items) if !items.is_empty() => printer.sequence(items, 0, false),
        _ => printer.scalar(value, 0),
    }
    printer.text.push('\n');
    // Each entry starts with a line break, including the first.
    printer.text.trim_start_matches('\n').to_owned()
}

struct Printer {
    text: String,
    column: usize,
}

impl Printer {
    fn write(&mut self, text: &str) {
        self.text.push_str(text);
        self.column += text.chars().count();
    }

    fn new_line(&mut self, indent: usize) {
        while self.text.ends_with(' ') {
            self.text.pop();
        }
        self.text.push('\n');
        self.text.extend(std::iter::repeat_n(' ', indent));
        self.column = indent;
    }

    /// Writes a mapping. With `inline`, the first entry continues the line after a dash.
    fn mapping(&mut self, value: &Value, indent: usize, inline: bool) {
        let mut fields: Vec<_> = value.as_object().into_iter().flatten().collect();
        fields.sort_by(|(one, _), (other, _)| compare_keys(one, other));
        for (index, (name, value)) in fields.into_iter().enumerate() {
            if index > 0 || !inline {
                self.new_line(indent);
            }
            if name.len() > MAX_IMPLICIT_KEY_BYTES {
                self.write("? ");
                self.key(name);
                self.new_line(indent);
                self.write(": ");
                self.inline_value(value, indent + 2);
                continue;
            }
            self.key(name);
            self.write(":");
            match value {
                Value::Object(fields) if !fields.is_empty() => self.mapping(value, indent + 2, false),
                Value::Array(items) if !items.is_empty() => self.sequence(items, indent, false),
                _ => {
                    self.write(" ");
                    self.scalar(value, indent + 2);
                }
            }
        }
    }

    fn sequence(&mut self, items: &[Value], indent: usize, inline: bool) {
        for (index, value) in items.iter().enumerate() {
            if index > 0 || !inline {
                self.new_line(indent);
            }
            self.write("- ");
            self.inline_value(value, indent + 2);
        }
    }

    /// Writes a value that starts on the current line, after `- ` or the `: ` of an explicit key.
    fn inline_value(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Object(fields) if !fields.is_empty() => self.mapping(value, indent, true),
            Value::Array(items) if !items.is_empty() => self.sequence(items, indent, true),
            _ => self.scalar(value, indent),
        }
    }

    fn key(&mut self, name: &str) {
        match choose_style(name) {
            Style::Plain if !name.is_empty() => self.write(name),
            Style::Single | Style::Plain => self.write(&format!("'{}'", name.replace('\'', "''"))),
            Style::Double | Style::Literal => {
                let escaped: String = name.chars().map(escape).collect();
                self.write(&format!("\"{escaped}\""));
            }
        }
    }

    fn scalar(&mut self, value: &Value, indent: usize) {
        let Value::String(text) = value else {
            // Empty lists and maps, numbers, booleans and null are written as in JSON.
            return self.write(&value.to_string());
        };
        match choose_style(text) {
            Style::Plain => self.folded(text, indent, |_, _| true, str::to_owned),
            Style::Single => {
                self.write("'");
                self.folded(
                    text,
                    indent,
                    |start, rest| start > 0 && rest > 1,
                    |part| part.replace('\'', "''"),
                );
                self.write("'");
            }
            Style::Double => {
                self.write("\"");
                self.double(text, indent);
                self.write("\"");
            }
            Style::Literal => self.literal(text, indent),
        }
    }

    /// Writes a scalar that may be folded at single spaces. `may_fold` gets a space's offset and the bytes left.
    fn folded(
        &mut self,
        text: &str,
        indent: usize,
        may_fold: fn(usize, usize) -> bool,
        write: fn(&str) -> String,
    ) {
        let mut after_space = false;
        for (offset, ch) in text.char_indices() {
            let single = ch == ' ' && !after_space && !text[offset + 1..].starts_with(' ');
            if single && self.column > WIDTH && may_fold(offset, text.len() - offset) {
                self.new_line(indent);
            } else {
                self.write(&write(ch.encode_utf8(&mut [0; 4])));
            }
            after_space = ch == ' ';
        }
    }

    fn double(&mut self, text: &str, indent: usize) {
        let mut after_space = false;
        for (offset, ch) in text.char_indices() {
            let rest = &text[offset + ch.len_utf8()..];
            if ch == ' ' && !after_space && self.column > WIDTH && offset > 0 && !rest.is_empty() {
                self.new_line(indent);
                if rest.starts_with(' ') {
                    self.write("\\");
                }
            } else {
                self.write(&escape(ch));
            }
            after_space = ch == ' ';
        }
    }

    fn literal(&mut self, text: &str, indent: usize) {
        let hint = if text.starts_with([' ', '\n']) { "2" } else { "" };
        let body = text.strip_suffix('\n');
        let keep = match body {
            None => "-",
            Some(body) if body.is_empty() || body.ends_with('\n') => "+",
            Some(_) => "",
        };
        self.write(&format!("|{hint}{keep}"));
        for line in body.unwrap_or(text).split('\n') {
            self.text.push('\n');
            if !line.is_empty() {
                self.text.extend(std::iter::repeat_n(' ', indent));
            }
            self.text.push_str(line);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    Plain,
    Single,
    Double,
    Literal,
}

fn choose_style(text: &str) -> Style {
    let is_non_string = resolves_to_non_string(text);
    let blank = |ch: Option<char>| ch.is_none_or(|ch| ch.is_whitespace());
    let special = text.chars().any(|ch| {
        (ch.is_control() && ch != '\n') || matches!(ch, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}'..)
    });
    let space_before_break = text.contains(" \n");
    let ends_in_space = text.ends_with(' ');
    if text.contains('\n') {
        return if special || space_before_break || ends_in_space { Style::Double } else { Style::Literal };
    }
    if is_non_string || special {
        return Style::Double;
    }
    let second = text.chars().nth(1);
    let starts_with_indicator = match text.chars().next() {
        Some(first) if "#,[]{}&*!|>'\"%@`".contains(first) => true,
        Some('?' | ':' | '-') => blank(second),
        _ => text.starts_with("---") || text.starts_with("..."),
    };
    let is_ambiguous = starts_with_indicator
        || text.starts_with(' ')
        || ends_in_space
        || text.contains(" #")
        || text.contains(": ")
        || text.ends_with(':');
    if is_ambiguous { Style::Single } else { Style::Plain }
}

/// Whether a plain scalar would resolve to something other than a string in YAML 1.1.
fn resolves_to_non_string(text: &str) -> bool {
    static NUMBER: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(concat!(
            r"^([-+]?(\.[0-9_]+|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?|[-+]?0[xX][0-9a-fA-F_]+|[-+]?0[oO]?[0-7_]+",
            r"|[-+]?0[bB][01_]+|[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?",
            r"|[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([Tt ]+[0-9]{1,2}:[0-9]{1,2}:[0-9]{1,2}(\.[0-9]+)?[ ]*(Z|[-+][0-9:]+)?)?)$"
        ))
        .expect("the pattern is valid")
    });
    const WORDS: &[&str] = &["", "~", "y", "n", "yes", "no", "on", "off", "true", "false", "null", "<<"];
    const FLOATS: &[&str] = &[".nan", ".inf", "+.inf", "-.inf"];
    let lower = text.to_ascii_lowercase();
    let mut chars = text.trim_start_matches(['+', '-', '.']).chars();
    let first = chars.next();
    let rest = chars.as_str();
    let one_case = rest.chars().all(|ch| !ch.is_uppercase())
        || (first.is_none_or(char::is_uppercase) && rest.chars().all(|ch| !ch.is_lowercase()));
    ((WORDS.contains(&lower.as_str()) || FLOATS.contains(&lower.as_str())) && one_case)
        || NUMBER.is_match(text)
        // The pattern also covers what other parsers resolve, but ours ignores an underscore anywhere in a number.
        || text.contains('_') && !matches!(super::scalar::resolve(None, true, text.to_owned()), Ok(Value::String(_)))
}

fn escape(ch: char) -> String {
    match ch {
        '"' => "\\\"".to_owned(),
        '\\' => "\\\\".to_owned(),
        '\0' => "\\0".to_owned(),
        '\u{7}' => "\\a".to_owned(),
        '\u{8}' => "\\b".to_owned(),
        '\t' => "\\t".to_owned(),
        '\n' => "\\n".to_owned(),
        '\u{b}' => "\\v".to_owned(),
        '\u{c}' => "\\f".to_owned(),
        '\r' => "\\r".to_owned(),
        '\u{1b}' => "\\e".to_owned(),
        '\u{2028}' => "\\L".to_owned(),
        '\u{2029}' => "\\P".to_owned(),
        '\u{feff}' | '\u{fffe}' | '\u{ffff}' => format!("\\u{:04X}", u32::from(ch)),
        '\u{10000}'.. => format!("\\U{:08X}", u32::from(ch)),
        ch if ch.is_control() => format!("\\x{:02X}", u32::from(ch)),
        ch => ch.to_string(),
    }
}

/// Orders keys as go-yaml does: letters after other characters, and runs of digits numerically.
fn compare_keys(one: &str, other: &str) -> Ordering {
    let (mut left, mut right) = (one.chars().peekable(), other.chars().peekable());
    loop {
        match (left.peek().copied(), right.peek().copied()) {
            (None, None) => return Ordering::Equal,
            (None, _) => return Ordering::Less,
            (_, None) => return Ordering::Greater,
            (Some(a), Some(b)) if a.is_ascii_digit() && b.is_ascii_digit() => {
                match take_number(&mut left).cmp(&take_number(&mut right)) {
                    Ordering::Equal => {}
                    unequal => return unequal,
                }
            }
            (Some(a), Some(b)) if a == b => {
                left.next();
                right.next();
            }
            (Some(a), Some(b)) => return (a.is_alphabetic(), a).cmp(&(b.is_alphabetic(), b)),
        }
    }
}

fn take_number(chars: &mut Peekable<Chars<'_>>) -> (u64, usize) {
    let (mut value, mut length) = (0_u64, 0);
    while let Some(digit) = chars.next_if(char::is_ascii_digit).and_then(|digit| digit.to_digit(10)) {
        value = value.saturating_mul(10).saturating_add(digit.into());
        length += 1;
    }
    (value, length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn long_keys_are_explicit() {
        let (short, long) = ("k".repeat(128), "k".repeat(129));
        assert_eq!(print(&json!({&short: 1})), format!("{short}: 1\n"));
        assert_eq!(print(&json!({&long: {"a": 1, "b": 2}})), format!("? {long}\n: a: 1\n  b: 2\n"));
        for key in ["k".repeat(2000), "a: #b ".repeat(400), "\n".repeat(600)] {
            for inner in [json!("a\nb\n"), json!([1, [2]]), json!({&key: {}}), json!(null)] {
                let value = json!({"spec": [{&key: inner, "z": 1}]});
                assert_eq!(crate::yaml::from_str::<Value>(&print(&value)).unwrap(), value);
            }
        }
    }

    #[test]
    fn strings_that_are_numbers_without_their_underscores_stay_strings() {
        for text in ["0_b1", "0_x1f", "0_o7", "-_1", "+_.5", "1e_3", "1_e+_3"] {
            assert_eq!(print(&json!({"a": text})), format!("a: \"{text}\"\n"));
        }
        assert_eq!(print(&json!({"a": "0_c1"})), "a: 0_c1\n");
    }

    #[test]
    fn final_newlines_are_kept_and_emoji_escaped() {
        assert_eq!(print(&json!({"a": "x\n\n"})), "a: |+\n  x\n\n");
        assert_eq!(print(&json!({"a": "🚀"})), "a: \"\\U0001F680\"\n");
    }

    /// The expectation is the output of `kubectl label --local -o yaml`.
    #[test]
    fn strings_are_quoted_and_folded_as_kubectl_does() {
        let long = "word ".repeat(26) + "word: yes";
        let value = json!({"data": {
            "b": "true", "b60": "1:20", "colon": "a: b", "date": "2026-01-01", "empty": "", "hash": "a #b", "lead": " x",
            "long": long, "multi": "a\nb\n", "multi2": "a\nb", "num": "012", "quote": "it's \"so\"", "star": "*x",
            "tab": "a\tb", "tilde": "~", "uni": "é ü", "y": "y", "a10": 1, "a9": [], "list": [{"x": 1, "y": 2}, "b"]}});
        let expected = r#"data:
  a9: []
  a10: 1
  b: "true"
  b60: "1:20"
  colon: 'a: b'
  date: "2026-01-01"
  empty: ""
  hash: 'a #b'
  lead: ' x'
  list:
  - x: 1
    "y": 2
  - b
  long: 'word word word word word word word word word word word word word word word
    word word word word word word word word word word word word: yes'
  multi: |
    a
    b
  multi2: |-
    a
    b
  num: "012"
  quote: it's "so"
  star: '*x'
  tab: "a\tb"
  tilde: "~"
  uni: é ü
  "y": "y"
"#;
        assert_eq!(print(&value), expected);
    }
}
