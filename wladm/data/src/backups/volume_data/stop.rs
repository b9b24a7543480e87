//! Stops the pods of volumes for a backup, as a move from their node to the same node that is never committed. So it
//! excludes moves and other stops, and the agents of all releases let the pods resume if the backup dies.
//!
//! Meanwhile, [`Placeholders`] keep the pods' places on the node.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::local_volume::Hold;
use client::{Client, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::{Instant, sleep, timeout};
use wladm_host::cluster::eviction;
use wladm_host::cluster::eviction::budgets::Pace;
use wladm_host::node::host::Host;
use wladm_host::node::release;
use wladm_host::progress::Timeout;

use super::PodStopper;
use super::resumption::ensure_would_resume;
use super::stranded::{self, Stranded};
use crate::volumes::journal::Journal;
use crate::volumes::locks;
use crate::volumes::model::Volume;
use crate::volumes::moves::live::pods_to_stop;
use crate::volumes::moves::stop::{LOCK_INTERVAL, abort, change_hold, end_if_abandoned};
use crate::volumes::placement::Placeholders;
use crate::volumes::transfer::Transfers;

/// How long a budget may keep the stop from beginning.
const BUDGET_TIMEOUT: Timeout = Timeout { timeout: 30 };
/// No pod is evicted unless it has this long to stop: the default grace period.
const MIN_STOP_TIME: Duration = Duration::from_secs(30);
/// How long the backup waits for the pods, so that it does not stop an application's next replica too.
const READY_TIMEOUT: Duration = Duration::from_mins(3);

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
    let version = wladm_host::command::run(&host.wladm.to_string_lossy(), &["--version"]);
    version.is_ok_and(|version| release::version(&version) < vec![0, 5])
}

/// Whether a pod has come to the node since the stop of `stopped` began, and waits there. Upstream's scheduler does not
/// know the hold, and a template may name the node. Evicting such a pod would only bring the next one.
fn is_held_replacement(pod: &Pod, stopped: &[Pod]) -> bool {
    matches!(eviction::phase(pod), "Pending" | "") && stopped.iter().all(|old| old.uid() != pod.uid())
}

/// Fails if a restore holds the volume. Its pods must then stay as they are, and its data may be outdated.
pub(super) fn ensure_verified(volume: &Volume) -> Result<()> {
    ensure!(!volume.awaits_verification(), "{} {}", volume.label(), Hold::Restore);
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
