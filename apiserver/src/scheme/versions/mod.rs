//! Conversion between the served versions of a kind and its storage version.

mod autoscaling;
mod conversion;
mod events;

pub(crate) use conversion::Conversion;

use std::sync::Arc;

use api::json::JsonExt;
use api::{FieldError, Resource};
use serde_json::Value;

use super::Scheme;
use crate::error::Error;
use crate::offload;
use crate::storage::{Object, is_custom};

/// The approximate size of one batch for a conversion webhook, whose response is limited too.
const MAX_CONVERSION_BYTES: usize = 2 << 20;

/// The storage version of a built-in resource.
pub(crate) fn stored(resource: &Arc<Resource>) -> Arc<Resource> {
    let (group, version) = match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => ("autoscaling", "v2"),
        ("events.k8s.io", _) => ("", "v1"),
        _ => return resource.clone(),
    };
    api::resource::find(group, version, &resource.plural).expect("the stored version is built in").clone()
}

/// Converts an object to the storage version, without a webhook.
pub(crate) fn to_stored(resource: &Resource, stored: &Resource, mut object: Value) -> Value {
    if object["apiVersion"] == stored.api_version() {
        return object;
    }
    match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => autoscaling::to_v2(&mut object),
        ("events.k8s.io", _) => events::to_core(&mut object),
        _ if resource.version != stored.version => convert_by_schema(stored, &mut object),
        _ => {}
    }
    object
}

/// Validates the `v2` fields that an `autoscaling/v1` object carries in annotations, if those changed or `minReplicas` is 0.
pub(crate) fn check_annotations(
    resource: &Arc<Resource>,
    object: &Value,
    old: Option<&Value>,
) -> Vec<FieldError> {
    let is_kept =
        || object["metadata"]["annotations"] == old.unwrap_or(&Value::Null)["metadata"]["annotations"];
    if resource.group != "autoscaling"
        || resource.version != "v1"
        || (is_kept() && object["spec"]["minReplicas"] != 0)
    {
        return Vec::new();
    }
    let stored = stored(resource);
    let mut object = to_stored(resource, &stored, object.clone());
    api::defaults::apply(&stored, &mut object);
    let old = old.map(|old| to_stored(resource, &stored, old.clone()));
    api::validation::validate(&stored, "", &object, old.as_ref())
}

/// Converts a stored object to a served version, without a webhook.
pub(crate) fn to_served(resource: &Resource, mut object: Value) -> Value {
    if object["apiVersion"] == resource.api_version() {
        return object;
    }
    match (resource.group.as_str(), resource.version.as_str()) {
        ("autoscaling", "v1") => autoscaling::to_v1(&mut object),
        ("events.k8s.io", _) => events::to_new(&mut object),
        _ => convert_by_schema(resource, &mut object),
    }
    object
}

/// The conversion strategy `None`: sets apiVersion, and prunes by the target's schema.
fn convert_by_schema(to: &Resource, object: &mut Value) {
    object["apiVersion"] = to.api_version().into();
    if let Some(source) = &to.schema.source {
        api::defaults::drop_nulls(object, source);
    }
    if let Err(why) = api::decode::prune(object, &to.schema) {
        tracing::warn!(error = %why, kind = to.kind, "an object cannot be pruned by the schema of another version of its CRD");
    }
}

/// Prunes and defaults an object that was stored before its CRD's schema changed.
fn prune_and_default(resource: &Resource, object: Arc<Object>) -> Result<Arc<Object>, Error> {
    let old = object.value();
    let mut new = old.clone();
    if let Err(why) = api::decode::prune(&mut new, &resource.schema) {
        // An error would fail every list and watch of the kind.
        tracing::warn!(error = %why, kind = resource.kind, "an object does not match the current schema of its CRD");
        return Ok(object);
    }
    api::defaults::apply(resource, &mut new);
    if new == old { Ok(object) } else { Object::from_value(&new, object.revision).map(Arc::new) }
}

/// Like upstream, drops managedFields if the object does not fit the schema of some manager's version.
pub(crate) fn drop_incompatible_managed_fields(scheme: &Scheme, resource: &Resource, object: &mut Value) {
    // A conversion webhook makes the object fit each version.
    if resource.schema.source.is_none() || scheme.conversion(resource).is_some() {
        return;
    }
    let owners = object["metadata"]["managedFields"].items().iter();
    let mut versions: Vec<_> =
        owners.filter_map(|owner| owner["apiVersion"].as_str()?.rsplit('/').next()).collect();
    versions.retain(|version| *version != resource.version);
    versions.sort_unstable();
    versions.dedup();
    let is_incompatible = |version: &str| {
        let other = scheme.find(&resource.group, version, &resource.plural);
        other.is_some_and(|other| !api::apply::fits(&other.schema, object))
    };
    if versions.into_iter().any(is_incompatible)
        && let Some(metadata) = object["metadata"].as_object_mut()
    {
        metadata.remove("managedFields");
    }
}

/// Converts an object to the storage version. May call a conversion webhook.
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

/// Converts a stored object to a served version. May call a conversion webhook.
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
    // Boxed, or every open watch would reserve space for a webhook call.
    let mut objects = Box::pin(conversion.convert(&scheme.egress, to, objects)).await?;
    objects.iter_mut().for_each(|object| convert_by_schema(to, object));
    Ok(objects)
}

/// Converts a cached object to a served version. Returns the same object if nothing changes.
pub(crate) async fn serve(
    scheme: &Scheme,
    resource: &Resource,
    object: Arc<Object>,
) -> Result<Arc<Object>, Error> {
    let has_version = object.has_version(&resource.group, &resource.version);
    if has_version && object.revision >= resource.schema.revision {
        return Ok(object);
    }
    offload::charge(object.size()).await;
    if has_version {
        return prune_and_default(resource, object);
    }
    let value = read(scheme, resource, object.value()).await?;
    Object::from_value(&value, object.revision).map(Arc::new)
}

/// Converts cached objects to a served version, with one webhook call per [`MAX_CONVERSION_BYTES`].
pub(crate) async fn serve_all(
    scheme: &Scheme,
    resource: &Resource,
    mut objects: Vec<Arc<Object>>,
) -> Result<Vec<Arc<Object>>, Error> {
    if let Some(conversion) = scheme.conversion(resource) {
        let others: Vec<_> = (0..objects.len())
            .filter(|at| !objects[*at].has_version(&resource.group, &resource.version))
            .collect();
        let mut rest = &others[..];
        while !rest.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            while count < rest.len() && bytes < MAX_CONVERSION_BYTES {
                bytes += objects[rest[count]].size();
                count += 1;
            }
            let batch;
            (batch, rest) = rest.split_at(count);
            offload::charge(bytes).await;
            let values = batch.iter().map(|at| objects[*at].value()).collect();
            let converted = convert(scheme, &conversion, resource, values).await?;
            for (at, value) in batch.iter().zip(converted) {
                objects[*at] = Object::from_value(&value, objects[*at].revision).map(Arc::new)?;
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_of_an_old_autoscaler_are_validated_as_the_fields_that_they_become() {
        let resource = api::resource::find("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
        let scaler = |seconds: i32| {
            let behavior = format!(r#"{{"scaleUp": {{"stabilizationWindowSeconds": {seconds}}}}}"#);
            let annotations = serde_json::json!({"autoscaling.alpha.kubernetes.io/behavior": behavior});
            serde_json::json!({"apiVersion": "autoscaling/v1", "kind": resource.kind,
"metadata": {"name": "a", "namespace": "a", "annotations": annotations},
"spec": {"minReplicas": 1, "maxReplicas": 1, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}}})
        };
        let fields = |new: &Value, old| {
            check_annotations(resource, new, old).into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        let (good, bad) = (scaler(60), scaler(-1));
        assert_eq!(fields(&bad, None), ["spec.behavior.scaleUp.stabilizationWindowSeconds"]);
        assert_eq!((fields(&good, None), fields(&bad, Some(&bad))), (vec![], vec![]));
    }
}
