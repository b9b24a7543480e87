//! The descriptions and required fields of built-in types. `cargo xtask types` extracts them from `k8s-openapi`.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::Value;

/// Each line has a type's name and its schema.
static TYPES: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
    include_str!("descriptions.txt").lines().filter_map(|line| line.split_once(' ')).collect()
});

/// The schema, without types, of `io.k8s.api.core.v1.Pod` or `core.v1.Pod`. Null for an unknown name.
pub(crate) fn schema(name: &str) -> Value {
    let found = TYPES.iter().find(|(full, _)| full.ends_with(name));
    found.map_or(Value::Null, |(_, json)| serde_json::from_str(json).expect("descriptions.txt holds JSON"))
}

/// The descriptions of fields named as `core.v1.PodSpec.nodeName`. An unknown field has no entry.
pub(crate) fn for_fields<'a>(fields: impl Iterator<Item = &'a str>) -> HashMap<&'a str, String> {
    let describe = |field: &'a str| {
        let (owner, property) = field.rsplit_once('.')?;
        Some((field, schema(owner)["properties"][property]["description"].as_str()?.to_owned()))
    };
    fields.filter_map(describe).collect()
}
