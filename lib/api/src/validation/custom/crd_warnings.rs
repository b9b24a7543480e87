//! Warnings about a CRD's schemas.

use std::collections::BTreeSet;

use release::Release;
use serde_json::Value;

use super::super::warnings::add;
use super::formats;
use crate::json::JsonExt;

/// Warns about unknown formats and about sets that cannot be merged, unless the stored CRD had them already.
pub(crate) fn crd_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let new = schemas(new);
    let old = old.map(schemas).unwrap_or_default();
    let mut warnings = Vec::new();

    let known: BTreeSet<_> = unknown_formats(&old).collect();
    for name in unknown_formats(&new).filter(|name| !known.contains(name)) {
        add(&mut warnings, || format!("unrecognized format {name:?}"));
    }

    if Release::V1_37.is_reached() {
        for kind in compound_set_items(&new).difference(&compound_set_items(&old)) {
            add(&mut warnings, || {
                format!(
                    "x-kubernetes-list-type: set for items of type {kind:?} is not supported by server-side apply or \
                     CEL validation rules"
                )
            });
        }
    }
    warnings
}

fn unknown_formats<'a>(schemas: &[&'a Value]) -> impl Iterator<Item = &'a str> {
    schemas.iter().filter(|schema| !formats::is_known(schema)).map(|schema| schema["format"].str())
}

/// The types of the items of sets, other than scalars.
fn compound_set_items<'a>(schemas: &[&'a Value]) -> BTreeSet<&'a str> {
    let sets = schemas.iter().filter(|schema| schema["x-kubernetes-list-type"] == "set");
    sets.map(|set| set["items"]["type"].str()).filter(|kind| matches!(*kind, "array" | "object")).collect()
}

/// All schemas of a CRD's versions, nested ones included.
fn schemas(crd: &Value) -> Vec<&Value> {
    let mut found = Vec::new();
    for version in crd["spec"]["versions"].items() {
        collect(&version["schema"]["openAPIV3Schema"], &mut found);
    }
    found
}

fn collect<'a>(schema: &'a Value, found: &mut Vec<&'a Value>) {
    found.push(schema);
    let single = ["items", "not", "additionalProperties"].into_iter().map(|keyword| &schema[keyword]);
    let listed = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|keyword| schema[keyword].items());
    let properties = schema["properties"].members().map(|(_, property)| property);
    for nested in single.chain(listed).chain(properties).filter(|nested| nested.is_object()) {
        collect(nested, found);
    }
}
