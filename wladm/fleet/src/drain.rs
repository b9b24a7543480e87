//! Empties a node of its pods and volumes, for `wladm node drain` and `wladm node remove`.

use anyhow::{Context, Result, bail};
use client::{Client, Object, PatchKind};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;
use wladm_data::volumes::inventory::{self, Inventory, is_transient, loses_claim};
use wladm_data::volumes::model::Volume;
use wladm_data::volumes::moves::mover::{Mover, check_evictions};
use wladm_host::cluster::eviction;
use wladm_host::cluster::eviction::budgets::Pace;
use wladm_host::node::host::Host;
use wladm_host::progress::Timeout;

/// Cordons a Ready node, moves its volumes if asked to, and evicts its pods.
pub(crate) async fn run(
    host: &Host,
    client: &Client,
    node: &Node,
    with_volumes: bool,
    grace: eviction::GracePeriod,
    timeout: Timeout,
) -> Result<()> {
    let name = node.name();
    let list = async || pods_to_move(client, name).await;
    inventory::ensure_replaceable(client, &list().await?).await?;

    // The cordon comes first, since an operator may respond to it by freeing a budget.
    set_cordon(client, node, true).await?;
    let mover = match prepare(host, client, name, with_volumes, timeout).await {
        Ok(mover) => mover.map(|mover| mover.with_grace(grace)),
        Err(error) => {
            let was_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
            set_cordon(client, node, was_cordoned)
                .await
                .with_context(|| format!("{error:#}\n{name} stays cordoned"))?;
            return Err(error.context(format!("cannot drain {name}, so no pod was stopped")));
        }
    };

    let evict = async || eviction::stop(client, &format!("Draining {name}"), list, grace, timeout).await;
    if let Some(mover) = mover {
        let drain = async {
            move_all(&mover, client, name, loses_claim).await?;
            evict().await?;
            // Those that are retained without their claims, or were provisioned just after the cordon.
            move_all(&mover, client, name, is_transient).await
        };
        drain.await.with_context(|| format!("{name} is cordoned, but not drained"))?;
    } else {
        evict().await?;
    }
    match inventory::move_awaiting(client, name).await? {
        Some(unfinished) => bail!("{unfinished}: wait for that, and run the command again"),
        None => Ok(()),
    }
}

/// Names the volumes whose data is on the node's disk, except those that are about to be deleted.
pub(crate) async fn volumes_left(client: &Client, node: &Node) -> Result<Option<String>> {
    let mut left = Vec::new();
    for volume in Volume::list(client).await? {
        if inventory::is_stored_on(&volume, node) && !is_transient(client, &volume).await? {
            left.push(volume.label());
        }
    }
    Ok((!left.is_empty()).then(|| left.join(", ")))
}

/// Checks that the whole drain can finish. Returns a mover if volumes are to move.
async fn prepare(
    host: &Host,
    client: &Client,
    node: &str,
    with_volumes: bool,
    timeout: Timeout,
) -> Result<Option<Mover>> {
    let list = async || pods_to_move(client, node).await;
    if !with_volumes {
        eviction::check(client, list, Pace::InTurn, timeout).await?;
        check_evictions(host, client, node, &list().await?, timeout).await?;
        return Ok(None);
    }

    // Ending an interrupted move may bring back pods that a budget needs.
    let mover = Mover::open(host, client, timeout).await?;
    eviction::check(client, list, Pace::InTurn, timeout).await?;

    let inventory = Inventory::read(client).await?;
    let mut volumes = Vec::new();
    for volume in inventory.volumes.iter().filter(|volume| volume.node() == Some(node)) {
        if !loses_claim(client, volume).await? {
            volumes.push(volume.clone());
        }
    }
    mover.check_drain(&inventory, node, &list().await?, &volumes).await?;
    Ok(Some(mover))
}

async fn set_cordon(client: &Client, node: &Node, is_cordoned: bool) -> Result<()> {
    let patch = json!({ "spec": { "unschedulable": is_cordoned.then_some(true) } });
    client.api::<Node>().patch(&node.key(), PatchKind::Merge, &patch).await?;
    Ok(())
}

async fn move_all(
    mover: &Mover,
    client: &Client,
    node: &str,
    skips: impl AsyncFn(&Client, &Volume) -> Result<bool>,
) -> Result<()> {
    'next: loop {
        let inventory = Inventory::read(client).await?;
        for volume in inventory.volumes.iter().filter(|volume| volume.node() == Some(node)) {
            if !skips(client, volume).await? {
                mover.run(&inventory, volume, None).await?;
                continue 'next;
            }
        }
        return Ok(());
    }
}

/// Lists the pods of a node, without DaemonSet and mirror pods.
async fn pods_to_move(client: &Client, node: &str) -> Result<Vec<Pod>> {
    let mut pods = eviction::pods_of(client, node).await?;
    pods.retain(|pod| pod.controller().is_none_or(|owner| !matches!(&*owner.kind, "DaemonSet" | "Node")));
    Ok(pods)
}
