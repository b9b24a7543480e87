//! Keeps large objects below the store's request limit by enough to get a status and a deletion timestamp.
//!
//! The store does not report its limit, so a write is padded with the bytes that must stay free.

use api::json::JsonExt;
use serde_json::Value;

/// Smaller objects are far from any limit, and are not padded.
const LARGE: usize = 256 << 10;
/// What a change of the spec or data leaves free, and what a change of status or metadata does.
const FOR_STATUS: usize = 16 << 10;
const FOR_DELETION: usize = 1 << 10;

/// The padding of the first try to write that many bytes.
pub(super) fn usual(bytes: usize) -> usize {
    if bytes < LARGE { 0 } else { FOR_STATUS }
}

/// The padding with which an update that was too large is tried again, if it may use the headroom. Each object comes
/// with the length of its text.
pub(super) fn reduced((new, new_bytes): (&Value, usize), (old, old_bytes): (&Value, usize)) -> Option<usize> {
    if new_bytes <= old_bytes || is_deleted(new) {
        return Some(0);
    }
    let mut fields = new.members();
    let is_kept = fields.all(|(name, value)| matches!(&**name, "metadata" | "status") || old[name] == *value);
    is_kept.then_some(FOR_DELETION)
}

/// The object without managedFields, as upstream stores one that is too large with them. `None` if it has none, or if
/// server-side apply depends on them.
pub(super) fn without_managed_fields(mut object: Value) -> Option<Value> {
    let managers = object["metadata"]["managedFields"].as_array()?;
    if !is_deleted(&object) && managers.iter().any(|manager| manager["operation"] == "Apply") {
        return None;
    }
    object["metadata"].as_object_mut()?.remove("managedFields");
    Some(object)
}

fn is_deleted(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_and_deletion_use_the_headroom_and_the_spec_does_not() {
        let old = json!({"metadata": {}, "spec": 1});
        for (new, bytes, expected) in [
            (json!({"metadata": {}, "spec": 2}), 101, None),
            (json!({"metadata": {}, "spec": 2}), 100, Some(0)),
            (json!({"metadata": {"finalizers": ["a"]}, "spec": 1, "status": 1}), 101, Some(FOR_DELETION)),
            (json!({"metadata": {"deletionTimestamp": "now"}, "spec": 1}), 101, Some(0)),
        ] {
            assert_eq!(reduced((&new, bytes), (&old, 100)), expected, "{new}");
        }
        let managed = |operation| json!({"metadata": {"managedFields": [{"operation": operation}]}});
        assert_eq!(without_managed_fields(managed("Update")), Some(json!({"metadata": {}})));
        assert_eq!(without_managed_fields(managed("Apply")), None);
    }
}
