//! Describes malformed JSON as Go's parser does. Valid bodies are parsed by `serde_json`.

use std::borrow::Cow;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};

use crate::formats::quoted;

/// The nesting limit of Go's parser.
const MAX_DEPTH: usize = 10_000;

/// The syntax error of a document with enough brackets to exceed [`MAX_DEPTH`]. Others are not scanned.
pub(super) fn depth_error(body: &[u8]) -> Option<String> {
    let opens = |byte: &&u8| matches!(byte, b'{' | b'[');
    let may_be = body.len() > MAX_DEPTH && body.iter().filter(opens).count() > MAX_DEPTH;
    if may_be { syntax_error(body) } else { None }
}

/// The first syntax error of a document, if it has one.
pub(crate) fn syntax_error(body: &[u8]) -> Option<String> {
    let mut scanner = Scanner { body, at: 0 };
    match scanner.document() {
        Ok(()) => None,
        Err(context) => Some(match body.get(scanner.at) {
            None => "unexpected end of JSON input".to_owned(),
            Some(&byte) => format!("invalid character {} {context}", quote(byte)),
        }),
    }
}

/// Upstream's message for a document that is not an object.
pub(super) fn not_an_object(body: &[u8]) -> String {
    let found = match body.iter().find(|byte| !byte.is_ascii_whitespace()) {
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "bool",
        Some(b'0'..=b'9' | b'-') => "number",
        _ => "string",
    };
    let target = r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
    format!("json: cannot unmarshal {found} into Go value of type {target}")
}

/// Replaces the number in an error message with its spelling in the body, as Go shows it.
pub(super) fn quote_number(message: String, body: &[u8]) -> String {
    let shown = message.split_once("cannot unmarshal number ").and_then(|(_, rest)| rest.split_once(' '));
    let Some((shown, _)) = shown else { return message };
    let Ok(value) = shown.parse::<f64>() else { return message };
    let is_part = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'.' | b'e' | b'E' | b'+' | b'-');
    let mut words = body.split(|byte| !is_part(byte)).filter_map(|word| std::str::from_utf8(word).ok());
    match words.find(|word| word.parse() == Ok(value)) {
        Some(word) => message.replacen(shown, word, 1),
        None => message,
    }
}

fn quote(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => r#"'"'"#.to_owned(),
        _ => {
            let text = quoted(&char::from(byte).to_string());
            format!("'{}'", &text[1..text.len() - 1])
        }
    }
}

struct Scanner<'a> {
    body: &'a [u8],
    at: usize,
}

type Context = Cow<'static, str>;

impl Scanner<'_> {
    fn peek(&mut self) -> Option<u8> {
        while matches!(self.body.get(self.at), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.at += 1;
        }
        self.body.get(self.at).copied()
    }

    /// Scans a whole document, iteratively, so that depth needs no call stack.
    fn document(&mut self) -> Result<(), Context> {
        let mut open = Vec::new();
        loop {
            match self.peek() {
                Some(b'{' | b'[') if open.len() >= MAX_DEPTH => return Err("exceeded max depth".into()),
                Some(b'{') => {
                    self.at += 1;
                    if self.peek() != Some(b'}') {
                        open.push(b'}');
                        self.key()?;
                        continue;
                    }
                    self.at += 1;
                }
                Some(b'[') => {
                    self.at += 1;
                    if self.peek() != Some(b']') {
                        open.push(b']');
                        continue;
                    }
                    self.at += 1;
                }
                _ => self.scalar()?,
            }
            // After a value: close finished containers, then move to the next member.
            loop {
                let Some(&end) = open.last() else {
                    return if self.peek().is_none() { Ok(()) } else { Err("after top-level value".into()) };
                };
                match self.peek() {
                    Some(byte) if byte == end => {
                        self.at += 1;
                        open.pop();
                    }
                    Some(b',') => {
                        self.at += 1;
                        if end == b'}' {
                            self.key()?;
                        }
                        break;
                    }
                    _ if end == b'}' => return Err("after object key:value pair".into()),
                    _ => return Err("after array element".into()),
                }
            }
        }
    }

    fn key(&mut self) -> Result<(), Context> {
        if self.peek() != Some(b'"') {
            return Err("looking for beginning of object key string".into());
        }
        self.string()?;
        if self.peek() != Some(b':') {
            return Err("after object key".into());
        }
        self.at += 1;
        Ok(())
    }

    fn scalar(&mut self) -> Result<(), Context> {
        match self.peek() {
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true"),
            Some(b'f') => self.word("false"),
            Some(b'n') => self.word("null"),
            _ => Err("looking for beginning of value".into()),
        }
    }

    fn word(&mut self, word: &str) -> Result<(), Context> {
        for byte in word.bytes() {
            if self.body.get(self.at) != Some(&byte) {
                return Err(format!("in literal {word} (expecting '{}')", char::from(byte)).into());
            }
            self.at += 1;
        }
        Ok(())
    }

    fn string(&mut self) -> Result<(), Context> {
        self.at += 1;
        loop {
            match self.body.get(self.at) {
                Some(b'"') => break,
                Some(b'\\') => {
                    self.at += 1;
                    self.escape()?;
                }
                Some(0..=0x1f) | None => return Err("in string literal".into()),
                Some(_) => self.at += 1,
            }
        }
        self.at += 1;
        Ok(())
    }

    fn escape(&mut self) -> Result<(), Context> {
        match self.body.get(self.at) {
            Some(b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => self.at += 1,
            Some(b'u') => {
                self.at += 1;
                for _ in 0..4 {
                    if !self.body.get(self.at).is_some_and(u8::is_ascii_hexdigit) {
                        return Err("in \\u hexadecimal character escape".into());
                    }
                    self.at += 1;
                }
            }
            _ => return Err("in string escape code".into()),
        }
        Ok(())
    }

    fn number(&mut self) -> Result<(), Context> {
        if self.body.get(self.at) == Some(&b'-') {
            self.at += 1;
        }
        if self.body.get(self.at) == Some(&b'0') {
            self.at += 1;
        } else {
            self.digits("in numeric literal")?;
        }
        if self.body.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if matches!(self.body.get(self.at), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.body.get(self.at), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits("in exponent of numeric literal")?;
        }
        Ok(())
    }

    fn digits(&mut self, context: &'static str) -> Result<(), Context> {
        let digits = self.body[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += digits;
        if digits == 0 { Err(context.into()) } else { Ok(()) }
    }
}

/// Looks for `apiVersion` and `kind`, and stops when it has both.
pub(super) struct TypeSeed<'a>(pub(super) &'a mut (String, String));

impl<'de> DeserializeSeed<'de> for TypeSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for TypeSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(key) = entries.next_key::<String>()? {
            match key.as_str() {
                "apiVersion" => self.0.0 = entries.next_value()?,
                "kind" => self.0.1 = entries.next_value()?,
                _ => drop(entries.next_value::<IgnoredAny>()?),
            }
            if !self.0.0.is_empty() && !self.0.1.is_empty() {
                return Err(A::Error::custom("seen enough"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::syntax_error;

    #[test]
    fn syntax_errors_match_go() {
        for (body, message) in [
            ("", "unexpected end of JSON input"),
            ("{", "unexpected end of JSON input"),
            (r#"{"a":1"#, "unexpected end of JSON input"),
            ("{a}", "invalid character 'a' looking for beginning of object key string"),
            (r#"{"a" 1}"#, "invalid character '1' after object key"),
            (r#"{"a":1 "b"}"#, r#"invalid character '"' after object key:value pair"#),
            (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("nulk", "invalid character 'k' in literal null (expecting 'l')"),
            ("{} x", "invalid character 'x' after top-level value"),
            (r#""\x""#, r"invalid character 'x' in string escape code"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("'", r"invalid character '\'' looking for beginning of value"),
        ] {
            assert_eq!(syntax_error(body.as_bytes()).as_deref(), Some(message), "{body}");
        }
        assert_eq!(syntax_error(br#" {"a": [1, {"b": -0.5e+3, "c": []}, "\u00e9"], "d": null} "#), None);
    }
}
