//! The permissions that binaries of earlier releases need and this release's manifests no longer give. They are
//! granted by bindings of their own before the manifests change, so no host loses one that it still uses.

use anyhow::Result;
use client::{Client, Key, Object};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, RoleBinding};

use super::{NAMESPACE, apply_manifest};

const JOIN: &str = "windlass:previous-join";
const PROXY: &str = "windlass:proxy-pods";
const JOIN_MANIFEST: &str = include_str!("../../../deploy/manifests/previous-join.yaml");
const PROXY_MANIFEST: &str = include_str!("../../../deploy/manifests/proxy-pods.yaml");

/// Keeps what the cluster's roles give now, if an earlier release wrote them.
pub(super) async fn preserve(client: &Client) -> Result<()> {
    let gives = async |role: &str, resource: &str| {
        let role = client.api::<ClusterRole>().get(&Key::new("", role)).await?;
        let rules = role.and_then(|role| role.rules).unwrap_or_default();
        anyhow::Ok(rules.iter().flat_map(|rule| rule.resources.iter().flatten()).any(|one| one == resource))
    };
    if gives("windlass:join", "certificatesigningrequests/nodeclient").await? {
        grant_join(client).await?;
    }
    if gives("windlass:proxy", "pods").await? {
        grant_proxy(client).await?;
    }
    Ok(())
}

/// Lets hosts join while no agent approves their first certificate.
pub(crate) async fn grant_join(client: &Client) -> Result<()> {
    apply_manifest(client, JOIN_MANIFEST).await
}

/// Lets proxies list whole Pods.
pub(crate) async fn grant_proxy(client: &Client) -> Result<()> {
    apply_manifest(client, PROXY_MANIFEST).await
}

/// Ends the approval of any node name for any token, which [`grant_join`] allows. The agent approves instead.
pub(crate) async fn revoke_approval(client: &Client) -> Result<()> {
    delete::<ClusterRoleBinding>(client, Key::new("", JOIN)).await
}

/// Ends the tokens' access to the cluster record, without which the wladm of an earlier release cannot join.
pub(super) async fn revoke_record(client: &Client) -> Result<()> {
    delete::<RoleBinding>(client, Key::new(NAMESPACE, JOIN)).await
}

/// Whether the wladm of an earlier release can still join.
pub(crate) async fn may_join(client: &Client) -> Result<bool> {
    Ok(client.api::<RoleBinding>().get(&Key::new(NAMESPACE, JOIN)).await?.is_some())
}

/// Deletes the binding of [`grant_proxy`]. The role stays, for an administrator to bind before a rollback.
pub async fn revoke_proxy(client: &Client) -> Result<()> {
    delete::<ClusterRoleBinding>(client, Key::new("", PROXY)).await
}

/// Returns a note for the administrator while permissions for earlier releases are in force.
pub(crate) async fn reminder(client: &Client) -> Result<Option<String>> {
    let mut notes = Vec::new();
    if client.api::<ClusterRoleBinding>().get(&Key::new("", PROXY)).await?.is_some() {
        notes.push(format!(
            "Every node may list all Pods, as the proxies of earlier releases must. Once all hosts are upgraded and \
             none is to be rolled back, run: wlctl delete clusterrolebinding {PROXY}"
        ));
    }
    if may_join(client).await? {
        notes.push(format!(
            "A join token may read the registry passwords, as the wladm of earlier releases must. Once no host is to \
             join with such a release, run: wlctl -n {NAMESPACE} delete rolebinding {JOIN}"
        ));
    }
    Ok((!notes.is_empty()).then(|| notes.join("\n")))
}

async fn delete<K: Object>(client: &Client, key: Key) -> Result<()> {
    if let Some(present) = client.api::<K>().get(&key).await? {
        client.api::<K>().delete(&key, present.uid()).await?;
    }
    Ok(())
}
