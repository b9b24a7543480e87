//! Activates the host's windlass-ingress once the cluster has an Ingress, the Gateway API or chosen nodes.

use anyhow::Result;
use client::{Client, ListOptions, RawKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use tracing::debug;
use wladm_host::cluster;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::node::host::Host;
use wladm_host::node::ingress::{self, CONTROLLER, PROXY};
use wladm_host::task::HostWatch;

const GATEWAY_CLASSES: &str = "metadata.name=gatewayclasses.gateway.networking.k8s.io";

/// Activates the ingress when it is needed. Returns when its settings change, or a watch ends.
pub(crate) async fn run(client: Client, mut current: HostWatch) -> Result<()> {
    let settings = |host: &Host| {
        (
            ingress::has_controller(host),
            ingress::has_proxy(host),
            ingress::proxy_nodes(&host.cluster),
            cluster::ingress::policy_peers(&host.cluster),
        )
    };
    let host = current.borrow().clone();
    let changed = async { current.wait_for(|new| settings(new) != settings(&host)).await.map(drop) };
    tokio::select! {
        ended = activate(&client, &host) => ended,
        changed = changed => Ok(changed?),
    }
}

async fn activate(client: &Client, host: &Host) -> Result<()> {
    if !ingress::has_controller(host) {
        write_kubeconfigs(host).await?;
        return std::future::pending().await;
    }
    let crds = Target::of::<CustomResourceDefinition>();
    // Workers cannot see whether there are routes, so their proxies start at once and need their permissions.
    let is_needed = ingress::chosen_nodes(&host.cluster).is_some()
        || CONTROLLER.is_active(host)
        || tokio::select! {
            found = wait_for_event(client, Target::of::<Ingress>(), "", RawKind::Added) => found?,
            found = wait_for_event(client, crds, GATEWAY_CLASSES, RawKind::Added) => found?,
        };
    if !is_needed {
        return Ok(());
    }
    // Not the host's copy: after a downtime, that may name nodes which are no longer chosen.
    let record = ClusterRecord::fetch(client).await?;
    cluster::ingress::grant(
        client,
        &record,
        &ingress::proxy_nodes(&record),
        ingress::chosen_nodes(&record).is_none(),
    )
    .await?;
    write_kubeconfigs(host).await?;
    debug!("activated the ingress");
    // The ingress's permissions are deleted with its namespace; the next run applies them again.
    let own = format!("metadata.name={}", cluster::ingress::NAMESPACE);
    wait_for_event(client, Target::of::<Namespace>(), &own, RawKind::Deleted).await.map(drop)
}

async fn write_kubeconfigs(host: &Host) -> Result<()> {
    let (all, host) =
        ([(CONTROLLER, ingress::has_controller(host)), (PROXY, ingress::has_proxy(host))], host.clone());
    // The balancer shares this thread, and must not wait for the disk.
    let write = move || {
        all.into_iter().try_for_each(|(identity, is_wanted)| match is_wanted {
            true => identity.activate(&host),
            false => identity.deactivate(&host),
        })
    };
    tokio::task::spawn_blocking(write).await?
}

/// True at the first event of that `kind` about an object that `fields` selects; false if the watch ends before.
async fn wait_for_event(client: &Client, target: Target, fields: &str, kind: RawKind) -> Result<bool> {
    let options = ListOptions { fields: fields.to_owned(), ..ListOptions::default() };
    // Without a resourceVersion a watch begins with the present state.
    let mut events = client.watch(&target, &options).await?;
    while let Some(event) = events.next().await.transpose()? {
        if event.kind == kind {
            return Ok(true);
        }
    }
    Ok(false)
}
