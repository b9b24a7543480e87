//! Compares a response with its expectation, in which placeholders stand for what differs between runs.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::Value;

/// What each placeholder matches.
const PATTERNS: [(&str, &str); 8] = [
    ("uid", "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    ("rv", "[1-9][0-9]*"),
    // Fixed times in scenarios are before 2025.
    ("time", "20(?:2[5-9]|[3-9][0-9])-[0-9-]{5}T[0-9:]{8}Z"),
    ("gen", "[a-z0-9]{5}"),
    ("ip", r"10\.96\.[0-9]+\.[0-9]+"),
    ("nodePort", "3[0-2][0-9]{3}"),
    ("dump", r#"[{\["].*[}\]"]"#),
    ("diff", "@@ .*"),
];

static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("<([a-zA-Z]+)(?::([0-9]+))?>").expect("a valid pattern"));

/// Remembers the values of numbered placeholders through a scenario.
#[derive(Default)]
pub(super) struct Matcher {
    bound: BTreeMap<String, BTreeMap<String, String>>,
}

impl Matcher {
    /// Fails with the path of the first difference.
    pub(super) fn compare(&mut self, path: &str, expected: &Value, actual: &Value) -> Result<()> {
        let difference = || format!("{path}: expected {expected}, got {actual}");
        match (expected, actual) {
            _ if expected == actual => Ok(()),
            (Value::Object(wanted), Value::Object(found)) if wanted.len() == found.len() => {
                wanted.iter().try_for_each(|(key, value)| {
                    self.compare(&format!("{path}.{key}"), value, found.get(key).with_context(difference)?)
                })
            }
            (Value::Array(wanted), Value::Array(found)) if wanted.len() == found.len() => (0..wanted.len())
                .try_for_each(|index| {
                    self.compare(&format!("{path}[{index}]"), &wanted[index], &found[index])
                }),
            (Value::String(template), Value::String(text)) => {
                self.text(template, text).with_context(difference)
            }
            (Value::String(template), Value::Number(port)) if template.starts_with("<nodePort") => {
                self.text(template, &port.to_string()).with_context(difference)
            }
            _ => Err(anyhow::Error::msg(difference())),
        }
    }

    fn text(&mut self, template: &str, text: &str) -> Result<()> {
        let (mut numbered, literal) = (Vec::new(), regex::escape(template));
        let pattern = PLACEHOLDER.replace_all(&literal, |found: &regex::Captures<'_>| {
            match (PATTERNS.iter().find(|(kind, _)| *kind == &found[1]), found.get(2)) {
                (None, _) => found[0].to_owned(),
                (Some((_, pattern)), None) => (*pattern).to_owned(),
                (Some((kind, pattern)), Some(number)) => {
                    numbered.push((*kind, number.as_str().to_owned()));
                    format!("({pattern})")
                }
            }
        });
        let values = Regex::new(&format!("(?s)^{pattern}$"))?.captures(text).context("the text differs")?;
        for (group, (kind, number)) in (1..).zip(numbered) {
            let (bound, value) = (self.bound.entry(kind.to_owned()).or_default(), &values[group]);
            for (other, known) in &*bound {
                ensure!((*other == number) == (known == value), "<{kind}:{other}> was {known}");
            }
            bound.insert(number, value.to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_placeholders_vary_and_numbered_ones_keep_their_identity() {
        for (expected, actual, matches) in [
            (json!(["<rv:1>", "at <rv:1>.", "<rv:2>"]), json!(["7", "at 7.", "9"]), true),
            (json!(["<rv:1>", "<rv:1>"]), json!(["7", "8"]), false),
            (json!(["<rv:1>", "<rv:2>"]), json!(["7", "7"]), false),
            (json!("<rv:1>"), json!(7), false),
            (json!("<time>"), json!("2020-01-01T00:00:00Z"), false),
            (json!("a.c <nil>"), json!("abc <nil>"), false),
            (json!({"a": 1}), json!({"a": 1, "b": 2}), false),
            (json!({"a": null}), json!({"b": null}), false),
            (json!([1]), json!([1, 2]), false),
            (json!(1), json!(1.0), false),
        ] {
            assert_eq!(
                Matcher::default().compare("", &expected, &actual).is_ok(),
                matches,
                "{expected} {actual}"
            );
        }
    }
}
