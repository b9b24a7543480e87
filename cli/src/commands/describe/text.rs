//! The writer for descriptions (kubectl's `PrefixWriter`), and the line templates that most of them use.

use api::jsonpath::plain;
use jiff::tz::TimeZone;
use serde_json::Value;

use crate::lookup::{Lookup, pairs, selector};
use crate::output::tabs::align;
use crate::terminal::escape;
use crate::writing::LAST_APPLIED;

/// A longer annotation gets lines of its own, which are truncated to this length.
pub(super) const MAX_ANNOTATION_LENGTH: usize = 140;

pub(super) const NAME: &str = "Name:\t{metadata.name}";
pub(super) const NAMESPACE: &str = "Namespace:\t{metadata.namespace}";
pub(super) const LABELS: &str = "Labels:\t{labels metadata.labels}";
pub(super) const ANNOTATIONS: &str = "Annotations:\t{annotations metadata.annotations}";
pub(super) const INLINE_ANNOTATIONS: &str = "Annotations:\t{pairs metadata.annotations}";
pub(super) const CREATED: &str = "CreationTimestamp:\t{time metadata.creationTimestamp}";
/// The first lines of most descriptions of namespaced kinds.
pub(super) const HEAD: &[&str] = &[NAME, NAMESPACE, LABELS, ANNOTATIONS];

/// Collects indented lines with tab stops.
#[derive(Debug, Default)]
pub(super) struct PrefixWriter(String);

impl PrefixWriter {
    /// Adds a line, indented by two spaces a level.
    pub(super) fn line(&mut self, level: usize, line: &str) {
        self.0.push_str(&"  ".repeat(level));
        self.0.push_str(line);
        self.0.push('\n');
    }

    /// Adds `Name:  value`.
    pub(super) fn field(&mut self, level: usize, name: &str, value: &str) {
        self.line(level, &format!("{name}:\t{value}"));
    }

    /// Adds a line for each template. See [`fill`].
    pub(super) fn lines(&mut self, level: usize, value: &Value, templates: &[&str]) {
        for line in templates.iter().filter_map(|template| fill(template, value)) {
            self.line(level, &line);
        }
    }

    /// Adds a title and the templates' lines for each item; nothing if there are no items.
    pub(super) fn section(&mut self, level: usize, title: &str, items: &[Value], templates: &[&str]) {
        if !items.is_empty() {
            self.line(level, title);
        }
        items.iter().for_each(|item| self.lines(level + 1, item, templates));
    }

    /// Adds the templates' lines if `value` is present.
    pub(super) fn optional(&mut self, level: usize, value: &Value, templates: &[&str]) {
        if !value.is_null() {
            self.lines(level, value, templates);
        }
    }

    /// Adds a field with a line for each value, or `<none>`.
    pub(super) fn list(&mut self, level: usize, name: &str, values: &[String]) {
        self.field(level, name, &or_none(values.join("\n\t")));
    }

    /// Adds column headings, each underlined.
    pub(super) fn headings(&mut self, level: usize, headings: &str) {
        self.line(level, headings);
        self.line(level, &headings.replace(|character| character != '\t', "-"));
    }

    /// Adds the table of an object's conditions with their times, if it has any.
    pub(super) fn conditions(&mut self, object: &Value) {
        let title = "Conditions:\n  Type\tStatus\tLastTransitionTime\tReason\tMessage\n  \
                     ----\t------\t------------------\t------\t-------";
        let row = "{type}\t{status}\t{time lastTransitionTime}\t{reason}\t{message}";
        self.section(0, title, object.items("status.conditions"), &[row]);
    }

    /// The aligned text, safe for a terminal.
    pub(super) fn finish(self) -> String {
        align(&self.unaligned())
    }

    /// The text with its tabs, safe for a terminal.
    pub(super) fn unaligned(self) -> String {
        escape(&self.0)
    }
}

/// Replaces each `{path}` or `{format path}` with that field. If the field is absent or empty,
/// `{path|text}` gives the text instead, and `{path?}` drops the whole line.
pub(super) fn fill(template: &str, value: &Value) -> Option<String> {
    let mut parts = template.split('{');
    let mut line = parts.next()?.to_owned();
    for (slot, literal) in parts.filter_map(|part| part.split_once('}')) {
        let (slot, fallback) = slot.split_once('|').map_or((slot, None), |(slot, text)| (slot, Some(text)));
        let (name, path) = slot.split_once(' ').unwrap_or(("", slot));
        let field = value.at(path.trim_end_matches('?'));
        let is_empty = field.is_null() || *field == "" || field.as_array().is_some_and(Vec::is_empty);
        match fallback {
            _ if is_empty && path.ends_with('?') => return None,
            Some(text) if is_empty => line += text,
            _ => line += &format(name, field),
        }
        line += literal;
    }
    Some(line)
}

/// Fills the templates and joins those that are not dropped.
pub(super) fn concat(templates: &[&str], value: &Value) -> String {
    templates.iter().filter_map(|template| fill(template, value)).collect()
}

pub(super) fn format(name: &str, value: &Value) -> String {
    match name {
        "" => plain(value),
        "time" => time(value, "%a, %d %b %Y %H:%M:%S %z"),
        "gotime" => time(value, "%Y-%m-%d %H:%M:%S %z %Z"),
        "Bool" => if *value == true { "True" } else { "False" }.to_owned(),
        "lower" => value.text("").to_lowercase(),
        "list" => format!("[{}]", value.texts("").join(" ")),
        "commas" => value.texts("").join(","),
        "words" => value.texts("").join(", "),
        "pairs" => or_none(pairs(value)),
        "selector" => selector(value),
        "labelselector" => or_none(selector(value)),
        "labels" => {
            let labels = value.entries("").into_iter().map(|(key, value)| format!("{key}={}", plain(value)));
            or_none(labels.collect::<Vec<_>>().join("\n\t"))
        }
        "annotations" => annotations(value),
        "modes" => {
            let modes = [
                ("ReadWriteOnce", "RWO"),
                ("ReadOnlyMany", "ROX"),
                ("ReadWriteMany", "RWX"),
                ("ReadWriteOncePod", "RWOP"),
            ];
            let modes = modes.into_iter().filter(|(mode, _)| value.texts("").contains(mode));
            modes.map(|(_, short)| short).collect::<Vec<_>>().join(",")
        }
        // References to Secrets, as Go prints them.
        "ref" if value.has("namespace") => {
            format!("&SecretReference{{Name:{},Namespace:{},}}", value.text("name"), value.text("namespace"))
        }
        "ref" if value.is_object() => format!("&LocalObjectReference{{Name:{},}}", value.text("name")),
        "ref" => "nil".to_owned(),
        "go" => go(value),
        _ => unreachable!("templates name only the formats above, not {name}"),
    }
}

pub(super) fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".to_owned() } else { text }
}

/// Truncates a text to `limit` bytes, adding dots if it was longer.
pub(super) fn truncate(text: &str, limit: usize) -> String {
    let end = text.floor_char_boundary(limit);
    format!("{}{}", &text[..end], if end < text.len() { "..." } else { "" })
}

/// A value as Go's `%v` prints it.
fn go(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(go).collect::<Vec<_>>().join(" ")),
        Value::Object(map) => {
            let entries: Vec<_> = map.iter().map(|(key, value)| format!("{key}:{}", go(value))).collect();
            format!("map[{}]", entries.join(" "))
        }
        _ => plain(value),
    }
}

fn annotations(map: &Value) -> String {
    let mut lines = Vec::new();
    for (key, value) in map.entries("").into_iter().filter(|(key, _)| *key != LAST_APPLIED) {
        let value = value.text("");
        let value = value.strip_suffix('\n').unwrap_or(value);
        if value.len() + key.len() + 2 > MAX_ANNOTATION_LENGTH || value.contains('\n') {
            lines.push(format!("{key}:"));
            lines.extend(
                value.split('\n').map(|line| format!("  {}", truncate(line, MAX_ANNOTATION_LENGTH - 2))),
            );
        } else {
            lines.push(format!("{key}: {value}"));
        }
    }
    or_none(lines.join("\n\t"))
}

/// Formats a time in the user's time zone; an absent time is Go's zero time.
fn time(value: &Value, layout: &str) -> String {
    value.time("").map_or_else(
        || "Mon, 01 Jan 0001 00:00:00 +0000".to_owned(),
        |time| time.to_zoned(TimeZone::system()).strftime(layout).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_are_filled() {
        let value = json!({"a": {"b": "{c}"}, "c": 0, "empty": [], "list": ["x", "y"]});
        for (template, line) in [
            ("{a.b}-{c|1}", Some("{c}-0")),
            ("{list list} {commas empty|<none>} {list empty}", Some("[x y] <none> []")),
            ("gone {absent?}", None),
            ("{c?}", Some("0")),
        ] {
            assert_eq!(fill(template, &value).as_deref(), line, "{template}");
        }
        assert_eq!(truncate("aé", 2), "a...");
    }
}
