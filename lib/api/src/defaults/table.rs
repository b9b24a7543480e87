//! Parses `values.txt`. `Type.field = JSON [when FIELD = JSON]` is a default, applied in file order; `Type.field off`
//! marks a field whose feature gate is disabled in v1.36.

use std::collections::HashMap;
use std::sync::LazyLock;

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
    /// The fields of disabled feature gates.
    pub(super) disabled: Vec<&'static str>,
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
        if let Some((name, field)) = line.strip_suffix(" off").and_then(|line| line.split_once('.')) {
            table.entry((package, name)).or_default().disabled.push(field);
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

fn split_assignment(text: &'static str) -> (&'static str, &'static str) {
    text.split_once(" = ").expect("values.txt assigns with ` = `")
}

fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).expect("values.txt holds JSON values")
}

#[cfg(test)]
mod tests {
    use crate::schema;

    #[test]
    fn every_constant_names_a_field() {
        for ((package, name), entry) in super::parse() {
            let schema = schema::named(package, name).unwrap_or_else(|| panic!("{package}.{name}"));
            for field in entry.constants.iter().map(|constant| constant.field).chain(entry.disabled) {
                let found = field.split('.').try_fold(&schema.root, |kind, name| kind.member(name));
                assert!(found.is_some(), "{package}.{name}.{field}");
            }
        }
    }
}
