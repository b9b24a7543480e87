//! Tables, as `kubectl get` shows them.

use serde_json::{Value, json};

use crate::Resource;
use crate::columns::{self, Now};
pub use crate::columns::{Cell, Column, has_marks, write_aged};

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
        && let Some(condition) = columns::completion(object)
    {
        row["conditions"] = json!([condition]);
    }
    row
}
