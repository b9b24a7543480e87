//! The `scale` subresource: converts between a workload and its `Scale`.

use std::sync::{Arc, LazyLock};

use api::apply::Converter;
use api::json::JsonExt;
use api::limits::MAX_DEPTH;
use api::schema::ScalePaths;
use api::selector::Labels;
use api::{Cause, FieldError, Resource, Schema, apply};
use bytes::Bytes;
use serde_json::{Value, json};

use super::body::Expected;
use crate::error::{Error, GroupResource};
use crate::registry::{meta, strategy};
use crate::request::{Request, Verb};
use crate::storage::is_custom;

/// The expected type of a `Scale` body.
pub(super) fn expected() -> Expected<'static> {
    static SCHEMA: LazyLock<Arc<Schema>> =
        LazyLock::new(|| api::schema::builtin("autoscaling", "v1", "Scale").expect("Scale is built in"));
    Expected { group: "autoscaling", version: "v1", kind: "Scale", schema: &SCHEMA }
}

/// The sentinel for a custom resource that has no replicas field.
const MISSING: i64 = i32::MIN as i64;

/// The `Scale` of a workload, with the field managers of its replicas.
pub(super) fn owned_view(
    resource: &Resource,
    paths: &ScalePaths,
    object: &Value,
    versions: &dyn Converter,
) -> Value {
    let mut scale = view(resource, paths, object);
    scale["metadata"]["managedFields"] = apply::scale_owners(object, &paths.spec, versions);
    scale
}

/// The scale of a workload as admission sees it.
pub(super) fn admitted(resource: &Resource, object: &Value) -> Value {
    let mut scale = view(resource, &resource.schema.scale_paths(), object);
    if scale["spec"]["replicas"] == MISSING {
        scale["spec"] = json!({});
    }
    scale
}

/// Copies the replicas of an admitted `Scale` to the workload. Other mutations are dropped.
pub(super) fn take_replicas(resource: &Resource, object: &mut Value, scale: &Value) {
    set(
        object,
        &resource.schema.scale_paths().spec,
        scale["spec"]["replicas"].as_i64().unwrap_or_default().into(),
    );
}

fn view(resource: &Resource, paths: &ScalePaths, object: &Value) -> Value {
    let mut metadata = json!({});
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if !object["metadata"][field].is_null() {
            metadata[field] = object["metadata"][field].clone();
        }
    }
    let replicas = |path: &str| object.pointer(path).and_then(Value::as_i64);
    let spec = match replicas(&paths.spec).unwrap_or(if is_custom(resource) { MISSING } else { 0 }) {
        0 => json!({}),
        replicas => json!({"replicas": replicas}),
    };
    let mut status = json!({"replicas": replicas(&paths.status).unwrap_or_default()});
    let selector = match is_custom(resource) {
        true => object.pointer(&paths.selector).map_or("", JsonExt::str).to_owned(),
        false => selector(resource, &object["spec"]["selector"]),
    };
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

/// The `Scale` response for a workload's JSON.
pub(super) fn view_json(resource: &Resource, paths: &ScalePaths, json: &Bytes) -> Result<Bytes, Error> {
    let object: Value = serde_json::from_slice(json).expect("objects are JSON");
    let scale = view(resource, paths, &object);
    if scale["spec"]["replicas"] == MISSING {
        return Err(Error::internal(format!(
            "the spec replicas field {:?} does not exist",
            dotted(&paths.spec)
        )));
    }
    Ok(serde_json::to_vec(&scale).expect("a tree has string keys only").into())
}

/// Converts a JSON pointer to the dotted path that CRDs use.
fn dotted(pointer: &str) -> String {
    pointer.replace('/', ".")
}

/// The workload with the replicas of a scale, and with its preconditions.
pub(super) fn put(
    request: &Request,
    paths: &ScalePaths,
    object: &Value,
    scale: &Value,
    versions: &dyn Converter,
) -> Result<Value, Error> {
    meta::match_name(request, scale)?;
    if paths.spec.split('/').count() > MAX_DEPTH {
        return Err(Error::BadRequest(format!(
            "the CRD's specReplicasPath is too deep: limit is {MAX_DEPTH} levels"
        )));
    }
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or_default();
    let is_custom = is_custom(&request.resource);
    if is_custom && replicas == MISSING {
        return Err(Error::BadRequest(format!(
            "the spec replicas field {:?} cannot be empty",
            dotted(&paths.spec)
        )));
    }
    let (uid, own) = (meta::text(scale, "uid"), meta::text(object, "uid"));
    let is_other = !uid.is_empty() && uid != own && !is_custom;
    if is_other && request.verb == Verb::Patch {
        let resource = format!("{}/scale", request.resource.plural);
        let on = GroupResource { group: request.resource.group.clone(), resource };
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {own}");
        return Err(Error::conflict(on, &request.name, why));
    }
    if replicas < 0 && !is_custom {
        let why = "must be greater than or equal to 0";
        let field_error = FieldError::new(Cause::Invalid, "spec.replicas", Some(&replicas.into()), why);
        return Err(Error::invalid_kind("autoscaling", "Scale", &request.name, vec![field_error]));
    }
    let mut object = object.clone();
    if is_other {
        // The workload is compared by uid when it is written.
        object["metadata"]["uid"] = uid.into();
    }
    set(&mut object, &paths.spec, replicas.into());
    let owners =
        apply::workload_owners(&object, scale, &request.resource.api_version(), &paths.spec, versions);
    let (metadata, version) = (meta::of(&mut object), meta::text(scale, "resourceVersion"));
    if !version.is_empty() {
        metadata.insert("resourceVersion".to_owned(), version.into());
    } else if !is_custom {
        metadata.remove("resourceVersion");
    }
    metadata.insert("managedFields".to_owned(), owners);
    Ok(object)
}

/// Sets a field by JSON pointer, creating its parents.
fn set(object: &mut Value, pointer: &str, value: Value) {
    let mut at = object;
    for name in pointer.split('/').skip(1) {
        if !at.is_object() {
            *at = json!({});
        }
        at = &mut at[name];
    }
    *at = value;
}

fn selector(resource: &Resource, selector: &Value) -> String {
    if strategy(resource).has_map_selector {
        let pairs = selector.members();
        return pairs
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
            .collect::<Vec<_>>()
            .join(",");
    }
    let selector = serde_json::from_value(selector.clone())
        .ok()
        .and_then(|selector| Labels::from_object(&selector).ok());
    selector.map(|labels| labels.to_string()).unwrap_or_default()
}
