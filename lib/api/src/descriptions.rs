//! The descriptions and required fields of built-in types. `cargo xtask types` extracts them from `k8s-openapi`.

use std::collections::HashMap;

use release::Release;
use serde_json::Value;

use crate::releases::{PerRelease, is_in};

/// Each line has a type's name and its schema. A line that begins with `until=RELEASE` takes the place of the next one.
static TYPES: PerRelease<Vec<(&str, &str)>> = PerRelease::new(|release| {
    let of_release =
        include_str!("descriptions.txt").lines().filter_map(|line| match line.split_once(' ')? {
            (until, rest) if until.starts_with("until=") => {
                rest.split_once(' ').filter(|_| is_in(release, until))
            }
            latest => Some(latest),
        });
    of_release.collect()
});

/// The schema, without types, of `io.k8s.api.core.v1.Pod` or `core.v1.Pod`. Null for an unknown name.
pub(crate) fn schema(name: &str) -> Value {
    schema_in(Release::served(), name)
}

fn schema_in(release: Release, name: &str) -> Value {
    let found = TYPES.get(release).iter().find(|(full, _)| full.ends_with(name));
    found.map_or(Value::Null, |(_, json)| serde_json::from_str(json).expect("descriptions.txt holds JSON"))
}

/// The descriptions of fields named as `core.v1.PodSpec.nodeName`. An unknown field has no entry.
pub(crate) fn for_fields<'a>(
    release: Release,
    fields: impl Iterator<Item = &'a str>,
) -> HashMap<&'a str, String> {
    let describe = |field: &'a str| {
        let (owner, property) = field.rsplit_once('.')?;
        Some((field, schema_in(release, owner)["properties"][property]["description"].as_str()?.to_owned()))
    };
    fields.filter_map(describe).collect()
}
