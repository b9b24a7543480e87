//! Converts a CRD to upstream's internal version, whose paths its errors use: what all versions share moves to `spec`.

use serde_json::{Value, json};

use super::super::field::FieldCursor;
use crate::json::JsonExt;

/// The name of each shared field in `spec`, and in a version.
const COMMON: [(&str, &str); 4] = [
    ("subresources", "subresources"),
    ("validation", "schema"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a v1 CRD to the internal version.
pub(super) fn to_internal(crd: &Value) -> Value {
    let mut form = crd.clone();
    // Error messages look up Go types by this version.
    form["apiVersion"] = "apiextensions.k8s.io/__internal".into();
    let spec = &mut form["spec"];
    if let Some(webhook) = spec["conversion"].get("webhook").cloned() {
        let strategy = spec["conversion"]["strategy"].take();
        spec["conversion"] = json!({
            "strategy": strategy,
            "webhookClientConfig": webhook["clientConfig"],
            "conversionReviewVersions": webhook["conversionReviewVersions"],
        });
    }
    let versions = crd["spec"]["versions"].items();
    let Some(first) = versions.first() else { return form };
    spec["version"] = first["name"].clone();
    let root = FieldCursor::root(crd);
    let typed = root.field("spec.versions");
    for (name, in_version) in COMMON {
        if versions.iter().all(|version| typed.item(0).field(in_version).is_same_as(&version[in_version])) {
            spec[name] = first[in_version].clone();
            let versions = spec["versions"].as_array_mut().into_iter().flatten();
            versions.filter_map(Value::as_object_mut).for_each(|version| drop(version.remove(in_version)));
        }
    }
    form
}
