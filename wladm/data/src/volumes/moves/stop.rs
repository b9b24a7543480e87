//! Ends a backup's stop of pods, which holds the journal of moves until then.

use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use wladm_host::cluster;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use crate::volumes::journal::{Journal, Phase, Purpose};
use crate::volumes::model::{self, Volume};
use crate::volumes::moves::mover;
use crate::volumes::placement::Placeholders;
use crate::volumes::{locks, objects};

pub(crate) const LOCK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a hold is written again after the volume has changed under it.
const MAX_CONFLICTS: usize = 5;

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

pub(crate) async fn abort(client: &Client, mut journal: Journal) -> Result<Journal> {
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
pub(crate) async fn change_hold(client: &Client, volume: &Volume, mut patch: Value) -> Result<bool> {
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
