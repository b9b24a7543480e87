//! The `ObjectMeta` rules that hold for every kind.

use std::collections::HashSet;

use api::Resource;
use api::json::{JsonExt, entries, list};
use rand::RngExt;
use serde_json::{Map, Value};

use crate::clock;
use crate::error::Error;
use crate::request::Request;
use crate::storage::is_custom;

/// Characters of generated names: no vowels, so that no words come out, and nothing that looks alike.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
/// A name with its suffix fits into a DNS label.
const MAX_PREFIX_BYTES: usize = 63 - SUFFIX_LENGTH;
/// What the garbage collector changes in objects whose permissions it does not hold.
const COLLECTED: [&str; 4] = ["ownerReferences", "finalizers", "managedFields", "selfLink"];

/// An object's metadata, created if absent.
pub(crate) fn of(object: &mut Value) -> &mut Map<String, Value> {
    entries(object, "metadata")
}

/// Puts a condition into a status; its time moves only if its status changes.
pub(crate) fn set_condition(status: &mut Value, mut condition: Value) {
    let conditions = list(status, "conditions");
    let Some(known) = conditions.iter_mut().find(|known| known["type"] == condition["type"]) else {
        return conditions.push(condition);
    };
    if known["status"] == condition["status"] {
        condition["lastTransitionTime"] = known["lastTransitionTime"].take();
    }
    *known = condition;
}

/// The condition of an object that has this type and status.
pub(crate) fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    object["status"]["conditions"].items().iter().find(|one| one["type"] == kind && one["status"] == status)
}

/// A string field of the metadata; empty if absent.
pub(crate) fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].str()
}

/// Removes the system fields from a client's object (upstream's `WipeObjectMetaSystemFields`).
pub(crate) fn wipe_system_fields(object: &mut Value) {
    let metadata = of(object);
    for field in ["creationTimestamp", "uid", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        metadata.remove(field);
    }
}

/// Sets the UID and creation timestamp, and resolves `generateName`.
pub(crate) fn fill_system_fields(object: &mut Value) {
    let name = match (text(object, "name"), text(object, "generateName")) {
        ("", prefix) if !prefix.is_empty() => Some(generate_name(prefix)),
        _ => None,
    };
    let metadata = of(object);
    if let Some(name) = name {
        metadata.insert("name".to_owned(), name.into());
    }
    metadata.insert("creationTimestamp".to_owned(), clock::now().into());
    metadata.insert("uid".to_owned(), uuid::Uuid::new_v4().to_string().into());
}

pub(crate) fn generate_name(prefix: &str) -> String {
    let end = prefix.floor_char_boundary(MAX_PREFIX_BYTES);
    let mut random = rand::rng();
    let suffix: String =
        (0..SUFFIX_LENGTH).map(|_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())])).collect();
    format!("{}{suffix}", &prefix[..end])
}

/// Defaults the object's namespace to the request's. Fails if they differ.
pub(crate) fn match_namespace(
    resource: &Resource,
    request: &Request,
    object: &mut Value,
) -> Result<(), Error> {
    let wanted = if resource.namespaced { request.namespace.as_str() } else { "" };
    let own = text(object, "namespace");
    if own == wanted {
        return Ok(());
    }
    if !own.is_empty() && !wanted.is_empty() {
        let text = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Error::BadRequest(text.to_owned()));
    }
    let metadata = of(object);
    if wanted.is_empty() {
        metadata.remove("namespace");
    } else {
        metadata.insert("namespace".to_owned(), wanted.into());
    }
    Ok(())
}

/// The 400 error for a body without a name.
pub(crate) fn missing_name(request: &Request) -> Error {
    let wanted = &request.name;
    Error::BadRequest(format!(
        "the name of the object ({wanted} based on URL) was undeterminable: name must be provided"
    ))
}

/// Fails unless the object has the name in the URL.
pub(crate) fn match_name(request: &Request, object: &Value) -> Result<(), Error> {
    let own = text(object, "name");
    if own == request.name {
        return Ok(());
    }
    let wanted = &request.name;
    if own.is_empty() {
        return Err(missing_name(request));
    }
    Err(Error::BadRequest(format!(
        "the name of the object ({own}) does not match the name on the URL ({wanted})"
    )))
}

/// Restores the metadata fields that an update cannot change.
pub(crate) fn keep_system_fields(new: &mut Value, old: &Value) {
    let old = &old["metadata"];
    let metadata = of(new);
    metadata.remove("selfLink");
    for field in ["creationTimestamp", "deletionTimestamp", "generation"] {
        match old.get(field) {
            Some(value) => metadata.insert(field.to_owned(), value.clone()),
            None if field == "deletionTimestamp" => None,
            None => metadata.remove(field),
        };
    }
    for field in ["uid", "deletionGracePeriodSeconds"] {
        if let (None, Some(value)) = (metadata.get(field), old.get(field)) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
}

/// Increments the generation if anything but metadata and status changed. For custom resources status counts too: with
/// a status subresource, it was reset before.
pub(crate) fn update_generation(resource: &Resource, new: &mut Value, old: &Value) {
    let besides = if is_custom(resource) { &["metadata"][..] } else { &["metadata", "status"] };
    if !is_same_besides(new, old, besides) {
        // The object may be from a release in which its kind had no generation.
        of(new).entry("generation").or_insert(0.into());
        bump_generation(new);
    }
}

fn is_same_besides(new: &Value, old: &Value, besides: &[&str]) -> bool {
    let fields = |object: &'_ Value| {
        object.as_object().map(|map| map.iter().filter(|(name, _)| !besides.contains(&name.as_str())).count())
    };
    let compared = new.members().filter(|(name, _)| !besides.contains(&name.as_str()));
    fields(new) == fields(old) && compared.into_iter().all(|(name, value)| old.get(name) == Some(value))
}

/// Whether an update changes no more than the garbage collector does.
pub(crate) fn changes_only_collected(new: &Value, old: &Value) -> bool {
    let is_same = |new: &Value, old: &Value, ignored: &[&str]| {
        let mut fields = [new, old].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys());
        fields.all(|field| ignored.contains(&field.as_str()) || new[field] == old[field])
    };
    is_same(new, old, &["metadata"]) && is_same(&new["metadata"], &old["metadata"], &COLLECTED)
}

/// Increments the generation, if the object has one.
pub(crate) fn bump_generation(object: &mut Value) {
    let metadata = of(object);
    if let Some(generation) = metadata.get("generation").and_then(Value::as_i64) {
        metadata.insert("generation".to_owned(), generation.saturating_add(1).into());
    }
}

/// Drops duplicate owner references, with a warning.
pub(crate) fn dedup_owners(request: &Request, object: &mut Value, after_admission: bool) {
    let Some(owners) = of(object).get_mut("ownerReferences").and_then(Value::as_array_mut) else { return };
    if owners.len() < 2 {
        return;
    }
    let mut seen = HashSet::with_capacity(owners.len());
    let mut are_first = owners.iter().map(|owner| seen.insert(owner)).collect::<Vec<_>>().into_iter();
    let duplicates = owners.extract_if(.., |_| are_first.next() == Some(false));
    let duplicate_uids: Vec<_> = duplicates.map(|owner| owner["uid"].str().to_owned()).collect();
    if !duplicate_uids.is_empty() {
        let when = if after_admission { " after mutating admission happens" } else { "" };
        request.warnings.add(format!(
            ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, \
             and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            duplicate_uids.join(", ")
        ));
    }
}

/// Restores the timestamps of managedFields if nothing else changed, so that the update is a no-op.
pub(crate) fn keep_managed_fields_times(new: &mut Value, old: &Value) {
    let (metadata, before) = (&new["metadata"], &old["metadata"]);
    let (entries, stored) = (metadata["managedFields"].items(), before["managedFields"].items());
    if !entries.is_empty()
        && entries.len() == stored.len()
        && is_same_besides(new, old, &["metadata"])
        && is_same_besides(metadata, before, &["resourceVersion", "managedFields"])
        && entries.iter().zip(stored).all(|(entry, stored)| is_same_besides(entry, stored, &["time"]))
    {
        new["metadata"]["managedFields"] = stored.into();
    }
}

/// Whether two states of an object differ in their resourceVersion at most.
pub(crate) fn is_same(new: &Value, old: &Value) -> bool {
    is_same_besides(new, old, &["metadata"])
        && is_same_besides(&new["metadata"], &old["metadata"], &["resourceVersion"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_equal_owners_stays() {
        let pods = api::resource::find("", "v1", "pods").unwrap();
        let request = Request::loopback(crate::request::Verb::Create, pods, "a", "", &Value::Null);
        let owned = |uids: &[&str]| {
            let owners: Value = uids.iter().map(|uid| serde_json::json!({"uid": uid})).collect();
            serde_json::json!({"metadata": {"ownerReferences": owners}})
        };
        let mut pod = owned(&["b", "a", "b", "c", "a"]);
        dedup_owners(&request, &mut pod, false);
        assert_eq!(pod, owned(&["b", "a", "c"]));
        assert!(request.warnings.take()[0].ends_with("observed: b, a"));
    }
}
