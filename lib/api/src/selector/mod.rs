//! Label and field selectors.

mod fields;
mod index;
mod labels;

use serde_json::Value;
use thiserror::Error;

use crate::json::JsonExt;

pub use fields::Fields;
pub use labels::{Labels, Operator, Requirement};

/// A selector that cannot be parsed; the message is upstream's.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct SelectorError(pub String);

/// Formats a `LabelSelector`, with its terms sorted by key. Unlike [`Labels`], it keeps `a in (b)`.
pub fn format_selector(selector: &Value) -> String {
    let labels = selector["matchLabels"].members();
    let mut terms: Vec<(&str, String)> =
        labels.map(|(key, value)| (key.as_str(), format!("{key}={}", value.str()))).collect();
    for expression in selector["matchExpressions"].items() {
        let key = expression["key"].str();
        let mut values: Vec<_> = expression["values"].items().iter().filter_map(Value::as_str).collect();
        values.sort_unstable();
        let values = values.join(",");
        let term = match expression["operator"].str() {
            "In" => format!("{key} in ({values})"),
            "NotIn" => format!("{key} notin ({values})"),
            "DoesNotExist" => format!("!{key}"),
            _ => key.to_owned(),
        };
        terms.push((key, term));
    }
    terms.sort_by_key(|(key, _)| *key);
    terms.into_iter().map(|(_, term)| term).collect::<Vec<_>>().join(",")
}
