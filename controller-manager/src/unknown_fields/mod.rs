//! Carries the fields that the structs of `k8s-openapi` lack, such as those of a later release, through writes and from
//! a template to its objects.
//!
//! An object that has such a field keeps the JSON that it was decoded from in `metadata.selfLink`, which API servers no
//! longer use. The JSON thus follows every copy of the metadata, and other objects need no memory for it. Only [`Api`](crate::calls::Api)
//! and [`encode`] may write a decoded object.

mod fingerprint;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};

use client::{Error, Object, Raw};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde::Serialize;
use serde_json::{Value, json};

use self::fingerprint::fingerprint;

/// Where a workload has its pods' spec.
pub(crate) const POD_SPEC: &str = "/spec/template/spec";

/// Large or busy kinds that no controller updates or copies, and that are therefore not checked.
const NEVER_UPDATED: [&str; 3] = ["Lease", "Node", "ResourceSlice"];
/// The fields that identify an item of a list, the most reliable first.
const ITEM_KEYS: [&str; 3] = ["uid", "name", "type"];

/// Decodes an object, and keeps its JSON if that has unknown fields.
pub(crate) fn decode<K: Object>(json: &Raw) -> Result<K, Error> {
    let mut object: K = client::decode(json)?;
    object.metadata_mut().self_link = None;

    let is_complete =
        NEVER_UPDATED.contains(&K::KIND) || fingerprint(json) == fingerprint(&api::decode::to_vec(&object));
    if !is_complete && complete(&object, &client::decode(json)?).is_some() {
        object.metadata_mut().self_link = Some(String::from_utf8_lossy(json).into_owned());
    }
    Ok(object)
}

/// Encodes an object with the unknown fields that it was read with or has inherited, wherever their parent remains.
pub(crate) fn encode<K: Object>(object: &K) -> Result<Raw, Error> {
    let Some(stored) = &object.metadata().self_link else { return Ok(api::decode::to_vec(object).into()) };
    let known = to_value(&client::decode::<K>(stored.as_bytes())?)?;

    let mut new = to_value(object)?;
    api::json::entries(&mut new, "metadata").remove("selfLink");
    restore("", &mut new, &known, &client::decode(stored.as_bytes())?);
    Ok(api::decode::to_vec(&new).into())
}

/// Gives the part `to` of a new object the unknown fields of the part `from` of `parent`. Both are JSON pointers.
pub(crate) fn inherit(object: &mut impl Object, to: &str, parent: &impl Object, from: &str) {
    attach(object, to, stored_part(parent, from));
}

/// Gives the part `to` of a new object the unknown fields of `source`, the JSON that this part was decoded from.
pub(crate) fn attach(object: &mut impl Object, to: &str, source: Option<Value>) {
    let parents = to.rsplit('/').filter(|name| !name.is_empty());
    let stored = source.map(|source| parents.fold(source, |inner, name| json!({name: inner})));
    object.metadata_mut().self_link = stored.map(|stored| stored.to_string());
}

/// The whole pod spec of a workload's template; `None` if that has no unknown field.
pub(crate) fn whole_pod_spec(workload: &impl Object, template: &PodTemplateSpec) -> Option<Value> {
    complete(&template.spec, &stored_part(workload, POD_SPEC)?)
}

/// The JSON of `known` with the unknown fields of `stored`, which it was decoded from; `None` if there are none.
pub(crate) fn complete(known: &impl Serialize, stored: &Value) -> Option<Value> {
    let known = to_value(known).ok()?;
    let mut whole = known.clone();
    restore("", &mut whole, &known, stored);
    (whole != known).then_some(whole)
}

/// Like `serde_json::to_value`, which would compile the serializer of every struct once more.
pub(crate) fn to_value(object: &impl Serialize) -> Result<Value, Error> {
    client::decode(&api::decode::to_vec(object))
}

fn stored_part(object: &impl Object, pointer: &str) -> Option<Value> {
    let mut stored: Value = client::decode(object.metadata().self_link.as_ref()?.as_bytes()).ok()?;
    stored.pointer_mut(pointer).map(Value::take)
}

/// Puts into `new` what `stored` has and `known` lacks. All three are values of the field `name`.
fn restore(name: &str, new: &mut Value, known: &Value, stored: &Value) {
    if known == stored {
        return;
    }

    match (new, known, stored) {
        (Value::Object(new), Value::Object(known), Value::Object(stored)) => {
            for (name, stored) in stored {
                match (known.get(name), new.get_mut(name)) {
                    (Some(known), Some(new)) => restore(name, new, known, stored),
                    (None, None) if !stored.is_null() => drop(new.insert(name.clone(), stored.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(new), Value::Array(known), Value::Array(stored)) => {
            // Items of one identity are paired in order, since they may differ in their unknown fields.
            let mut sources = HashMap::<_, VecDeque<_>>::new();
            for (known, stored) in known.iter().zip(stored) {
                sources.entry(identity(name, known)).or_default().push_back((known, stored));
            }
            for item in new {
                let source = sources.get_mut(&identity(name, item)).and_then(VecDeque::pop_front);
                if let Some((known, stored)) = source {
                    restore("", item, known, stored);
                }
            }
        }
        _ => {}
    }
}

/// What an item of a list keeps when a controller changes it. Any other change makes it a new item.
fn identity(list: &str, item: &Value) -> String {
    // A volume that gets a claim as its source must not keep an unknown source too.
    let key = ITEM_KEYS.iter().find_map(|key| item.get(key)).filter(|_| list != "volumes");
    key.unwrap_or(item).to_string()
}
