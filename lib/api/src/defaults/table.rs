//! Parses `values.txt`. `Type.field = JSON [when FIELD = JSON]` is a default, applied in file order.
//!
//! `Type.field off` marks a field whose feature gate is off in every release, and `Type.field needs GATE` one that is
//! off unless that gate is on. A field that is off gets no default.

use std::collections::HashMap;
use std::sync::LazyLock;

use release::Gate;
use serde_json::Value;

/// A constant default.
pub(super) struct Constant {
    pub(super) field: &'static str,
    pub(super) value: Value,
    /// A sibling field and the value that it must have for the default to apply; null means absent.
    pub(super) condition: Option<(&'static str, Value)>,
}

/// The defaults of one type.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) constants: Vec<Constant>,
    pub(super) gated: Vec<Gated>,
}

/// A field behind a feature gate.
pub(super) struct Gated {
    pub(super) field: &'static str,
    /// `None` if the gate cannot be turned on.
    gate: Option<Gate>,
}

impl Gated {
    pub(super) fn is_disabled(&self) -> bool {
        !self.gate.is_some_and(Gate::is_enabled)
    }

    pub(super) fn is_among(&self, fields: &[&Self]) -> bool {
        fields.iter().any(|other| std::ptr::eq(self, *other))
    }
}

impl Entry {
    /// Whether a field belongs to a disabled feature gate.
    pub(super) fn is_disabled(&self, field: &str) -> bool {
        self.gated.iter().any(|gated| gated.field == field && gated.is_disabled())
    }
}

/// Looks up a type by package and name.
pub(super) fn entry(package: &'static str, name: &'static str) -> Option<&'static Entry> {
    static TABLE: LazyLock<Table> = LazyLock::new(parse);
    TABLE.get(&(package, name))
}

type Table = HashMap<(&'static str, &'static str), Entry>;

fn parse() -> Table {
    let mut table = Table::new();
    let mut package = "";
    for line in include_str!("values.txt").lines().filter(|line| !line.is_empty()) {
        if let Some(name) = line.strip_prefix("package ") {
            package = name;
            continue;
        }
        if let Some((name, gated)) = parse_gated(line) {
            table.entry((package, name)).or_default().gated.push(gated);
            continue;
        }
        let (target, rest) = split_assignment(line);
        let (name, field) = target.split_once('.').expect("values.txt names Type.field");
        let (value, condition) = match rest.split_once(" when ") {
            Some((value, condition)) => (value, Some(split_assignment(condition))),
            None => (rest, None),
        };
        let condition = condition.map(|(field, value)| (field, parse_json(value)));
        let constant = Constant { field, value: parse_json(value), condition };
        table.entry((package, name)).or_default().constants.push(constant);
    }
    table
}

/// Parses a line about a gated field, and returns the name of its type too.
fn parse_gated(line: &'static str) -> Option<(&'static str, Gated)> {
    let (target, gate) = match line.split_once(" needs ") {
        Some((target, gate)) => (target, Some(Gate::named(gate).expect("values.txt names known gates"))),
        None => (line.strip_suffix(" off")?, None),
    };
    let (name, field) = target.split_once('.')?;
    Some((name, Gated { field, gate }))
}

fn split_assignment(text: &'static str) -> (&'static str, &'static str) {
    text.split_once(" = ").expect("values.txt assigns with ` = `")
}

fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).expect("values.txt holds JSON values")
}

#[cfg(test)]
mod tests {
    use release::Release;

    use crate::schema;

    #[test]
    fn every_line_names_a_field() {
        for ((package, name), entry) in super::parse() {
            let constants = entry.constants.iter().map(|constant| constant.field);
            for field in constants.chain(entry.gated.iter().map(|gated| gated.field)) {
                let has_field = |release: &Release| {
                    let schema = schema::named_in(*release, package, name).unwrap();
                    field.split('.').try_fold(&schema.root, |kind, name| kind.member(name)).is_some()
                };
                assert!(Release::ALL.iter().any(has_field), "{package}.{name}.{field}");
            }
        }
    }

    /// A field that a release adds must not be stored before someone has implemented it.
    #[test]
    fn every_new_field_is_gated_or_implemented() {
        let implemented = [
            "CSINode.status",
            "HorizontalPodAutoscalerCondition.observedGeneration",
            "NodeSystemInfo.runningInUserNamespace",
        ];
        let table = super::parse();
        let mut package = "";
        let mut name = "";
        for line in include_str!("../schema/types.txt").lines() {
            let first = line.split_whitespace().next().unwrap().trim_end_matches('!');
            if let Some(next) = line.strip_prefix("package ") {
                package = next;
            } else if !line.starts_with(' ') {
                name = first;
            } else if line.contains(" since=") && !implemented.contains(&format!("{name}.{first}").as_str()) {
                let mut gated = table.get(&(package, name)).into_iter().flat_map(|entry| &entry.gated);
                assert!(
                    gated.any(|gated| gated.field == first),
                    "values.txt does not name {package}.{name}.{first}"
                );
            }
        }
    }
}
