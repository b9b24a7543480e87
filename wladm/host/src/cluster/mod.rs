//! The cluster as wladm sees it through the API server and the store.

pub mod address_proof;
pub mod claims;
pub mod connect;
pub mod csr;
pub mod discovery;
pub mod eviction;
pub mod generations;
pub mod info;
pub mod ingress;
pub mod record;
pub mod reserved;
mod retired_bindings;
pub mod revocations;
pub mod served_release;
pub mod shared_keys;
mod storage_class;
pub mod token;
pub mod watch;
pub mod witness;

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, PatchKind, Target, WriteOptions};
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::config::{BuiltIn, ClusterConfig, Component};
use crate::machine::Machine;

/// The namespace of all that wladm stores.
pub const NAMESPACE: &str = "kube-system";
/// The permissions of readers of metrics, of windlass-proxy, of hosts that join or renew their certificates, and of the local provisioner.
const MANIFESTS: [&str; 4] = [
    include_str!("../../../../deploy/manifests/metrics.yaml"),
    include_str!("../../../../deploy/manifests/proxy.yaml"),
    include_str!("../../../../deploy/manifests/join.yaml"),
    include_str!("../../../../deploy/manifests/local-storage.yaml"),
];
const NODE_AUTOSCALER: &str = include_str!("../../../../deploy/manifests/node-autoscaler.yaml");
const ADMINS: &str = include_str!("../../../../deploy/manifests/hardened/admins.yaml");
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// Applies the objects that every Windlass cluster has. Idempotent.
pub async fn apply_builtins(client: &Client, config: &ClusterConfig) -> Result<()> {
    let autoscaler = config.extra_flag(Component::Scheduler, "cloud-provider").map(|_| NODE_AUTOSCALER);
    for manifest in MANIFESTS.into_iter().chain(autoscaler) {
        apply_manifest(client, manifest).await?;
    }
    bind_admins(client, config).await?;
    retired_bindings::delete_all(client).await?;
    storage_class::reconcile(client, config).await?;
    ingress::reconcile(client, config).await?;
    ingress::reconcile_acme(client, config).await?;
    reserve_dns_address(client, config).await
}

/// Gives the administrators of a hardened cluster their role.
pub async fn bind_admins(client: &Client, config: &ClusterConfig) -> Result<()> {
    if config.is_hardened() { apply_manifest(client, ADMINS).await } else { Ok(()) }
}

/// Whether wladm created the object.
fn is_managed(metadata: &ObjectMeta) -> bool {
    metadata.labels.as_ref().and_then(|all| all.get(MANAGED_BY)).is_some_and(|manager| manager == "wladm")
}

/// Creates the Service `kube-dns`, which reserves the address at which the proxy serves DNS and is where tools look it
/// up. One that somebody else created is left alone.
async fn reserve_dns_address(client: &Client, config: &ClusterConfig) -> Result<()> {
    let (services, key) = (client.api::<Service>(), Key::new(NAMESPACE, "kube-dns"));
    let is_wanted = config.has(BuiltIn::Dns) && config.has(BuiltIn::Proxy);
    if let Some(present) = services.get(&key).await? {
        if !is_wanted && is_managed(&present.metadata) {
            services.delete(&key, client::Object::uid(&present)).await?;
        }
        return Ok(());
    }
    if !is_wanted {
        return Ok(());
    }
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "namespace": NAMESPACE, "name": key.name,
            "labels": {
                "k8s-app": "kube-dns",
                MANAGED_BY: "wladm",
                // Another proxy, such as Cilium's, would reject packets to a Service without endpoints.
                "service.kubernetes.io/service-proxy-name": "windlass-dns",
            },
        },
        "spec": {
            "clusterIP": config.dns_address(),
            "ports": [{ "name": "dns", "port": 53, "protocol": "UDP" }, { "name": "dns-tcp", "port": 53 }],
        },
    });
    match services.create(&api::decode::from_value(&service)?).await {
        // 422: a cluster of the first release may have given the address away, or another host was faster.
        Err(error) if error.is_already_exists() || error.code() == Some(422) => {
            tracing::warn!(%error, "the Service kube-dns was not created");
            Ok(())
        }
        created => Ok(created.map(drop)?),
    }
}

async fn apply_manifest(client: &Client, manifest: &str) -> Result<()> {
    for object in api::yaml::documents(manifest)? {
        apply(client, &object).await?;
    }
    Ok(())
}

async fn apply(client: &Client, object: &Value) -> Result<()> {
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or(NAMESPACE);
    let collection = match object["kind"].as_str() {
        Some("Namespace") => Target::of::<Namespace>(),
        Some("ClusterRole") => Target::of::<ClusterRole>(),
        Some("ClusterRoleBinding") => Target::of::<ClusterRoleBinding>(),
        Some("ConfigMap") => Target::of::<k8s_openapi::api::core::v1::ConfigMap>().in_namespace(namespace),
        Some("Role") => Target::of::<Role>().in_namespace(namespace),
        Some("RoleBinding") => Target::of::<RoleBinding>().in_namespace(namespace),
        other => bail!("no manifest of ours has the kind {other:?}"),
    };
    let target = collection.named(object["metadata"]["name"].as_str().unwrap_or_default());
    let options = WriteOptions { field_manager: "wladm", force: true, ..WriteOptions::default() };
    client.patch(&target, PatchKind::Apply, object.to_string().into(), &options).await?;
    Ok(())
}

/// Fails unless the machine's node is Ready or, where that waits for the user's CNI plugin, registered. Labels a
/// control plane as such, which its kubelet may not.
pub async fn ensure_node_ready(client: &Client, machine: &Machine, config: &ClusterConfig) -> Result<()> {
    let (nodes, key) = (client.api::<Node>(), Key::new("", &machine.name));
    let node = nodes.get(&key).await?.with_context(|| format!("{} has not registered", machine.name))?;
    let is_labelled = node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(CONTROL_PLANE_LABEL));
    if machine.control_plane && !is_labelled {
        let patch = json!({ "metadata": { "labels": { CONTROL_PLANE_LABEL: "" } } });
        nodes.patch(&key, PatchKind::Merge, &patch).await?;
    }
    let message = ready_condition(&node).and_then(|ready| ready.message.as_deref()).unwrap_or_default();
    let has_network = config.has(BuiltIn::Proxy) && config.has(BuiltIn::PodNetwork);
    ensure!(is_ready(&node) || !has_network, "{} is not Ready: {message}", machine.name);
    Ok(())
}

/// Whether the node's Ready condition is true.
pub fn is_ready(node: &Node) -> bool {
    ready_condition(node).is_some_and(|ready| ready.status == "True")
}

/// The node's addresses and names, as its kubelet reports them.
pub fn addresses(node: &Node) -> impl Iterator<Item = &str> {
    let addresses = node.status.as_ref().and_then(|status| status.addresses.as_deref());
    addresses.unwrap_or_default().iter().map(|one| one.address.as_str())
}

fn ready_condition(node: &Node) -> Option<&k8s_openapi::api::core::v1::NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|one| one.type_ == "Ready")
}
