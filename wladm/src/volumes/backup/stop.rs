//! Stops the pods of volumes for a backup, as a move from their node to the same node that is never committed. So it
//! excludes moves and other stops, and the agents of all releases let the pods resume if the backup dies.
//!
//! Meanwhile, [`Placeholders`] keep the pods' places on the node.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::local_volume::Hold;
use client::{Client, Key, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::PodStopper;
use super::resumption::ensure_would_resume;
use super::stranded::{self, Stranded};
use crate::cluster;
use crate::cluster::eviction;
use crate::cluster::eviction::budgets::Pace;
use crate::node::host::Host;
use crate::node::release;
use crate::progress::{Progress, Timeout};
use crate::volumes::journal::{Journal, Phase, Purpose};
use crate::volumes::model::{self, Volume};
use crate::volumes::moves::live::pods_to_stop;
use crate::volumes::moves::mover;
use crate::volumes::placement::Placeholders;
use crate::volumes::transfer::Transfers;
use crate::volumes::{locks, objects};

const LOCK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a budget may keep the stop from beginning.
const BUDGET_TIMEOUT: Timeout = Timeout { timeout: 30 };
/// No pod is evicted unless it has this long to stop: the default grace period.
const MIN_STOP_TIME: Duration = Duration::from_secs(30);
/// How long the backup waits for the pods, so that it does not stop an application's next replica too.
const READY_TIMEOUT: Duration = Duration::from_mins(3);
/// How often a hold is written again after the volume has changed under it.
const MAX_CONFLICTS: usize = 5;

/// The stop of one backup.
#[derive(Default)]
pub(crate) struct BackupStop {
    /// The journal as it was created, and the locks that show that its backup is alive.
    held: Option<(Journal, Vec<File>)>,
    /// The stopped pods that were ready.
    awaited: Vec<Pod>,
    stranded: Stranded,
}

impl PodStopper for BackupStop {
    fn stop(&mut self, transfers: &Transfers, volumes: &[Volume], limit: Duration) -> Result<()> {
        let stop =
            async { timeout(limit, self.evict(&transfers.host, &transfers.client, volumes, limit)).await };
        transfers.runtime.block_on(stop).unwrap_or_else(|_| {
            let awaited = if self.held.is_some() { "them" } else { "another backup" };
            Err(anyhow!("gave up waiting for {awaited} after {} s", limit.as_secs()))
        })
    }

    fn resume(&mut self, transfers: &Transfers, limit: Duration) -> Result<()> {
        let Some((own, _locks)) = self.held.take() else { return Ok(()) };
        let awaited = std::mem::take(&mut self.awaited);
        let client = &transfers.client;

        transfers.runtime.block_on(async {
            let released = release(client, &own).await;

            // The journal stays meanwhile, so that no other backup stops the pods again, or their next replica.
            let limit = if released.is_ok() { limit.min(READY_TIMEOUT) } else { Duration::ZERO };
            let replaced = self.stranded.wait(client, &own.volumes, &awaited, limit).await;
            let stored = released.context("its pods resume once an agent has ended the stop")?;

            // A command may have made way for itself meanwhile.
            if Journal::load(client).await?.is_some_and(|present| present.id == own.id)
                && let Some(stored) = &stored
            {
                stored.delete(client).await.context("cannot delete the record of the stop")?;
            }
            ensure!(stored.is_some(), "its pods were started early, for another command or after a timeout");
            replaced
        })
    }
}

impl BackupStop {
    /// The pods that this backup will have stopped, and not seen return.
    pub(crate) fn stranded(&self) -> Stranded {
        self.stranded.clone()
    }

    async fn evict(
        &mut self,
        host: &Host,
        client: &Client,
        volumes: &[Volume],
        limit: Duration,
    ) -> Result<()> {
        let node = volumes[0].node().context("it is not a local volume")?;
        let list = async || pods_to_stop(client, node, volumes).await;
        let started = Instant::now();
        let needs_move_lock = agent_lacks_stop_lock(host);
        let (mut journal, held) = loop {
            let moves = acquire(host, client).await?;
            let mut held = vec![locks::stop()?];
            let deadline = Timestamp::now() + limit + host.cluster.config.backup.node_timeout();
            let mut journal = Journal {
                volumes: volumes.to_vec(),
                backup_deadline: Some(deadline),
                has_stop_lock: true,
                ..Journal::empty(host, node)
            };

            // A request that fails or is cancelled may still create the journal, which the agents then end.
            match journal.save(client).await {
                Ok(()) => {
                    held.extend(needs_move_lock.then_some(moves));
                    break (journal, held);
                }
                Err(error) if Journal::load(client).await?.is_none() => return Err(error),
                Err(_) => {}
            }
        };
        self.held = Some((journal.clone(), held));

        ensure_would_resume(client, node, volumes, &list().await?).await?;
        eviction::check(client, list, Pace::Together, BUDGET_TIMEOUT).await?;

        ensure!(
            started.elapsed() + MIN_STOP_TIME <= limit,
            "too little is left of the namespace's time for stops"
        );

        // An agent may have ended the stop meanwhile.
        journal.save(client).await?;
        for volume in volumes {
            let is_held = change_hold(client, volume, Volume::held(Hold::Backup, node)).await?;
            ensure!(is_held, "the PersistentVolume of {} has changed", volume.label());
        }

        let pods = list().await?;
        Placeholders::create(client, &journal, &pods).await.context("cannot keep their place")?;
        self.awaited = pods.iter().filter(|pod| eviction::is_healthy(pod)).cloned().collect();
        stranded::announce(client, volumes, &self.awaited).await?;

        let list = async || {
            let mut present = list().await?;
            present.retain(|pod| !is_held_replacement(pod, &pods));
            Ok(present)
        };
        let text = format!("Stopping the pods of {}", volumes[0].label());
        eviction::stop(
            client,
            &text,
            list,
            eviction::GracePeriod::OfPod,
            Timeout { timeout: limit.as_secs() },
        )
        .await
    }
}

/// Whether the host still runs a release whose agent ends a stop unless the lock for moves is held.
fn agent_lacks_stop_lock(host: &Host) -> bool {
    let version = crate::command::run(&host.wladm.to_string_lossy(), &["--version"]);
    version.is_ok_and(|version| release::version(&version) < vec![0, 5])
}

/// Whether a pod has come to the node since the stop of `stopped` began, and waits there. Upstream's scheduler does not
/// know the hold, and a template may name the node. Evicting such a pod would only bring the next one.
fn is_held_replacement(pod: &Pod, stopped: &[Pod]) -> bool {
    matches!(eviction::phase(pod), "Pending" | "") && stopped.iter().all(|old| old.uid() != pod.uid())
}

/// Ends the stop of a backup that has died, has outlasted its deadline, or has lost its volumes' node.
pub(crate) async fn end_if_abandoned(host: &Host, client: &Client, journal: Journal) -> Result<()> {
    let is_late =
        matches!(journal.purpose(), Purpose::BackupStop { deadline } if deadline < Timestamp::now());
    let is_alive = match journal.coordinator == host.machine.name {
        true if journal.has_stop_lock => locks::has_stop()?,
        true => locks::moves().is_err(),
        false => mover::is_attended(host, client, &journal).await?,
    };
    let node = client.api::<Node>().get(&Key::new("", &journal.source)).await?;

    if !is_late && node.as_ref().is_some_and(cluster::is_ready) {
        // A pod that is still shutting down has no replacement yet to take its place. It gets the time that its
        // backup would have given it.
        let copy_ends = Timestamp::now() + host.cluster.config.backup.node_timeout();
        let has_time = journal.backup_deadline.is_some_and(|deadline| copy_ends < deadline);
        if is_alive || has_time && Placeholders::has_terminating_pod(client, &journal).await? {
            return Ok(());
        }
    }

    // A backup that has ended since the journal was read has deleted it, so `abort` then fails before it changes anything.
    let journal = abort(client, journal).await?;
    journal.delete(client).await?;
    info!(journal.coordinator, "let the pods of an interrupted backup resume");
    Ok(())
}

/// Fails if a restore holds the volume. Its pods must then stay as they are, and its data may be outdated.
pub(super) fn ensure_verified(volume: &Volume) -> Result<()> {
    ensure!(!volume.awaits_verification(), "{} {}", volume.label(), Hold::Restore);
    Ok(())
}

/// Frees the journal for a command. A backup's stop gets `wait` to end by itself, since its node may be slow without
/// end. After that its pods start, and the backup goes on.
pub(crate) async fn make_way(host: &Host, client: &Client, wait: Timeout) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(wait.timeout);
    let mut progress = Progress::new(wait);

    while let Some(journal) = Journal::load(client).await?.filter(Journal::is_backup_stop) {
        let ended = if Instant::now() < deadline {
            progress.show("Waiting for a volume backup");
            sleep(LOCK_INTERVAL).await;
            end_if_abandoned(host, client, journal.clone()).await
        } else {
            let names = model::names(&journal.volumes);
            progress
                .note(&format!("Starting the pods of {names} early, so their backup may be inconsistent."));
            async { abort(client, journal.clone()).await?.delete(client).await }.await
        };

        // The backup may have changed its journal meanwhile.
        let present = Journal::load(client).await?;
        if present.is_some_and(|present| present.resource_version == journal.resource_version) {
            ended?;
        }
    }
    Ok(())
}

/// Waits until no other backup has pods stopped. A move may take hours, and is not waited for.
async fn acquire(host: &Host, client: &Client) -> Result<File> {
    loop {
        match Journal::load(client).await? {
            Some(journal) if journal.is_backup_stop() => _ = end_if_abandoned(host, client, journal).await,
            Some(journal) => bail!("{} is moving a volume, or draining a node", journal.coordinator),
            None => {
                if let Ok(lock) = locks::moves() {
                    return Ok(lock);
                }
            }
        }
        sleep(LOCK_INTERVAL).await;
    }
}

/// Lets the pods of this backup's own stop start. Returns its journal, unless an agent has deleted that.
async fn release(client: &Client, own: &Journal) -> Result<Option<Journal>> {
    let others = match Journal::load(client).await? {
        Some(stored) if stored.id == own.id => return abort(client, stored).await.map(Some),
        stored => stored.map(|stored| stored.volumes).unwrap_or_default(),
    };

    // A mark may have arrived after an agent ended the stop.
    for volume in own.volumes.iter().filter(|volume| others.iter().all(|other| other.name() != volume.name()))
    {
        change_hold(client, volume, Volume::unheld()).await?;
    }
    Ok(None)
}

async fn abort(client: &Client, mut journal: Journal) -> Result<Journal> {
    let placeholders = Placeholders::await_replacements(client, &journal).await?;

    // This fails if the journal has changed, and so spares the marks and placeholders of a later move or stop.
    journal.phase = Phase::Aborted;
    journal.save(client).await?;

    // Without the hold, the scheduler would find a replacement's place taken by its placeholder, and might preempt.
    if let Err(error) = placeholders.hand_over(client).await {
        warn!("cannot give the stopped pods their places back: {error:#}");
    }
    for volume in &journal.volumes {
        change_hold(client, volume, Volume::unheld()).await?;
    }
    Ok(journal)
}

/// Applies a patch of the volume's hold. Returns false instead if the volume is gone, replaced, or held by a restore.
async fn change_hold(client: &Client, volume: &Volume, mut patch: Value) -> Result<bool> {
    let mut conflicts = 0..MAX_CONFLICTS;
    loop {
        let present = objects::volume(client, volume.name()).await?;
        let Some(present) = present.filter(|present| present.uid() == volume.uid()) else { return Ok(false) };
        if present.awaits_verification() {
            return Ok(false);
        }

        patch["metadata"]["resourceVersion"] = present.metadata.resource_version.clone().into();
        let Err(error) = present.patch(client, patch.clone()).await else { return Ok(true) };

        let has_changed = error
            .downcast_ref::<client::Error>()
            .is_some_and(|error| error.is_conflict() || error.is_not_found());
        ensure!(has_changed && conflicts.next().is_some(), error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_that_waits_on_the_node_is_not_evicted() {
        let pod = |uid: &str, phase: &str| -> Pod {
            let pod = serde_json::json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
            api::decode::from_value(&pod).unwrap()
        };
        let stopped = [pod("old", "Pending")];

        assert!(is_held_replacement(&pod("new", "Pending"), &stopped));
        assert!(!is_held_replacement(&pod("new", "Running"), &stopped), "its kubelet does not know the hold");
        assert!(!is_held_replacement(&stopped[0], &stopped));
    }

    #[test]
    fn only_the_hold_of_a_restore_forbids_a_stop() {
        for (hold, is_allowed) in [(Hold::Restore, false), (Hold::Backup, true), (Hold::Move, true)] {
            assert_eq!(
                ensure_verified(&Volume::from_json(Volume::held(hold, "w1")).unwrap()).is_ok(),
                is_allowed,
                "{hold:?}"
            );
        }
    }
}
