//! A TOML document as a flat map from key paths to values, in which merging and comparing are map operations.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;
use toml_edit::{DocumentMut, Item, TableLike};

/// The names of a value's tables, then its own.
pub(crate) type Key = Vec<String>;

/// The values of a document; an array is one value. Comments and empty tables are not kept.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Toml(pub BTreeMap<Key, Value>);

/// Splits a path at `/`, which unlike `.` occurs in no name of containerd's.
pub(crate) fn key(path: &str) -> Key {
    path.split('/').map(str::to_owned).collect()
}

/// Formats a key as TOML spells it.
pub(crate) fn dotted(key: &[String]) -> String {
    let is_bare = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    let name = |name: &String| if is_bare(name) { name.clone() } else { inline(&name.as_str().into()) };
    key.iter().map(name).collect::<Vec<_>>().join(".")
}

/// Formats a value on one line.
pub(crate) fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", ")),
        Value::Object(entries) => {
            let entry = |(name, value)| format!("{} = {}", dotted(std::slice::from_ref(name)), inline(value));
            format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        // A JSON scalar is a TOML scalar, except that JSON leaves DEL unescaped.
        scalar => scalar.to_string().replace('\u{7f}', "\\u007f"),
    }
}

impl Toml {
    /// The value at a [`key`] path.
    pub(crate) fn get(&self, path: &str) -> Option<&Value> {
        self.0.get(&key(path))
    }

    /// Sets the value at a [`key`] path.
    pub(crate) fn set(&mut self, path: &str, value: impl Into<Value>) {
        self.insert(key(path), value.into());
    }

    /// Sets a value or, for an object, each value in it. A null sets nothing.
    pub(crate) fn insert(&mut self, key: Key, value: Value) {
        match value {
            Value::Null => {}
            Value::Object(entries) => {
                for (name, value) in entries {
                    self.insert([&key[..], &[name]].concat(), value);
                }
            }
            value => drop(self.0.insert(key, value)),
        }
    }
}

impl FromStr for Toml {
    type Err = anyhow::Error;

    /// The error names the line but does not quote it, as it may hold a password.
    fn from_str(text: &str) -> Result<Self> {
        let document = text.parse::<DocumentMut>().map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            anyhow!(
                "invalid TOML in line {}: {}",
                1 + before.filter(|byte| *byte == b'\n').count(),
                error.message()
            )
        })?;
        let values = from_table(document.as_table());
        ensure!(is_finite(&values), "the TOML values nan and inf are not supported");
        let mut flat = Self::default();
        flat.insert(Key::new(), values);
        Ok(flat)
    }
}

impl Display for Toml {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tables = BTreeMap::<_, Vec<_>>::new();
        for (key, value) in &self.0 {
            let (table, name) = key.split_at(key.len().saturating_sub(1));
            tables.entry(table).or_default().push((name, value));
        }
        for (index, (table, entries)) in tables.into_iter().enumerate() {
            if !table.is_empty() {
                writeln!(f, "{}[{}]", if index == 0 { "" } else { "\n" }, dotted(table))?;
            }
            for (name, value) in entries {
                writeln!(f, "{} = {}", dotted(name), inline(value))?;
            }
        }
        Ok(())
    }
}

/// JSON has null for `nan` and `inf`, which TOML cannot spell.
fn is_finite(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(is_finite),
        Value::Object(entries) => entries.values().all(is_finite),
        scalar => !scalar.is_null(),
    }
}

fn from_table(table: &dyn TableLike) -> Value {
    let from_item = |item: &Item| match item {
        Item::None => Value::Null,
        Item::Value(value) => from_value(value),
        Item::Table(table) => from_table(table),
        Item::ArrayOfTables(tables) => tables.iter().map(|table| from_table(table)).collect(),
    };
    table.iter().map(|(name, item)| (name, from_item(item))).collect()
}

fn from_value(value: &toml_edit::Value) -> Value {
    match value {
        toml_edit::Value::String(text) => text.value().as_str().into(),
        toml_edit::Value::Integer(number) => (*number.value()).into(),
        toml_edit::Value::Float(number) => (*number.value()).into(),
        toml_edit::Value::Boolean(flag) => (*flag.value()).into(),
        toml_edit::Value::Datetime(time) => time.value().to_string().into(),
        toml_edit::Value::Array(items) => items.iter().map(from_value).collect(),
        toml_edit::Value::InlineTable(table) => from_table(table),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_prints_in_one_form_that_reads_back() {
        let text = "z = 1.0\n[a.'b.c']\nd = {e = 'x\"\\'}\n[[a.list]]\nf = [1, true]\n[empty]\n";
        let document: Toml = text.parse().unwrap();
        let printed = "z = 1.0\n\n[a]\nlist = [{f = [1, true]}]\n\n[a.\"b.c\".d]\ne = \"x\\\"\\\\\"\n";
        assert_eq!(document.to_string(), printed);
        assert_eq!(printed.parse::<Toml>().unwrap(), document);
    }

    #[test]
    fn an_error_names_the_line_without_its_text() {
        let error = "a = 1\npassword = hunter2".parse::<Toml>().unwrap_err().to_string();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }
}
