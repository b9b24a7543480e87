//! Prometheus' text format, for samples that are measured for one response and registered nowhere.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use axum::http::header;
use axum::response::{IntoResponse, Response};

/// Name and help. A name that ends in `_total` is a counter, any other a gauge.
pub(super) type Family = (&'static str, &'static str);

/// Samples by family and labels. A second sample with the same labels replaces the first.
#[derive(Default)]
pub(super) struct Exposition(BTreeMap<Family, BTreeMap<String, String>>);

/// Labels as they stand between the braces.
pub(super) fn labels(pairs: &[(&str, &str)]) -> String {
    let escape = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    pairs.join(",")
}

impl Exposition {
    /// `value` is a number, and may have a timestamp after it.
    pub(super) fn add(&mut self, family: Family, labels: String, value: impl Display) {
        self.0.entry(family).or_default().insert(labels, value.to_string());
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for ((name, help), samples) in &self.0 {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
            for (labels, value) in samples {
                let (open, close) = if labels.is_empty() { ("", "") } else { ("{", "}") };
                let _ = writeln!(text, "{name}{open}{labels}{close} {value}");
            }
        }
        text
    }
}

impl IntoResponse for Exposition {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], self.text()).into_response()
    }
}
