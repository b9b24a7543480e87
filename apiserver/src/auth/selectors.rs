//! Converts selectors between their text and the requirements of a SubjectAccessReview (KEP-4601).
//!
//! What cannot be converted is dropped. That asks for access to more objects, which is safe.

use std::collections::BTreeSet;

use api::json::JsonExt;
use api::selector::{Fields, Labels, Operator, Requirement};
use serde_json::{Value, json};

/// A longer selector is dropped: as requirements it grows twentyfold, and a webhook might reject the review.
const MAX_SELECTOR_BYTES: usize = 4 << 10;

/// The text of a review's `fieldSelector`.
pub(crate) fn field_text(selector: &Value) -> String {
    text(selector, |requirement| {
        let operator = match requirement["operator"].str() {
            "In" => "=",
            "NotIn" => "!=",
            _ => return None,
        };
        let (key, [value]) = (requirement["key"].str(), requirement["values"].items()) else { return None };
        let value = value.str().replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
        (!key.contains([',', '=', '!', '\\'])).then(|| format!("{key}{operator}{value}"))
    })
}

/// The text of a review's `labelSelector`.
pub(crate) fn label_text(selector: &Value) -> String {
    text(selector, |requirement| {
        let alone = api::decode::from_value(&json!({"matchExpressions": [requirement]})).ok()?;
        Some(Labels::from_object(&alone).ok()?.to_string())
    })
}

/// The requirements of a field selector; none if it is malformed.
pub(super) fn field_requirements(text: &str) -> Vec<Value> {
    if text.len() > MAX_SELECTOR_BYTES || Fields::parse(text).is_err() {
        return Vec::new();
    }
    let mut is_escaped = false;
    let is_separator = |character: char| {
        let separates = character == ',' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        separates
    };
    let equality = |term: &str, operator: &str| {
        let term = Fields::parse(term).ok()?;
        let key = term.paths().next()?;
        Some(json!({"key": key, "operator": operator, "values": [term.exact(key)?]}))
    };
    let terms: BTreeSet<_> = text.split(is_separator).collect();
    let requirement =
        |term: &str| equality(term, "In").or_else(|| equality(&term.replacen("!=", "=", 1), "NotIn"));
    terms.into_iter().filter_map(requirement).collect()
}

/// The requirements of a label selector; none if it is malformed.
pub(super) fn label_requirements(text: &str) -> Vec<Value> {
    if text.len() > MAX_SELECTOR_BYTES {
        return Vec::new();
    }
    let convert = |Requirement { key, operator, values }: &Requirement| {
        let operator = match operator {
            Operator::In => "In",
            Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::Greater | Operator::Less => return None,
        };
        Some(json!({"key": key, "operator": operator, "values": values}))
    };
    Labels::parse(text).unwrap_or_default().requirements().iter().filter_map(convert).collect()
}

fn text(selector: &Value, term: impl Fn(&Value) -> Option<String>) -> String {
    match selector["requirements"].items() {
        [] => selector["rawSelector"].str().to_owned(),
        requirements => requirements.iter().filter_map(term).collect::<Vec<_>>().join(","),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_selector_is_dropped() {
        let text = ["a=bcdefgh"; 500].join(",");
        assert!(Fields::parse(&text).is_ok() && Labels::parse(&text).is_ok());
        assert!(field_requirements(&text).is_empty() && label_requirements(&text).is_empty());
    }

    #[test]
    fn field_selectors_convert_both_ways() {
        let requirements = json!([
            {"key": "a", "operator": "In", "values": [r"x,spec.nodeName=y\"]},
            {"key": "b", "operator": "NotIn", "values": [""]},
        ]);
        let text = r"a=x\,spec.nodeName\=y\\,b!=";
        assert_eq!(field_text(&json!({"requirements": requirements})), text);
        assert_eq!(field_requirements(text), requirements.items());
        assert!(field_requirements("a=b,nonsense").is_empty());
        let several = json!({"requirements": [{"key": "a", "operator": "In", "values": ["x", "y"]}]});
        assert_eq!(field_text(&several), "");
    }

    #[test]
    fn label_selectors_convert_both_ways() {
        let requirements = json!([
            {"key": "a", "operator": "In", "values": ["", "y"]},
            {"key": "b", "operator": "DoesNotExist", "values": []},
        ]);
        assert_eq!(label_text(&json!({"requirements": requirements})), "a in (,y),!b");
        assert_eq!(label_requirements("a in (,y),!b,c>1"), requirements.items());
        assert!(label_requirements("a=b,(").is_empty());
    }
}
