//! Table columns and their cells: the counterpart of upstream's `printers/internalversion` and the CRD
//! `tableconvertor`.
//!
//! Built-in columns are data: `columns.txt` gives each a path and a function, which the submodules implement.

mod age;
mod builtin;
mod cells;
mod cluster;
mod network;
mod pods;
mod storage;

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::json::JsonExt;
use crate::jsonpath::Template;
pub(crate) use age::Clock;
pub use age::{has_marks, write_aged};
use builtin::Source;
pub(crate) use builtin::{default_columns, for_kind};
pub(crate) use pods::row_condition;

/// A column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    /// The heading, as `Up-to-date`.
    pub name: Cow<'static, str>,
    /// The OpenAPI type of its cells: string, integer, number, boolean, date.
    pub kind: Cow<'static, str>,
    /// The OpenAPI format, as `name`.
    pub format: Cow<'static, str>,
    /// The column's description.
    pub description: Cow<'static, str>,
    /// Zero for columns always shown; others need `-o wide`.
    pub priority: i32,
    /// The source of the column's cells.
    pub cell: Cell,
}

/// Where a column's cells come from.
#[derive(Clone, Debug)]
pub enum Cell {
    /// A JSONPath, for custom resources.
    Path(Template),
    /// A function, for built-in kinds.
    Computed(Source),
}

impl Column {
    /// Builds a column from an entry of a CRD's `additionalPrinterColumns`; `None` if its path is invalid.
    pub fn custom(entry: &Value) -> Option<Self> {
        let text = |name: &str| entry[name].str().to_owned();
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

    /// The `Name` column, with which every table starts.
    pub fn named() -> Self {
        builtin::name_column(release::Release::served())
    }

    /// The `Age` column of a CRD that defines no printer columns.
    pub fn aged() -> Option<Self> {
        let created = &builtin::default_columns()[1].description;
        Self::custom(
            &json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp", "description": created}),
        )
    }

    pub(crate) fn cell(&self, object: &Value, now: Clock) -> Value {
        match &self.cell {
            Cell::Computed(source) => source.cell(object, now),
            Cell::Path(path) => {
                let found = path.values(object).unwrap_or_default();
                found.first().map_or(Value::Null, |value| cells::custom_cell(&self.kind, value, now))
            }
        }
    }
}
