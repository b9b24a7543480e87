//! Converts objects to `meta.k8s.io/v1` Table rows for `kubectl get` (upstream's `TableConvertor`).

use serde_json::{Value, json};

use crate::Resource;
use crate::columns::{self, Clock};
pub use crate::columns::{Cell, Column, has_marks, write_aged};

/// The columns of a kind, or of its `Scale`.
fn table_columns(resource: &Resource, of_scale: bool) -> &[Column] {
    match &resource.columns[..] {
        _ if of_scale => columns::for_kind(release::Release::served(), "Scale"),
        [] => columns::default_columns(),
        defined => defined,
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
    let named = table_columns(resource, of_scale).iter().filter(|column| !column.name.is_empty());
    named.map(definition).collect()
}

/// An object's Table row. `now` is in seconds since the epoch; without it, ages are placeholders for [`write_aged`].
/// The row's `object` is null, for the caller to fill in.
pub fn row(resource: &Resource, object: &Value, now: Option<i64>) -> Value {
    let now = now.map_or(Clock::Later, Clock::At);
    let columns = table_columns(resource, object["kind"] == "Scale");
    let cells: Vec<_> = columns.iter().map(|column| column.cell(object, now)).collect();
    let mut row = json!({"cells": cells, "object": null});
    if resource.builtin_kind() == "Pod"
        && resource.group.is_empty()
        && let Some(condition) = columns::row_condition(object)
    {
        row["conditions"] = json!([condition]);
    }
    row
}
