//! Which part of an object a write may change: the object without its status, the status alone, or less.

use api::decode::FieldValidation;
use api::json::JsonExt;
use api::{Resource, apply};
use serde_json::Value;

use super::strategy;

/// The container fields that `pods/resize` changes.
const RESIZABLE: &[&str] = &["resources", "resizePolicy"];

/// Resets the fields that this subresource may not change to their stored values (upstream's `GetResetFields`).
pub(crate) fn reset_fields(resource: &Resource, subresource: &str, new: &mut Value, old: Option<&Value>) {
    let Some(old) = old else {
        if resource.subresource("status").is_some()
            && !strategy(resource).creates_with_status
            && new.get("status").is_some()
        {
            let blank = api::decode::json(b"{}", &resource.schema, FieldValidation::Ignore);
            copy(new, &blank.map_or(Value::Null, |blank| blank.object), "status");
        }
        return;
    };
    match subresource {
        "" if resource.subresource("status").is_some() => copy(new, old, "status"),
        "finalize" => copy(new, old, "status"),
        "status" if apply::keeps_metadata(&resource.schema) => {
            let status = new["status"].take();
            reset_to(new, old);
            match new.as_object_mut() {
                Some(new) if status.is_null() => drop(new.remove("status")),
                _ => new["status"] = status,
            }
        }
        "status" | "approval" => {
            let fields: Vec<_> = [&*new, old]
                .into_iter()
                .filter_map(Value::as_object)
                .flat_map(|map| map.keys().cloned())
                .collect();
            for field in fields.iter().filter(|field| !matches!(field.as_str(), "metadata" | "status")) {
                copy(new, old, field);
            }
            if subresource == "approval" && new["status"].is_object() {
                copy(&mut new["status"], &old["status"], "certificate");
            }
        }
        "ephemeralcontainers" => {
            let wanted = new["spec"].take();
            reset_to(new, old);
            copy(&mut new["spec"], &wanted, "ephemeralContainers");
        }
        "resize" => {
            const LISTS: [&str; 2] = ["containers", "initContainers"];
            let names = |object: &Value| {
                let containers = |list: &str| object["spec"][list].as_array().cloned().unwrap_or_default();
                LISTS.map(|list| containers(list).into_iter().map(|mut one| one["name"].take()).collect())
            };
            let (now, then): ([Vec<_>; 2], _) = (names(new), names(old));
            if now != then {
                // Validation rejects the changed container list.
                return;
            }
            let wanted = new["spec"].take();
            reset_to(new, old);
            copy(&mut new["spec"], &wanted, "resources");
            for list in LISTS {
                let wanted = wanted[list].items().iter();
                let updated = new["spec"].get_mut(list).and_then(Value::as_array_mut);
                for (updated, other) in updated.into_iter().flatten().zip(wanted) {
                    RESIZABLE.iter().for_each(|field| copy(updated, other, field));
                }
            }
        }
        _ => {}
    }
}

/// Resets `new` to the stored object, but for its resourceVersion, managedFields and UID.
fn reset_to(new: &mut Value, old: &Value) {
    let metadata = new["metadata"].take();
    new.clone_from(old);
    for field in ["resourceVersion", "managedFields", "uid"] {
        copy(&mut new["metadata"], &metadata, field);
    }
}

fn copy(to: &mut Value, from: &Value, field: &str) {
    let Some(map) = to.as_object_mut() else { return };
    match from.get(field) {
        Some(value) if map.get(field) == Some(value) => None,
        Some(value) => map.insert(field.to_owned(), value.clone()),
        None => map.remove(field),
    };
}
