//! DRA admin access: claims may request it only in namespaces labelled for it.

use api::json::JsonExt;
use api::{Cause, FieldError, Resource, validation};
use serde_json::Value;

use super::Registry;
use crate::error::Error;
use crate::request::Request;

const LABEL: &str = "resource.kubernetes.io/admin-access";

/// The hook of ResourceClaims and ResourceClaimTemplates.
pub(super) async fn check(
    registry: &Registry,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Error> {
    let Some(path) = requested(&request.resource, new, old) else { return Ok(()) };
    let metadata = &new["metadata"];
    let namespace = registry.caches.live("", "namespaces", "", metadata["namespace"].str()).await?;
    if namespace.value()["metadata"]["labels"][LABEL] == "true" {
        return Ok(());
    }
    let why =
        format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
    let mut errors = vec![FieldError::new(Cause::Forbidden, path, None, &why)];
    // Reports validation errors in the same response.
    errors.extend(validation::validate(&request.resource, &request.subresource, new, old));
    Err(Error::invalid(&request.resource, metadata["name"].str(), errors))
}

/// The index of the first item whose `field` is true.
fn first(items: Option<&Value>, field: &str) -> Option<usize> {
    items?.as_array()?.iter().position(|item| item.pointer(field) == Some(&Value::Bool(true)))
}

/// The path of the field by which a write newly requests admin access.
fn requested(resource: &Resource, new: &Value, old: Option<&Value>) -> Option<String> {
    const RESULTS: &str = "/status/allocation/devices/results";
    let Some(old) = old else {
        let spec = if resource.kind == "ResourceClaimTemplate" { "/spec/spec" } else { "/spec" };
        let wanted = first(new.pointer(&format!("{spec}/devices/requests")), "/exactly/adminAccess");
        return wanted.map(|index| format!("spec.devices.requests[{index}].adminAccess"));
    };
    let had = first(old.pointer(RESULTS), "/adminAccess");
    let wanted = first(new.pointer(RESULTS), "/adminAccess").filter(|_| had.is_none());
    wanted.map(|index| format!("status.allocation.devices.results[{index}].adminAccess"))
}
