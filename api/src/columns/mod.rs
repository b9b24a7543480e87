//! The columns of tables, and their cells.
//!
//! Built-in columns are data: `columns.txt` names a source for each, a function of what stands at a
//! path. Those functions are in [`cells`], [`pods`], [`network`], [`storage`] and [`others`].

mod builtin;
mod cells;
mod network;
mod others;
mod pods;
mod storage;
mod text;

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::jsonpath::Template;
use builtin::Source;
pub(crate) use builtin::{of, plain};
pub(crate) use pods::completion;
pub(crate) use text::Now;
pub use text::{has_marks, write_aged};

/// A column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    /// The heading, as `Up-to-date`.
    pub name: Cow<'static, str>,
    /// The OpenAPI type of its cells: string, integer, number, boolean, date.
    pub kind: Cow<'static, str>,
    /// The OpenAPI format, as `name`.
    pub format: Cow<'static, str>,
    /// What it shows.
    pub description: Cow<'static, str>,
    /// Zero for columns always shown; others need `-o wide`.
    pub priority: i32,
    /// Where its cells come from.
    pub cell: Cell,
}

/// Where a column's cells come from.
#[derive(Clone, Debug)]
pub enum Cell {
    /// What a path leads to, in custom kinds.
    Path(Template),
    /// A function, in built-in ones.
    Computed(Source),
}

impl Column {
    /// A column of a custom kind, from an entry of `additionalPrinterColumns`.
    pub fn custom(entry: &Value) -> Option<Self> {
        let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
        let path = text("jsonPath");
        let described = text("description");
        let description = if described.is_empty() {
            format!("Custom resource definition column (in JSONPath format): {path}")
        } else {
            described
        };
        Some(Self {
            name: text("name").into(),
            kind: text("type").into(),
            format: text("format").into(),
            description: description.into(),
            priority: i32::try_from(entry["priority"].as_i64().unwrap_or(0)).unwrap_or(0),
            cell: Cell::Path(Template::parse(&format!("{{{path}}}")).ok()?),
        })
    }

    /// The column with which every table starts.
    pub fn named() -> Self {
        builtin::name()
    }

    /// The other column of custom kinds that define none.
    pub fn aged() -> Option<Self> {
        let created = &builtin::plain()[1].description;
        Self::custom(
            &json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp", "description": created}),
        )
    }

    pub(crate) fn cell(&self, object: &Value, now: Now) -> Value {
        match &self.cell {
            Cell::Computed(source) => source.cell(object, now),
            Cell::Path(path) => {
                let found = path.values(object).unwrap_or_default();
                found.first().map_or(Value::Null, |value| cells::custom(&self.kind, value, now))
            }
        }
    }
}
