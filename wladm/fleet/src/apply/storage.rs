//! On a host: changes its data directory or snapshotter, for which its pods must stop.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use client::{Client, ListOptions, Object};
use k8s_openapi::api::core::v1::{Node, Pod};
use wladm_host::cluster::eviction;
use wladm_host::cluster::eviction::budgets::{self, Pace};
use wladm_host::config::Component;
use wladm_host::node::data_move::{self, DataMove};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::runtime::{self, Containerd};
use wladm_host::node::settings::HostSettings;
use wladm_host::node::{self, preflight, services};
use wladm_host::progress::{Progress, Timeout};
use wladm_host::setup;

use crate::model::{observe, quorum};
use crate::reset;

/// On a control plane, since a worker may not read budgets: waits until they allow all pods of `node` to stop.
pub(super) async fn await_budgets(node: &str, timeout: Timeout) -> Result<()> {
    let client = Host::open_control_plane()?.connect().await?;
    let list = async || healthy_pods(&client, node).await;

    let nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
    if nodes.iter().all(|other| other.name() == node) {
        if budgets::obstacle(&client, &list().await?, Pace::Together).await?.is_some() {
            Progress::new(timeout).note(&format!(
                "Warning: {node} is the only node, so its pods stop despite their disruption budgets."
            ));
        }
        return Ok(());
    }

    // An earlier run may have given up waiting for the previous host's pods, or have been killed.
    let replicas =
        async || ensure_replicas_serve(node, &client.api::<Pod>().list("", &ListOptions::default()).await?);
    let allowed = async {
        budgets::wait(&client, list, Pace::Together, timeout).await?;
        Progress::new(timeout).until("Checking the replicas on other nodes", replicas).await
    };
    allowed.await.with_context(|| format!("the pods of {node} cannot stop unless you add --force"))
}

/// Fails if a workload has replicas on other nodes, and only those on `node` are healthy.
fn ensure_replicas_serve(node: &str, pods: &[Pod]) -> Result<()> {
    let mut stopping = BTreeSet::new();
    let mut serving = BTreeSet::new();
    let mut unready = BTreeMap::new();
    for pod in pods.iter().filter(|pod| !eviction::is_finished(pod) && !pod.is_terminating()) {
        // The pods of these kinds do not stand in for each other.
        let owner = pod.controller().filter(|owner| !matches!(owner.kind.as_str(), "DaemonSet" | "Job"));
        let assigned = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let Some((owner, assigned)) = owner.zip(assigned) else { continue };

        if eviction::is_healthy(pod) {
            let workloads = if assigned == node { &mut stopping } else { &mut serving };
            workloads.insert(&owner.uid);
        } else if assigned != node {
            unready.insert(&owner.uid, pod);
        }
    }

    let Some(pod) = stopping.difference(&serving).find_map(|owner| unready.get(owner)) else { return Ok(()) };
    bail!(
        "{node} has the last ready replica of a workload: see `{why}`",
        why = command!("wlctl -n {} why pod/{}", pod.namespace(), pod.name())
    )
}

/// Also completes an interrupted change. After a failure, the host runs as before.
pub(super) async fn change(wanted: &HostSettings, progress: &mut Progress) -> Result<()> {
    let _lock = node::lock()?;
    data_move::settle(&Host::open()?)?;
    let before = Host::open()?;
    // An interrupted change has no pods to wait for, and may have no API.
    let healthy = match DataMove::find(&before)? {
        None if !before.settings.witness => {
            healthy_pods(&before.connect().await?, &before.machine.name).await?
        }
        _ => Vec::new(),
    };

    let mut outcome = stop_and_copy(&before, wanted, progress).await;
    if DataMove::find(&before)?.is_none() {
        return outcome;
    }
    data_move::settle(&before)?;
    let mut host = Host::open()?;
    if outcome.is_ok() {
        host.settings.snapshotter.clone_from(&wanted.snapshotter);
        outcome = start_runtime(&host, progress).await;
    }
    if let Err(error) = &outcome {
        host.settings.snapshotter = before.settings.snapshotter;
        start_runtime(&host, progress).await.with_context(|| format!("{error:#}\nThe restart failed too"))?;
    }
    host.save_settings()?;
    setup::start_services(&host, progress).await?;
    DataMove::close(&host)?;
    setup::wait_for_node(&host, progress).await?;
    if host.machine.control_plane {
        setup::own_api_server(&host, progress).await?;
    }
    host.set_converged(true)?;
    outcome?;

    // Otherwise the next host would stop the other replicas, even of workloads without a budget.
    wait_for_pods(&host, &healthy, progress).await.context("the change is complete on this host")
}

async fn healthy_pods(client: &Client, node: &str) -> Result<Vec<Pod>> {
    let mut pods = eviction::pods_of(client, node).await?;
    pods.retain(eviction::is_healthy);
    Ok(pods)
}

/// Waits until each of the `stopped` pods is healthy again, has finished or is deleted.
async fn wait_for_pods(host: &Host, stopped: &[Pod], progress: &mut Progress) -> Result<()> {
    if stopped.is_empty() {
        return Ok(());
    }

    let client = host.connect().await?;
    let check = async || {
        let pods = eviction::pods_of(&client, &host.machine.name).await?;
        for pod in pods.iter().filter(|pod| stopped.iter().any(|old| old.uid() == pod.uid())) {
            ensure!(
                eviction::is_healthy(pod) || eviction::is_finished(pod) || pod.is_terminating(),
                "a pod is not ready: see `{why}`",
                why = command!("wlctl -n {} why pod/{}", pod.namespace(), pod.name())
            );
        }
        Ok(())
    };
    progress.until("Waiting for the pods", check).await
}

async fn stop_and_copy(host: &Host, wanted: &HostSettings, progress: &mut Progress) -> Result<()> {
    if !host.settings.differs_in_storage(wanted) {
        return Ok(());
    }
    progress.show("Checking the data directory");
    let moves = host.settings.data_dir != wanted.data_dir;
    let plan = moves.then(|| DataMove::plan(host, wanted.data_dir.clone(), &reset::mounts()?)).transpose()?;
    preflight::storage(&Host { settings: wanted.clone(), ..host.clone() }).report(progress)?;
    if host.machine.control_plane {
        // The plan may be hours old, after another host's copy.
        quorum::ensure_can_restart(&observe::control_planes(host).await, &host.machine.name)?;
    }
    DataMove::default().save(host)?;
    // An interrupted run has removed containerd only after the pods had stopped.
    let has_runtime = Containerd::on(host).is_none()
        || host.supervisor.observe()?.iter().any(|one| one.name == services::CONTAINERD);
    if has_runtime && !host.settings.witness {
        runtime::stop_pods(host, progress.timeout()).await?;
    }
    // Uninstalled, not only stopped: a reboot must not start them on half of the data.
    host.supervisor.retain(|name| name == Component::Proxy.name())?;
    let Some(plan) = plan else { return Ok(()) };
    reset::release_volumes(host)?;
    progress.show("Copying the data");
    plan.copy(host, &reset::mounts()?)
}

async fn start_runtime(host: &Host, progress: &mut Progress) -> Result<()> {
    setup::start_runtime(host, progress)?;
    runtime::wait_until_serving(host, progress).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_host_keeps_the_last_ready_replica_while_the_others_are_down() {
        for (kind, replicas, may_stop) in [
            ("ReplicaSet", &[(Some("a"), "True"), (Some("b"), "False")][..], false),
            ("ReplicaSet", &[(Some("a"), "True"), (Some("b"), "False"), (Some("c"), "True")], true),
            ("ReplicaSet", &[(Some("a"), "False"), (Some("b"), "False")], true),
            ("ReplicaSet", &[(Some("a"), "True"), (Some("a"), "False"), (None, "False")], true),
            ("DaemonSet", &[(Some("a"), "True"), (Some("b"), "False")], true),
        ] {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": "1", "controller": true});
            let pods = Vec::<Pod>::from_iter(replicas.iter().map(|(node, ready)| {
                let pod = json!({
                    "metadata": {"ownerReferences": [owner]},
                    "spec": {"nodeName": node, "containers": []},
                    "status": {"conditions": [{"type": "Ready", "status": ready}]},
                });
                api::decode::from_value(&pod).unwrap()
            }));
            assert_eq!(ensure_replicas_serve("a", &pods).is_ok(), may_stop, "{kind} {replicas:?}");
        }
    }
}
