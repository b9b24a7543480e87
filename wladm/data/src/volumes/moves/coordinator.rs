//! The order of a move: [`copy`], [`publish`] and [`clean_up`]. After any failure or crash, the last two run again from
//! the stored journal, and finish or undo the move. If a node keeps them from that, [`defer`] frees the other nodes.

use anyhow::{Context, Result, ensure};
use api::local_volume::MOVING_TO;
use client::Object;
use k8s_openapi::api::core::v1::Node;

use super::rsync::Pass;
use super::steps::Step;
use crate::volumes::journal::{Journal, Phase};
use crate::volumes::model::Volume;

/// The API and the agents. A call that fails may have taken effect, or may still do so.
pub(super) trait Cluster {
    /// Fails if the stored journal has changed.
    async fn save(&self, journal: &mut Journal) -> Result<()>;
    async fn forget(&self, journal: &Journal) -> Result<()>;
    /// Turns the stored journal into a deferred one. Fails if it has changed.
    async fn defer(&self, journal: &Journal) -> Result<()>;
    async fn node(&self, name: &str) -> Result<Option<Node>>;
    async fn volume(&self, name: &str) -> Result<Option<Volume>>;
    /// Sets or removes the annotation that makes new pods of the volume wait.
    async fn mark(&self, volume: &Volume, target: Option<&str>) -> Result<()>;
    /// Deletes `present` despite its finalizers, and then creates `new`.
    async fn replace_volume(&self, present: Option<&Volume>, new: &Volume) -> Result<()>;
    /// Sets the volume's phase to `Bound`. If its claim is gone, the binder then releases it again.
    async fn set_bound(&self, volume: &Volume) -> Result<()>;
    /// Evicts the volumes' pods from the source, and waits until they are gone.
    async fn stop_pods(&self, journal: &Journal) -> Result<()>;
    async fn step(&self, journal: &Journal, node: &str, volume: &Volume, step: Step) -> Result<()>;
    async fn transfer(&self, journal: &Journal, volume: &Volume, pass: Pass) -> Result<()>;
}

/// Starts a move, and takes it up to its commit.
pub(super) async fn copy(cluster: &impl Cluster, mut journal: Journal) -> Result<()> {
    cluster.save(&mut journal).await?;
    for volume in &journal.volumes {
        cluster.step(&journal, &journal.source, volume, Step::Prepare).await?;
        cluster.step(&journal, &journal.target, volume, Step::Prepare).await?;
        cluster.transfer(&journal, volume, Pass::First).await?;
    }
    // Another control plane may have aborted the move meanwhile.
    cluster.save(&mut journal).await?;
    for volume in &journal.volumes {
        cluster.mark(volume, Some(&journal.target)).await?;
    }
    cluster.stop_pods(&journal).await?;
    for volume in &journal.volumes {
        cluster.step(&journal, &journal.source, volume, Step::Fence).await?;
        cluster.transfer(&journal, volume, Pass::Final).await?;
    }
    journal.volumes = originals(cluster, &journal).await?.context("a volume was deleted during the move")?;
    journal.phase = Phase::Committed;
    cluster.save(&mut journal).await
}

/// Gives pods the target's copies if the move is committed, and otherwise the source's.
pub(super) async fn publish(cluster: &impl Cluster, journal: &mut Journal) -> Result<()> {
    let outcome = match journal.phase {
        Phase::Copying => Phase::Aborted,
        Phase::Committed => switch(cluster, journal).await?,
        decided @ (Phase::Aborted | Phase::Switched) => decided,
    };
    if journal.phase != outcome {
        if journal.phase == Phase::Committed {
            inherit_bindings(cluster, journal).await?;
        }
        journal.phase = outcome;
        cluster.save(journal).await?;
    }
    let node = if outcome == Phase::Aborted { &journal.source } else { &journal.target };
    let has_node = cluster.node(node).await?.is_some();
    let mut installed = Ok(());
    for volume in &journal.volumes {
        let present = cluster.volume(volume.name()).await?.filter(|present| present.node() == Some(node));
        if has_node && installed.is_ok() {
            let step = Step::Install { must_exist: present.is_some() };
            installed = cluster.step(journal, node, volume, step).await;
        }
        // Also after a failure: the pods of a volume that was never fenced need no agent. A deferred move has removed
        // its marks, so any mark is another's.
        if let Some(present) = present.filter(|_| !journal.is_deferred) {
            cluster.mark(&present, None).await?;
        }
    }

    journal.is_installed = installed.is_ok();
    installed
}

/// Leaves the rest of a move to the agents, after [`publish`] or [`clean_up`] has failed. Fails while it has no outcome.
pub(super) async fn defer(cluster: &impl Cluster, journal: &mut Journal) -> Result<()> {
    ensure!(matches!(journal.phase, Phase::Aborted | Phase::Switched), "the move has no outcome yet");
    // The failure may have been that of storing the outcome.
    cluster.save(journal).await?;

    for volume in &journal.volumes {
        if let Some(present) = cluster.volume(volume.name()).await? {
            cluster.mark(&present, None).await?;
        }
    }
    cluster.defer(journal).await
}

/// Deletes the copies that [`publish`] did not choose, and ends the move. If the chosen node has left the cluster they
/// stay, and the result says so.
pub(super) async fn clean_up(cluster: &impl Cluster, journal: &Journal) -> Result<Option<String>> {
    let Journal { source, target, .. } = journal;
    let (chosen, other) = match journal.phase {
        Phase::Aborted => (source, target),
        Phase::Switched => (target, source),
        Phase::Copying | Phase::Committed => unreachable!("a move is published before it is cleaned up"),
    };
    let is_lost = cluster.node(chosen).await?.is_none();
    if !is_lost && cluster.node(other).await?.is_some() {
        for volume in &journal.volumes {
            cluster.step(journal, other, volume, Step::Discard).await?;
        }
    }
    cluster.forget(journal).await?;
    Ok(is_lost.then(|| {
        format!(
            "{chosen} was removed with its volumes. {other} keeps a copy, which may be old or incomplete, in {}",
            journal.work_directories().display()
        )
    }))
}

/// Points the PersistentVolumes at the target, or back at the source if the target fails or was removed. Both are safe
/// until the result is stored, because neither node has installed its copy.
async fn switch(cluster: &impl Cluster, journal: &mut Journal) -> Result<Phase> {
    // The source's copy is given up already, whatever has become of the target.
    if journal.is_repair {
        let target = node_or_name(cluster, &journal.target).await?;
        return replace_volumes(cluster, journal, &target).await.map(|()| Phase::Switched);
    }

    if let Some(target) = cluster.node(&journal.target).await? {
        let mut confirmed = confirm(cluster, journal, target.name()).await;
        if confirmed.is_ok() {
            replace_volumes(cluster, journal, &target).await?;
            // The target may have been lost meanwhile.
            confirmed = confirm(cluster, journal, target.name()).await;
        }
        let Err(error) = confirmed else { return Ok(Phase::Switched) };

        // The way back gives up the target's copy, which may be the only one.
        confirm(cluster, journal, &journal.source).await.or(Err(error))?;
    }

    let source = node_or_name(cluster, &journal.source).await?;
    replace_volumes(cluster, journal, &source).await?;
    Ok(Phase::Aborted)
}

/// The Node, or an empty one of that name if it was removed.
async fn node_or_name(cluster: &impl Cluster, name: &str) -> Result<Node> {
    let mut node = cluster.node(name).await?.unwrap_or_default();
    node.metadata.name = Some(name.to_owned());
    Ok(node)
}

async fn confirm(cluster: &impl Cluster, journal: &Journal, node: &str) -> Result<()> {
    for volume in &journal.volumes {
        cluster.step(journal, node, volume, Step::Confirm).await?;
    }
    Ok(())
}

/// Recreates the PersistentVolumes on `node`, since their path and node affinity are immutable. They stay marked.
async fn replace_volumes(cluster: &impl Cluster, journal: &mut Journal, node: &Node) -> Result<()> {
    for index in 0..journal.volumes.len() {
        let present = cluster.volume(journal.volumes[index].name()).await?;
        if let Some(present) = &present {
            match present.node().unwrap_or_default() {
                name if name == node.name() && !present.is_terminating() => continue,
                name if name == journal.source => refresh(&mut journal.volumes[index], present),
                name => ensure!(
                    name == journal.target,
                    "the PersistentVolume {} was replaced meanwhile",
                    present.name()
                ),
            }
            journal.volumes[index].spec.reclaim_policy.clone_from(&present.spec.reclaim_policy);
            // This fails if the outcome has been stored since, and keeps a late request from storing it.
            cluster.save(journal).await?;
        }
        let old = &journal.volumes[index];
        let mut new = old.relocated(node, &journal.path(node.name(), old));
        if !journal.is_repair && node.name() == journal.target && old.node() != Some(node.name()) {
            new = new.with_history(&old.history().moved(&journal.source, &journal.target));
        }
        new.metadata.annotations.insert(MOVING_TO, node.name());
        cluster.replace_volume(present.as_ref(), &new).await?;
    }
    Ok(())
}

/// Updates the journal's copy of a PersistentVolume. The status stays, since `present` may be new and have none yet.
fn refresh(recorded: &mut Volume, present: &Volume) {
    let status = recorded.status.take();
    *recorded = present.clone();
    recorded.status = status;
}

/// Makes the new PersistentVolumes count as bound if the old ones did. Otherwise no kubelet would erase the data of a
/// claim that was deleted before the binder saw its new volume.
async fn inherit_bindings(cluster: &impl Cluster, journal: &Journal) -> Result<()> {
    for old in journal.volumes.iter().filter(|old| old.was_bound()) {
        if let Some(new) = cluster.volume(old.name()).await?
            && !new.was_bound()
            && new.claim_uid() == old.claim_uid()
        {
            cluster.set_bound(&new).await?;
        }
    }
    Ok(())
}

/// The current state of the source's PersistentVolumes; `None` if one is being deleted, gone or replaced.
async fn originals(cluster: &impl Cluster, journal: &Journal) -> Result<Option<Vec<Volume>>> {
    let mut found = Vec::new();
    for old in &journal.volumes {
        let present = cluster.volume(old.name()).await?;
        found.push(
            present
                .filter(|one| one.uid() == old.uid() && !one.is_terminating() && !one.is_being_reclaimed()),
        );
    }
    Ok(found.into_iter().collect())
}
