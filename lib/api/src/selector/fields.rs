//! Field selectors, as `spec.nodeName=n1,status.phase!=Failed`.

use serde_json::Value;

use super::SelectorError;

/// The maximum number of terms; each is evaluated for every object of a list or watch.
const MAX_TERMS: usize = 1000;

/// A parsed field selector, as `spec.nodeName=n1,status.phase!=Failed`.
#[derive(Clone, Debug, Default)]
pub struct Fields(Vec<Term>);

#[derive(Clone, Debug)]
struct Term {
    path: String,
    equal: bool,
    value: String,
}

impl Fields {
    /// Parses the text form; the caller checks that the kind has the fields.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut parts = split_terms(text);
        parts.sort_unstable();
        parts.dedup();
        if parts.len() > MAX_TERMS {
            return Err(SelectorError(format!("invalid field selector: more than {MAX_TERMS} terms")));
        }
        let mut terms = Vec::new();
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let invalid = || SelectorError(format!("invalid selector: '{text}'; can't understand '{part}'"));
            let at = part.find('=').ok_or_else(invalid)?;
            let (path, rest) = part.split_at(at);
            let (path, equal) = path.strip_suffix('!').map_or((path, true), |path| (path, false));
            let value = if equal { rest.strip_prefix("==").unwrap_or(&rest[1..]) } else { &rest[1..] };
            // A bare `=` is ignored.
            if !path.is_empty() || !value.is_empty() {
                terms.push(Term { path: path.to_owned(), equal, value: unescape(value)? });
            }
        }
        Ok(Self(terms))
    }

    /// Whether it selects everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The field paths that the selector uses.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|term| term.path.as_str())
    }

    /// If one field must equal one value, that value: `metadata.name=x` gives `x` for that path.
    pub fn exact(&self, path: &str) -> Option<&str> {
        self.0.iter().find(|term| term.equal && term.path == path).map(|term| term.value.as_str())
    }

    /// Whether it selects the object. An absent field counts as "".
    pub fn matches_object(&self, object: &Value) -> bool {
        self.0.iter().all(|term| term.equal == field_equals(object, &term.path, &term.value))
    }
}

/// Whether a field's string form equals `expected`. A few selectable fields differ from their JSON path.
fn field_equals(object: &Value, path: &str, expected: &str) -> bool {
    let at = |path: &str| path.split('.').try_fold(object, |value, name| value.get(name));
    match path {
        "spec.unschedulable" | "spec.hostNetwork" => {
            at(path).and_then(Value::as_bool).unwrap_or_default().to_string() == expected
        }
        "status.successful" => {
            string_equals(at("status.succeeded"), if expected == "0" { "" } else { expected })
        }
        "source" => {
            let component = at("source.component").filter(|name| name.as_str() != Some(""));
            string_equals(component.or_else(|| at("reportingComponent")), expected)
        }
        "status.podIPs" => {
            let addresses = at(path).and_then(Value::as_array).into_iter().flatten();
            let addresses: Vec<_> = addresses.filter_map(|address| address["ip"].as_str()).collect();
            addresses.join(",") == expected
        }
        _ => string_equals(at(path), expected),
    }
}

fn string_equals(field: Option<&Value>, expected: &str) -> bool {
    match field {
        None | Some(Value::Null) => expected.is_empty(),
        Some(Value::String(text)) => text == expected,
        Some(other) => {
            other == expected || serde_json::from_str::<Value>(expected).is_ok_and(|value| value == *other)
        }
    }
}

/// Splits at commas that no backslash escapes.
fn split_terms(text: &str) -> Vec<&str> {
    let (mut terms, mut start, mut escaped) = (Vec::new(), 0, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b',' => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    terms.push(&text[start..]);
    terms
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    let bad = |sequence: String| {
        SelectorError(format!("invalid field selector: invalid escape sequence: {sequence}"))
    };
    let mut plain = String::with_capacity(value.len());
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(escaped @ ('\\' | ',' | '=')) => plain.push(escaped),
                Some(other) => return Err(bad(format!("\\{other}"))),
                None => return Err(bad("\\".to_owned())),
            },
            ',' | '=' => {
                let code = u32::from(character);
                return Err(SelectorError(format!(
                    "invalid field selector: unescaped character in value: {code}"
                )));
            }
            _ => plain.push(character),
        }
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_are_compared_as_text() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n1"}, "status": {"replicas": 3}});
        for (selector, selected) in [
            ("", true),
            ("spec.nodeName=n1", true),
            ("spec.nodeName==n1,metadata.name=a", true),
            ("spec.nodeName!=n1", false),
            ("status.phase=", true),
            ("status.phase!=Failed", true),
            ("status.replicas=3", true),
            ("spec.unschedulable=false", true),
            (r"metadata.name=a\,b", false),
        ] {
            assert_eq!(Fields::parse(selector).unwrap().matches_object(&pod), selected, "{selector}");
        }
        assert_eq!(Fields::parse("metadata.name=a,b!=c").unwrap().exact("metadata.name"), Some("a"));
    }

    #[test]
    fn malformed_selectors_get_upstreams_messages() {
        for (selector, message) in [
            ("nonsense", "invalid selector: 'nonsense'; can't understand 'nonsense'"),
            (
                &(0..1001).map(|at| format!("a!={at},")).collect::<String>(),
                "invalid field selector: more than 1000 terms",
            ),
            ("a=b=c", "invalid field selector: unescaped character in value: 61"),
            (r"a=\x", r"invalid field selector: invalid escape sequence: \x"),
        ] {
            assert_eq!(Fields::parse(selector).unwrap_err().to_string(), message);
        }
    }
}
