//! A control plane's care for the copies of volumes: it mirrors archives, prunes, checks the restic repository,
//! publishes what it holds, and exports the age of the copy from which each volume would be recovered.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key};
use jiff::Timestamp;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts};
use tokio::time::timeout;
use tracing::{info, warn};
use wladm_host::node::host::Host;

use crate::backups::catalog::Name;
use crate::backups::copies::{Check, Directory, Holdings, Retention, local, mirror, repository};
use crate::backups::restic;
use crate::blocking::detached;
use crate::volumes::model::Volume;
use crate::volumes::transfer::Transfers;

const API_TIMEOUT: Duration = Duration::from_secs(30);
/// The sender of an archive only reads a file, so it has no reason to pause.
const MIRROR_TIMEOUT: Duration = Duration::from_mins(1);

/// The claims of local volumes, each with the time of the copy that a recovery would take.
static NEWEST: Mutex<Vec<(Key, Option<Timestamp>)>> = Mutex::new(Vec::new());
static REGISTERED: LazyLock<()> = LazyLock::new(|| {
    let help = "The age of the backup from which the claim would be recovered if its host were lost. +Inf if there is none.";
    let options = Opts::new("windlass_volume_backup_age_seconds", help);
    let gauges =
        GaugeVec::new(options, &["namespace", "persistentvolumeclaim"]).expect("the names are valid");
    prometheus::register(Box::new(Ages(gauges))).expect("the name is used once");
});

#[derive(Default)]
pub(crate) struct Keeper {
    /// The archives without an index that this process has read.
    examined: BTreeSet<PathBuf>,
    /// Why the last round could not mirror an archive.
    failure: Option<String>,
    /// The last check of the restic repository. Until this process has made one, the published result stays.
    check: Option<Check>,
}

impl Keeper {
    /// Does what is due. With a schedule, `keep` is its number of archives; without, nothing is fetched or deleted.
    /// `spared` is the archive by which this host's schedule runs.
    pub(crate) async fn round(
        &mut self,
        host: &Host,
        client: &Client,
        keep: Option<usize>,
        spared: Option<Name>,
    ) {
        let round = async {
            self.add_indexes(host).await?;
            let own = host.clone();
            if let Err(error) = detached(move || restic::remove_abandoned(&own)).await {
                warn!("cannot remove what a killed backup has unpacked: {error:#}");
            }

            if let Some(keep) = keep {
                let intact = self.check_repository(host, client).await?;

                let (directory, retention) = read_copies(host, client, keep).await?;
                let mirrored = prune_and_mirror(host, client, directory, retention, spared).await;
                self.failure = mirrored.err().map(|error| format!("{error:#}")).inspect(|why| warn!("{why}"));

                if let Some((intact, check)) = intact.zip(self.check.as_mut()) {
                    let (directory, retention) = read_copies(host, client, keep).await?;
                    intact.forget_expired(client, directory, retention, check).await;
                }
            } else {
                self.failure = None;
            }
            self.publish(host, client).await
        };
        if let Err(error) = round.await {
            warn!("cannot update the copies of volume backups: {error:#}");
        }
    }

    /// Tells the other control planes what this host holds, and updates the metric.
    pub(crate) async fn publish(&self, host: &Host, client: &Client) -> Result<()> {
        let own = host.clone();
        let holdings =
            Holdings { failure: self.failure.clone(), ..detached(move || Holdings::scan(&own)).await? };

        let publish = async {
            let holdings = Holdings { check: self.last_check(host, client).await?, ..holdings };
            holdings.publish(client, &host.machine.name).await?;
            observe(host, client).await
        };
        timeout(API_TIMEOUT, publish).await?
    }

    /// The time of the newest archive whose snapshots this process has verified.
    pub(crate) fn verified(&self) -> Option<Timestamp> {
        self.check.as_ref()?.verified()
    }

    /// Checks the restic repository if that is due, and publishes the result.
    async fn check_repository(&mut self, host: &Host, client: &Client) -> Result<Option<repository::Intact>> {
        if host.cluster.config.backup.restic.is_none() {
            return Ok(None);
        }

        let last = timeout(API_TIMEOUT, self.last_check(host, client)).await??;
        let directory = timeout(API_TIMEOUT, Directory::read(host, client)).await??;
        let Some((check, intact)) = repository::check(host, client, directory, last).await? else {
            return Ok(None);
        };

        self.check = Some(check);
        self.publish(host, client).await?;
        Ok(intact)
    }

    async fn last_check(&self, host: &Host, client: &Client) -> Result<Option<Check>> {
        match (&host.cluster.config.backup.restic, &self.check) {
            (None, _) => Ok(None),
            (Some(_), Some(check)) => Ok(Some(check.clone())),
            (Some(_), None) => Holdings::last_check(client, &host.machine.name).await,
        }
    }

    async fn add_indexes(&mut self, host: &Host) -> Result<()> {
        let host = host.clone();
        let mut examined = self.examined.clone();
        self.examined = detached(move || local::add_indexes(&host, &mut examined).map(|()| examined)).await?;
        Ok(())
    }
}

/// The known copies, and what decides which of them stay.
pub(crate) async fn read_copies(host: &Host, client: &Client, keep: usize) -> Result<(Directory, Retention)> {
    let retention = timeout(API_TIMEOUT, Retention::read(client, keep)).await??;
    let directory = timeout(API_TIMEOUT, Directory::read(host, client)).await??;

    let retention = retention.with_checks(&directory);
    Ok((directory, retention))
}

/// Deletes what has expired, and fetches the archives that only one other control plane has.
async fn prune_and_mirror(
    host: &Host,
    client: &Client,
    directory: Directory,
    retention: Retention,
    spared: Option<Name>,
) -> Result<()> {
    let transfers = Transfers::new(host, client.clone(), MIRROR_TIMEOUT);
    let host = host.clone();
    detached(move || {
        mirror::discard_incoming(&host)?;
        local::prune(&host, &retention, spared.as_ref())?;

        for (name, stored) in directory.to_mirror(&host.machine.name, &retention) {
            let holder = stored.hosts.first().context("no control plane has the archive")?;
            mirror::store(&host, name, &stored.index, |file| mirror::fetch(&transfers, holder, name, file))?;
            info!(%name, holder, "mirrored a backup");
            local::prune(&host, &retention, spared.as_ref())?;
        }
        Ok(())
    })
    .await
}

async fn observe(host: &Host, client: &Client) -> Result<()> {
    let mut volumes = Volume::list(client).await?;
    volumes.retain(|volume| volume.node().is_some());
    let mut directory =
        if volumes.is_empty() { Directory::default() } else { Directory::read(host, client).await? };
    // `wladm status` reports a bucket that cannot be read.
    directory.complete(host, client, &volumes).await;

    let newest = |volume: &Volume| {
        Some((volume.claim()?, directory.best(volume).map(|located| located.archive.created)))
    };
    *NEWEST.lock().unwrap_or_else(PoisonError::into_inner) = volumes.iter().filter_map(newest).collect();
    LazyLock::force(&REGISTERED);
    Ok(())
}

/// Computes the ages at each scrape, so that they grow while a backup hangs.
struct Ages(GaugeVec);

impl Collector for Ages {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let newest = NEWEST.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Timestamp::now();

        self.0.reset();
        for (claim, created) in newest.iter() {
            let age =
                created.map_or(f64::INFINITY, |created| now.duration_since(created).as_secs().max(0) as f64);
            self.0.with_label_values(&[&claim.namespace, &claim.name]).set(age);
        }
        self.0.collect()
    }
}
