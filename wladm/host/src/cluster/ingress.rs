//! The objects of the built-in ingress: its IngressClass and, once it is used, its namespace and RBAC.

use std::collections::BTreeSet;

use anyhow::Result;
use client::{Client, DeleteRequest, ListOptions, Raw, Target, WriteOptions};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, Role, RoleBinding};
use serde_json::{Value, json};

use super::MANAGED_BY;
use super::generations::Feature;
use super::record::ClusterRecord;
use crate::config::{BuiltIn, ClusterConfig, Component};

const CLASS: &str = "windlass";
/// Holds the ingress's Services, EndpointSlices, Lease, ConfigMaps and copies of Secrets, so that it may write no others.
pub const NAMESPACE: &str = "windlass-ingress";
const MANIFEST: &str = include_str!("../../../../deploy/manifests/ingress.yaml");
const PROXY_MANIFEST: &str = include_str!("../../../../deploy/manifests/ingress-proxy.yaml");
const REPLICA_MANIFEST: &str = include_str!("../../../../deploy/manifests/ingress-replica.yaml");
const ACME_MANIFEST: &str = include_str!("../../../../deploy/manifests/acme.yaml");

/// Creates the class; one that exists is not changed. If the ingress is disabled, deletes class and namespace.
pub(super) async fn reconcile(client: &Client, config: &ClusterConfig) -> Result<()> {
    let (classes, all) = (Target::of::<IngressClass>(), ListOptions::default());
    if !config.has(BuiltIn::Ingress) {
        delete_if_managed(client, &Target::of::<ClusterRoleBinding>().named("windlass:ingress-proxy"))
            .await?;
        delete_if_managed(client, &classes.named(CLASS)).await?;
        return delete_if_managed(client, &Target::of::<Namespace>().named(NAMESPACE)).await;
    }
    let present = parse(&client.list(&classes, &all).await?.items)?;
    if present.iter().any(|class| class["metadata"]["name"] == CLASS) {
        return Ok(());
    }
    let ingresses = parse(&client.list(&Target::of::<Ingress>(), &all).await?.items)?;
    let is_default = may_be_default(&present, &ingresses);
    let class = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {
            "name": CLASS,
            "labels": { MANAGED_BY: "wladm" },
            "annotations": { "ingressclass.kubernetes.io/is-default-class": is_default.to_string() },
        },
        "spec": { "controller": defaults::key::INGRESS_CONTROLLER },
    });
    match client.create(&classes, class.to_string().into(), &WriteOptions::default()).await {
        Err(error) if error.is_already_exists() => Ok(()),
        created => Ok(created.map(drop)?),
    }
}

/// Gives the ACME controller its permissions while the cluster uses ACME.
pub(super) async fn reconcile_acme(client: &Client, config: &ClusterConfig) -> Result<()> {
    if config.acme.is_some() || config.extra_flag(Component::ControllerManager, "acme-directory").is_some() {
        return super::apply_manifest(client, ACME_MANIFEST).await;
    }
    delete_if_managed(client, &Target::of::<ClusterRoleBinding>().named("windlass:acme-controller")).await
}

/// The user of the proxy on a node. It has permissions only while that node is chosen.
pub fn proxy_user(node: &str) -> String {
    format!("windlass:ingress-proxy:{node}")
}

/// The pods that the ingress counts as for NetworkPolicies, as the JSON that windlass-proxy reads from its Namespace.
pub fn policy_peers(cluster: &ClusterRecord) -> Option<String> {
    let config = cluster.config.ingress.clone().unwrap_or_default();
    let is_on = config.wants_policy_identity().unwrap_or(cluster.defaults_to(Feature::IngressPolicyIdentity));
    let own = json!({"namespace": NAMESPACE, "labels": {"app.kubernetes.io/name": NAMESPACE}});
    let all = [own].into_iter().chain(config.network_policy_aliases.iter().map(|alias| json!(alias)));
    (is_on && cluster.config.has_pod_network()).then(|| Value::from_iter(all).to_string())
}

/// Applies the namespace, the controller's permissions, and those of the proxies on `nodes` and no others.
pub async fn grant(
    client: &Client,
    cluster: &ClusterRecord,
    nodes: &BTreeSet<String>,
    are_control_planes: bool,
) -> Result<()> {
    for mut object in api::yaml::documents(MANIFEST)? {
        if object["kind"] == "Namespace"
            && let Some(peers) = policy_peers(cluster)
        {
            object["metadata"]["annotations"][defaults::key::NETWORK_POLICY_PEERS] = peers.into();
        }
        super::apply(client, &object).await?;
    }
    let subject = |node: &String| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": proxy_user(node)});
    for mut object in api::yaml::documents(PROXY_MANIFEST)? {
        if let Some(subjects) = object.get_mut("subjects") {
            *subjects = nodes.iter().map(subject).collect();
        }
        super::apply(client, &object).await?;
    }
    for node in nodes {
        super::apply_manifest(client, &REPLICA_MANIFEST.replace("$NODE", node)).await?;
    }
    let selector = if are_control_planes { super::CONTROL_PLANE_LABEL } else { "" };
    let list = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": NAMESPACE, "name": "nodes"},
        "data": {"names": Vec::from_iter(nodes.iter().cloned()).join("\n"), "selector": selector},
    });
    super::apply(client, &list).await?;
    revoke_others(client, nodes).await
}

async fn revoke_others(client: &Client, nodes: &BTreeSet<String>) -> Result<()> {
    for kind in [Target::of::<RoleBinding>(), Target::of::<Role>()] {
        let all = kind.in_namespace(NAMESPACE);
        for object in parse(&client.list(&all, &ListOptions::default()).await?.items)? {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            if name.strip_prefix(&proxy_user("")).is_some_and(|node| !nodes.contains(node)) {
                delete_if_managed(client, &all.clone().named(name)).await?;
            }
        }
    }
    Ok(())
}

/// Whether the class may become the default. Not where another controller may be at work: many serve Ingresses without
/// a class.
fn may_be_default(classes: &[Value], ingresses: &[Value]) -> bool {
    classes.is_empty() && ingresses.iter().all(|ingress| ingress["spec"]["ingressClassName"] == CLASS)
}

async fn delete_if_managed(client: &Client, target: &Target) -> Result<()> {
    let present: Value = match client.get(target).await {
        Err(error) if error.is_not_found() => return Ok(()),
        found => serde_json::from_slice(&found?)?,
    };
    let metadata = &present["metadata"];
    if metadata["labels"][MANAGED_BY] != "wladm" || !metadata["deletionTimestamp"].is_null() {
        return Ok(());
    }
    let options = api::decode::from_value(&json!({ "preconditions": { "uid": metadata["uid"] } }))?;
    match client.delete(target, &DeleteRequest { options: Some(options) }).await {
        Err(error) if error.is_not_found() => Ok(()),
        deleted => Ok(deleted.map(drop)?),
    }
}

fn parse(items: &[Raw]) -> serde_json::Result<Vec<Value>> {
    items.iter().map(|item| serde_json::from_slice(item)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_default_only_where_no_other_controller_shows() {
        let ingress = |class: Option<&str>| json!({"spec": {"ingressClassName": class}});
        assert!(may_be_default(&[], &[]));
        assert!(may_be_default(&[], &[ingress(Some(CLASS))]));
        assert!(!may_be_default(&[json!({"metadata": {"name": "traefik"}})], &[]));
        assert!(!may_be_default(&[], &[ingress(Some(CLASS)), ingress(None)]));
        assert!(!may_be_default(&[], &[ingress(Some("traefik"))]));
    }
}
