//! The object of a `BOOKMARK` event.

use std::collections::BTreeMap;

use api::Resource;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;

use crate::storage::is_custom;

/// Stands for the resourceVersion in a template. No empty object contains it.
const PLACEHOLDER: &str = "#";

/// By apiVersion and kind, for built-in kinds. A large cluster sends more bookmarks than it renews Leases.
static TEMPLATES: Mutex<BTreeMap<(String, String), String>> = Mutex::new(BTreeMap::new());

/// An empty object at `revision`, as JSON. `ends_initial` marks the end of a watch's initial events.
pub(super) fn json(resource: &Resource, revision: i64, ends_initial: bool) -> Bytes {
    let version = revision.to_string();
    if ends_initial || is_custom(resource) {
        return encode(resource, &version, ends_initial).into();
    }
    let key = (resource.api_version(), resource.kind.clone());
    let mut templates = TEMPLATES.lock();
    let template = templates.entry(key).or_insert_with(|| encode(resource, PLACEHOLDER, false));
    template.replacen(PLACEHOLDER, &version, 1).into()
}

fn encode(resource: &Resource, version: &str, ends_initial: bool) -> String {
    let mut metadata = json!({"resourceVersion": version});
    if ends_initial {
        metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
    }
    let mut object =
        json!({"kind": resource.kind, "apiVersion": resource.api_version(), "metadata": metadata});
    if !is_custom(resource) {
        // Adds the fields that upstream's types never omit.
        let _ = api::decode::prune(&mut object, &resource.schema);
    }
    object.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_gives_the_same_text_for_every_kind() {
        for revision in [7, 12_345] {
            for resource in api::builtin() {
                assert_eq!(json(resource, revision, false), encode(resource, &revision.to_string(), false));
            }
        }
    }
}
