//! Keeps the host's copy of the cluster record current, so that it finds the control planes after a reboot.

use anyhow::{Context, Result, ensure};
use client::{Client, ListOptions, RawKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Secret;
use tokio::sync::watch;
use tracing::info;
use wladm_host::cluster::record::{self, ClusterRecord};
use wladm_host::cluster::{self, NAMESPACE, shared_keys};
use wladm_host::node::host::Host;

/// Watches the record until the watch ends.
pub(crate) async fn run(client: Client, publish: watch::Sender<Host>) -> Result<()> {
    let host = publish.borrow().clone();
    if host.machine.control_plane && record::read_secret(&client, record::NAME).await?.is_empty() {
        // Somebody deleted it, or the cluster is a lab of the first release.
        info!("storing the cluster's record");
        cluster::apply_builtins(&client, &host.cluster.config).await?;
        shared_keys::publish(&client, &host.keys()?).await?;
        host.cluster.publish(&client).await?;
    }
    let options = ListOptions { fields: format!("metadata.name={}", record::NAME), ..ListOptions::default() };
    // Without a resourceVersion a watch begins with the present state.
    let mut events = client.watch(&Target::of::<Secret>().in_namespace(NAMESPACE), &options).await?;
    while let Some(event) = events.next().await.transpose()? {
        match event.kind {
            RawKind::Bookmark => continue,
            RawKind::Deleted => break,
            RawKind::Added | RawKind::Modified => {}
        }
        let secret: Secret = client::decode(&event.object)?;
        let cluster = ClusterRecord::from_data(&secret.data.unwrap_or_default())?;
        // A member's copy must keep naming its fellow members, whose word alone can fence it.
        ensure!(
            !host.machine.control_plane
                || cluster.store_members().any(|member| member.name == host.machine.name),
            "the cluster has removed this member, or was restored without it"
        );
        if publish.borrow().cluster != cluster {
            info!("the cluster's record has changed");
            publish.send_modify(|host| host.cluster = cluster);
        }
        publish.borrow().save_cluster()?;
        if host.machine.control_plane {
            ClusterRecord::share_with_tokens(&client).await?;
        }
    }
    Ok(())
}

/// Keeps `cluster-info` in step with the record, until the ConfigMap is deleted or its watch ends. It is a task of its
/// own, since admission may reject the ConfigMap.
pub(crate) async fn publish_info(client: Client, mut current: watch::Receiver<Host>) -> Result<()> {
    loop {
        let cluster = current.borrow_and_update().cluster.clone();
        cluster::info::publish(&client, &cluster).await.context("cannot publish cluster-info")?;
        tokio::select! {
            changed = current.changed() => changed?,
            ended = cluster::info::until_deleted(&client) => return ended,
        }
    }
}
