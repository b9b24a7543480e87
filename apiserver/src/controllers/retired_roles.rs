//! Removes the default RBAC grants that Windlass 0.1.0 created and Kubernetes does not have.

use std::time::Duration;

use api::json::JsonExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Preconditions;
use process::Drain;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::roles::AUTO_UPDATE;
use super::{Loopback, builtin};
use crate::error::Error;
use crate::request::{Request, Verb};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const GROUP: &str = "rbac.authorization.k8s.io";
const VIEWER: &str = "system:openshift:public-info-viewer";
const PUBLISHER: &str = "system:controller:service-ca-cert-publisher";
const SLICE_WRITERS: [&str; 3] = [
    "system:controller:endpointslice-controller",
    "system:controller:endpointslicemirroring-controller",
    "windlass:controllers",
];

/// A resource, and the list in which its objects hold their grants.
type Grants = (&'static str, &'static str);
const RULES: Grants = ("clusterroles", "rules");
const SUBJECTS: Grants = ("clusterrolebindings", "subjects");

/// Tries once before the server is ready, then in the background: an admission webhook that is down must not
/// keep an upgraded server from serving.
pub(super) async fn start(client: &Loopback, drain: &Drain) {
    let (mut outcome, own) = (remove(client).await, client.clone());
    drain.spawn_until_drain("retired roles", async move {
        while let Err(error) = outcome {
            warn!(%error, "cannot remove the retired default RBAC grants; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
            outcome = remove(&own).await;
        }
    });
}

/// Takes the retired subjects and rules away. Those that an administrator added stay.
async fn remove(client: &Loopback) -> Result<(), Error> {
    client.caches.fresh_group(GROUP).await?;
    let group = |name: &str| json!({"kind": "Group", "apiGroup": GROUP, "name": name});
    if withdraw(client, SUBJECTS, VIEWER, &[group("system:authenticated"), group("system:unauthenticated")])
        .await?
    {
        let rule = json!({"verbs": ["get"], "nonResourceURLs": ["/.well-known", "/.well-known/*"]});
        withdraw(client, RULES, VIEWER, &[rule]).await?;
    }
    let account =
        json!({"kind": "ServiceAccount", "namespace": "kube-system", "name": "service-ca-cert-publisher"});
    if withdraw(client, SUBJECTS, PUBLISHER, &[account]).await? {
        let rules = [
            rule(&["create", "update"], &[""], "configmaps"),
            rule(&["create", "patch", "update"], &["", "events.k8s.io"], "events"),
        ];
        withdraw(client, RULES, PUBLISHER, &rules).await?;
    }
    for role in SLICE_WRITERS {
        withdraw(
            client,
            RULES,
            role,
            &[rule(&["create"], &["discovery.k8s.io"], "endpointslices/restricted")],
        )
        .await?;
    }
    Ok(())
}

fn rule(verbs: &[&str], groups: &[&str], resource: &str) -> Value {
    json!({"verbs": verbs, "apiGroups": groups, "resources": [resource]})
}

/// Removes `retired` from an object, and deletes the object if that empties it. Returns whether it is gone.
async fn withdraw(
    client: &Loopback,
    (plural, list): Grants,
    name: &str,
    retired: &[Value],
) -> Result<bool, Error> {
    let resource = builtin(GROUP, "v1", plural);
    let Some(stored) = client.caches.cache(resource).await?.get("", name) else { return Ok(true) };
    let mut object = stored.value();
    let (found, kept): (Vec<_>, Vec<_>) =
        object[list].items().iter().cloned().partition(|grant| retired.contains(grant));
    if found.is_empty() {
        return Ok(false);
    }
    if object["metadata"]["annotations"][AUTO_UPDATE] == "false" {
        warn!(plural, name, "keeping a retired default grant: {AUTO_UPDATE} is false");
        return Ok(false);
    }
    let is_empty = kept.is_empty();
    object[list] = kept.into();
    let mut request =
        Request::loopback(if is_empty { Verb::Delete } else { Verb::Update }, resource, "", name, &object);
    let text = |field: &str| object["metadata"][field].as_str().map(str::to_owned);
    request.options.delete.preconditions =
        Some(Preconditions { uid: text("uid"), resource_version: text("resourceVersion") });
    client.send(&request).await?;
    info!(plural, name, "removed a retired default grant");
    Ok(is_empty)
}
