//! Escapes property names as CEL identifiers: `a-b` is `a__dash__b`.

use std::borrow::Cow;

/// CEL's reserved words.
pub(crate) const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];
const ESCAPES: [(&str, &str); 4] = [("__", "underscores"), (".", "dot"), ("-", "dash"), ("/", "slash")];

/// Escapes a property name; `None` if CEL cannot address it.
pub(super) fn escape(name: &str) -> Option<Cow<'_, str>> {
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || "_.-/".contains(ch);
    if name.is_empty()
        || name.starts_with(|first: char| first.is_ascii_digit())
        || !name.chars().all(is_allowed)
    {
        return None;
    }
    if RESERVED.contains(&name) {
        return Some(format!("__{name}__").into());
    }
    if !ESCAPES.iter().any(|(symbol, _)| name.contains(symbol)) {
        return Some(name.into());
    }
    let (mut escaped, mut rest) = (String::new(), name);
    while let Some(first) = rest.chars().next() {
        match ESCAPES.iter().find(|(symbol, _)| rest.starts_with(symbol)) {
            Some((symbol, word)) => {
                escaped.push_str(&format!("__{word}__"));
                rest = &rest[symbol.len()..];
            }
            None => {
                escaped.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
    }
    Some(escaped.into())
}

/// Reverses [`escape`]; `None` for an unknown escape sequence.
pub(super) fn unescape(name: &str) -> Option<Cow<'_, str>> {
    let (mut plain, mut rest) = (String::new(), name);
    while let Some((before, after)) = rest.split_once("__") {
        let Some((word, after)) = after.split_once("__").filter(|(word, _)| !word.is_empty()) else { break };
        plain.push_str(before);
        match ESCAPES.iter().find(|(_, known)| *known == word) {
            Some((symbol, _)) => plain.push_str(symbol),
            None if RESERVED.contains(&word) && name.len() == word.len() + 4 => plain.push_str(word),
            None => return None,
        }
        rest = after;
    }
    if plain.is_empty() && rest.len() == name.len() {
        return Some(name.into());
    }
    plain.push_str(rest);
    Some(plain.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_matches_upstream_and_round_trips() {
        for (name, escaped) in [
            ("plain", Some("plain")),
            ("namespace", Some("__namespace__")),
            ("a-b.c/d", Some("a__dash__b__dot__c__slash__d")),
            ("a__b", Some("a__underscores__b")),
            ("9a", None),
            ("a b", None),
        ] {
            assert_eq!(escape(name).as_deref(), escaped);
            if let Some(escaped) = escaped {
                assert_eq!(unescape(escaped).as_deref(), Some(name));
            }
        }
        assert_eq!(unescape("a__what__b"), None);
    }
}
