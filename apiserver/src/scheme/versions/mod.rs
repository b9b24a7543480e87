//! Kinds served in several versions: which one the store holds, and the way between them.

mod autoscaling;
mod conversion;
mod events;

pub(crate) use conversion::Conversion;

use std::sync::Arc;

use api::Resource;
use serde_json::Value;

use super::Scheme;
use crate::error::Error;
use crate::storage::{Object, is_custom};

/// The built-in resource in the version that the store holds.
pub(crate) fn stored(resource: &Arc<Resource>) -> Arc<Resource> {
    let (group, version) = match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => ("autoscaling", "v2"),
        ("events.k8s.io", _) => ("", "v1"),
        _ => return resource.clone(),
    };
    api::resource::find(group, version, &resource.plural).expect("the stored version is built in").clone()
}

/// An object of a served version in the form of the stored one, unless it has that form.
pub(crate) fn to_stored(resource: &Resource, stored: &Resource, mut object: Value) -> Value {
    if object["apiVersion"] == stored.api_version() {
        return object;
    }
    match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => autoscaling::to_v2(&mut object),
        ("events.k8s.io", _) => events::to_core(&mut object),
        _ if resource.version != stored.version => relabel(stored, &mut object),
        _ => {}
    }
    object
}

/// A stored object in the form of a served version.
pub(crate) fn to_served(resource: &Resource, mut object: Value) -> Value {
    if object["apiVersion"] == resource.api_version() {
        return object;
    }
    match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => autoscaling::to_v1(&mut object),
        ("events.k8s.io", _) => events::to_new(&mut object),
        _ if object["apiVersion"] != resource.api_version() => relabel(resource, &mut object),
        _ => {}
    }
    object
}

/// Versions of a custom kind differ in their schema alone: what the other does not know is dropped.
fn relabel(to: &Resource, object: &mut Value) {
    object["apiVersion"] = to.api_version().into();
    if let Err(why) = api::decode::prune(object, &to.schema) {
        tracing::warn!(%why, kind = to.kind, "an object does not fit the schema of another version of its kind");
    }
}

/// An object from before its CRD got the present schema: loses what that does not know, and gets defaults.
fn refit(resource: &Resource, object: Arc<Object>) -> Result<Arc<Object>, Error> {
    let old = object.value();
    let mut new = old.clone();
    api::decode::prune(&mut new, &resource.schema).map_err(Error::internal)?;
    api::defaults::apply(resource, &mut new);
    if new == old { Ok(object) } else { Object::from_value(&new, object.revision).map(Arc::new) }
}

/// As upstream, nobody owns anything any more if the version that some owner used cannot express the object.
pub(crate) fn disown_misfits(scheme: &Scheme, resource: &Resource, object: &mut Value) {
    if resource.schema.source.is_none() {
        return;
    }
    let owners = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let mut versions: Vec<_> =
        owners.filter_map(|owner| owner["apiVersion"].as_str()?.rsplit('/').next()).collect();
    versions.retain(|version| *version != resource.version);
    let misfits = |version: &str| {
        let other = scheme.find(&resource.group, version, &resource.plural);
        other.is_some_and(|other| !api::apply::fits(&other.schema, object))
    };
    if versions.into_iter().any(misfits)
        && let Some(metadata) = object["metadata"].as_object_mut()
    {
        metadata.remove("managedFields");
    }
}

/// An object of a served version as the store holds it. May ask a webhook.
pub(crate) async fn store(scheme: &Scheme, resource: &Arc<Resource>, object: Value) -> Result<Value, Error> {
    let stored = scheme.stored(resource);
    let is_converted = object["apiVersion"] != stored.api_version();
    let mut object = match scheme.conversion(resource) {
        Some(conversion) if is_converted => one(convert(scheme, &conversion, &stored, vec![object]).await?)?,
        _ => to_stored(resource, &stored, object),
    };
    if is_converted && is_custom(resource) {
        // The versions' defaults may differ.
        api::defaults::apply(&stored, &mut object);
    }
    Ok(object)
}

/// A stored object in the form of a served version. May ask a webhook.
pub(crate) async fn read(scheme: &Scheme, resource: &Resource, object: Value) -> Result<Value, Error> {
    match scheme.conversion(resource) {
        Some(conversion) if object["apiVersion"] != resource.api_version() => {
            one(convert(scheme, &conversion, resource, vec![object]).await?)
        }
        _ => Ok(to_served(resource, object)),
    }
}

fn one(objects: Vec<Value>) -> Result<Value, Error> {
    objects.into_iter().next().ok_or_else(|| Error::Opaque("there is no converted object".to_owned()))
}

async fn convert(
    scheme: &Scheme,
    conversion: &Conversion,
    to: &Resource,
    objects: Vec<Value>,
) -> Result<Vec<Value>, Error> {
    let mut objects = conversion.convert(&scheme.egress, to, objects).await?;
    objects.iter_mut().for_each(|object| relabel(to, object));
    Ok(objects)
}

/// The same for an object with its text: the very object if the versions agree.
pub(crate) async fn serve(
    scheme: &Scheme,
    resource: &Resource,
    object: Arc<Object>,
) -> Result<Arc<Object>, Error> {
    if object.has_version(&resource.group, &resource.version) {
        return if object.revision < resource.schema.revision { refit(resource, object) } else { Ok(object) };
    }
    let value = read(scheme, resource, object.value()).await?;
    Object::from_value(&value, object.revision).map(Arc::new)
}

/// The same for many, with one call if a webhook is to be asked.
pub(crate) async fn serve_all(
    scheme: &Scheme,
    resource: &Resource,
    mut objects: Vec<Arc<Object>>,
) -> Result<Vec<Arc<Object>>, Error> {
    if let Some(conversion) = scheme.conversion(resource) {
        let others: Vec<_> = (0..objects.len())
            .filter(|at| !objects[*at].has_version(&resource.group, &resource.version))
            .collect();
        let values = others.iter().map(|at| objects[*at].value()).collect();
        let converted = convert(scheme, &conversion, resource, values).await?;
        for (at, value) in others.into_iter().zip(converted) {
            objects[at] = Object::from_value(&value, objects[at].revision).map(Arc::new)?;
        }
    }
    for object in &mut objects {
        if !object.has_version(&resource.group, &resource.version)
            || object.revision < resource.schema.revision
        {
            *object = serve(scheme, resource, object.clone()).await?;
        }
    }
    Ok(objects)
}
