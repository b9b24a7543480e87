//! Reconciles the default RBAC roles and bindings at startup (upstream's `rbac/bootstrap-roles` hook).

use std::sync::Arc;

use api::Resource;
use api::json::{JsonExt, list};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Preconditions;
use serde_json::Value;

use super::{Loopback, builtin};
use crate::auth::policy;
use crate::error::Error;
use crate::registry::meta;
use crate::request::{Request, Verb};

pub(super) const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// Creates missing objects, and adds missing rules and subjects to those that allow it.
pub(super) async fn reconcile(client: &Loopback) -> Result<(), Error> {
    for wanted in policy::objects() {
        let plural = match wanted["kind"].as_str() {
            Some("ClusterRole") => "clusterroles",
            Some("Role") => "roles",
            Some("ClusterRoleBinding") => "clusterrolebindings",
            _ => "rolebindings",
        };
        let resource = builtin("rbac.authorization.k8s.io", "v1", plural);
        let text = |field: &str| wanted["metadata"][field].str();
        let known = client.caches.cache(resource).await?.get(text("namespace"), text("name"));
        let Some(known) = known else {
            client.ensure(resource, &wanted).await?;
            continue;
        };
        let mut object = known.value();
        if object["metadata"]["annotations"][AUTO_UPDATE] == "false" {
            continue;
        }
        // The default subjects must not get another role, and a roleRef cannot be changed.
        if object["roleRef"] != wanted["roleRef"] {
            recreate(client, resource, &object, &wanted).await?;
            continue;
        }
        if !merge(&mut object, &wanted) {
            continue;
        }
        match client
            .send(&Request::loopback(Verb::Update, resource, text("namespace"), text("name"), &object))
            .await
        {
            // Another server does the same at the same time.
            Ok(_) | Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Deletes and recreates a binding, tolerating another server that does the same.
async fn recreate(
    client: &Loopback,
    resource: &Arc<Resource>,
    old: &Value,
    wanted: &Value,
) -> Result<(), Error> {
    let (namespace, name) = (meta::text(old, "namespace"), meta::text(old, "name"));
    let mut delete = Request::loopback(Verb::Delete, resource, namespace, name, old);
    let uid = Some(meta::text(old, "uid").to_owned());
    delete.options.delete.preconditions = Some(Preconditions { uid, resource_version: None });
    for request in [delete, Request::loopback(Verb::Create, resource, namespace, "", wanted)] {
        match client.try_send(&request).await {
            Ok(()) | Err(Error::AlreadyExists { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Adds missing rules, subjects, labels and annotations. Returns whether the object changed.
fn merge(object: &mut Value, wanted: &Value) -> bool {
    let mut changed = false;
    // The aggregation controller writes the rules of an aggregated role.
    let fields: &[&str] = if wanted["aggregationRule"].is_null() { &["rules", "subjects"] } else { &[] };
    for field in fields {
        for item in wanted[field].items() {
            let known = object[field].as_array().is_some_and(|known| known.contains(item));
            if !known {
                list(object, field).push(item.clone());
                changed = true;
            }
        }
    }
    for labels in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][labels].members() {
            if object["metadata"][labels][key].is_null() {
                object["metadata"][labels][key] = value.clone();
                changed = true;
            }
        }
    }
    changed
}
