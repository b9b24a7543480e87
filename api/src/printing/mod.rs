//! Tables, as `kubectl get` shows them.
//!
//! Built-in columns are data: `columns.txt` names a source for each, a function of what stands at a
//! path. Those functions are in [`cells`], [`pods`], [`network`], [`storage`] and [`others`].

mod cells;
mod columns;
mod network;
mod others;
mod pods;
mod storage;
mod text;

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::Resource;
use crate::jsonpath::Template;
use columns::Source;
pub(crate) use columns::of as columns;
use text::Now;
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

/// The columns of a kind, or of its `Scale`.
fn shown(resource: &Resource, of_scale: bool) -> &[Column] {
    match &resource.columns[..] {
        _ if of_scale => columns::of("Scale"),
        [] => columns::plain(),
        own => own,
    }
}

/// The `columnDefinitions` of a `meta.k8s.io/v1 Table`.
pub fn definitions(resource: &Resource, of_scale: bool) -> Value {
    let definition = |column: &Column| {
        json!({
            "name": column.name,
            "type": column.kind,
            "format": column.format,
            "description": column.description,
            "priority": column.priority,
        })
    };
    let named = shown(resource, of_scale).iter().filter(|column| !column.name.is_empty());
    named.map(definition).collect()
}

/// An object's row in it. `now` is in seconds since 1970; without it the ages are left open for [`write_aged`]. The row's
/// `object` is null; the caller adds what was asked for.
pub fn row(resource: &Resource, object: &Value, now: Option<i64>) -> Value {
    let now = now.map_or(Now::Later, Now::At);
    let columns = shown(resource, object["kind"] == "Scale");
    let cells: Vec<_> = columns.iter().map(|column| column.cell(object, now)).collect();
    let mut row = json!({"cells": cells, "object": null});
    if resource.builtin_kind() == "Pod"
        && resource.group.is_empty()
        && let Some(condition) = pods::completion(object)
    {
        row["conditions"] = json!([condition]);
    }
    row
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
        columns::name()
    }

    /// The other column of custom kinds that define none.
    pub fn aged() -> Option<Self> {
        let created = &columns::plain()[1].description;
        Self::custom(
            &json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp", "description": created}),
        )
    }

    fn cell(&self, object: &Value, now: Now) -> Value {
        match &self.cell {
            Cell::Computed(source) => source.cell(object, now),
            Cell::Path(path) => {
                let found = path.values(object).unwrap_or_default();
                found.first().map_or(Value::Null, |value| cells::custom(&self.kind, value, now))
            }
        }
    }
}
