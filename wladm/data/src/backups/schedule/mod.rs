//! Scheduled backups. The archives on disk and in the bucket are the schedule's only state, so a restart does not
//! shift it.

mod repeats;

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use process::{Backoff, Drain};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, error, info, warn};
use wladm_host::config::S3Config;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::task::{self, HostWatch};
use wladm_host::terminal::excerpt;

use super::copies::keeper::{Keeper, read_copies};
use super::schedule::repeats::Repeats;
use crate::backups::catalog::{self, INCOMPLETE, Name, SCHEDULED, VOLUMES};
use crate::backups::s3::Bucket;
use crate::backups::status::{Report, Series, annotation};
use crate::backups::volume_data::stop::BackupStop;
use crate::backups::volume_data::{self, stranded};
use crate::backups::{annotations, copies, save, store_binary};
use crate::blocking::detached;
use crate::volumes::locks;
use crate::volumes::transfer::{IDLE_TIMEOUT, Transfers};

/// Delay from the setup of a host to its first backup, unless the interval is shorter.
const FIRST_DELAY: SignedDuration = SignedDuration::from_mins(10);
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// Each attempt may copy all volumes again.
const MAX_VOLUMES_RETRY_DELAY: Duration = Duration::from_mins(30);
/// The wall clock may jump, so it is read at least this often.
const MAX_SLEEP: Duration = Duration::from_secs(300);
/// Delay after a report could not be stored, as before the Node is registered.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often a standby checks its predecessors, and a control plane its copies of volumes, unless the interval is shorter.
const STANDBY_INTERVAL: Duration = Duration::from_mins(1);
/// How long a move on this host may postpone a backup.
const MOVE_TIMEOUT: Duration = Duration::from_mins(5);
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// The timing and retention of a series.
pub(crate) struct Policy {
    series: Series,
    interval: SignedDuration,
    keep: usize,
    keep_in_bucket: usize,
    /// Delay after a failure, unless the interval is shorter.
    backoff: Backoff,
    /// How long after its due time a backup may still be running.
    grace: SignedDuration,
}

/// Starts the agent's tasks that write, upload and prune archives as the cluster's configuration says.
pub fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    if let Err(error) = store_binary::ensure_windlass(&current.borrow()) {
        return warn!("no scheduled backups: {error:#}");
    }
    for series in Series::ALL {
        let (client, current) = (client.clone(), current.clone());
        task::spawn_restarting(drain, series.name(), move || {
            Runner {
                series,
                client: client.clone(),
                uploaded: None,
                unsaved: None,
                retained: None,
                failures: 0,
                repeats: Repeats::default(),
                keeper: Keeper::default(),
            }
            .run(current.clone())
        });
    }
}

impl Series {
    /// The policy, if the control plane `node` writes this series.
    pub(crate) fn policy(self, host: &Host, node: &str) -> Option<Policy> {
        let (cluster, minutes) = (&host.cluster, SignedDuration::from_mins);
        let config = self.is_written_by(cluster, node).then_some(&cluster.config.backup)?;
        match self {
            Self::State => Some(Policy {
                series: self,
                interval: config.interval.0,
                keep: config.keep,
                keep_in_bucket: config.s3.as_ref().and_then(|s3| s3.keep).unwrap_or(config.keep),
                backoff: Backoff::new(RETRY_DELAY, RETRY_DELAY),
                grace: config.interval.0.clamp(minutes(1), minutes(15)),
            }),
            Self::Volumes => config.volumes.as_ref().map(|volumes| Policy {
                series: self,
                interval: volumes.interval.0,
                keep: volumes.keep,
                keep_in_bucket: volumes.keep,
                backoff: Backoff::new(RETRY_DELAY, MAX_VOLUMES_RETRY_DELAY),
                grace: volumes.interval.0.max(minutes(15)),
            }),
        }
    }
}

impl Policy {
    /// When the next archive is due.
    pub(crate) fn due(&self, host: &Host, now: Timestamp) -> Result<Timestamp> {
        let archives = self.archives(host)?;
        let Some(newest) = archives.last() else {
            let set_up = Timestamp::try_from(host.path(ETC).join("host.json").metadata()?.modified()?)?;
            return Ok(if set_up > now {
                now
            } else {
                set_up.saturating_add(self.interval.min(FIRST_DELAY))?
            });
        };

        // A wrong clock has dated some archive. Users and other hosts go by dates, so they need a new one.
        let passed = archives.iter().map(|name| name.created).filter(|created| *created <= now);
        if passed.max() != Some(newest.created) {
            return Ok(now);
        }

        let interval = match newest.reason.ends_with(INCOMPLETE) {
            true => self.interval / 4,
            false => self.interval,
        };
        let needs_encryption =
            newest.cluster_id.is_none() && !host.cluster.config.backup.recipients.is_empty();
        Ok(if needs_encryption { now } else { newest.created.saturating_add(interval)? })
    }

    /// The archive that was written last, whatever its date.
    pub(crate) fn newest(&self, host: &Host) -> Result<Option<Name>> {
        Ok(self.archives(host)?.pop())
    }

    /// The archives of the series, in the order of writing.
    fn archives(&self, host: &Host) -> Result<Vec<Name>> {
        let is_member = |name: &Name| {
            matches!(
                (self.series, name.reason.strip_prefix(SCHEDULED)),
                (Series::State, Some("")) | (Series::Volumes, Some(VOLUMES | INCOMPLETE))
            )
        };
        Ok(catalog::scheduled(host)?.into_iter().filter(is_member).collect())
    }
}

struct Runner {
    series: Series,
    client: Client,
    /// The archive last seen in the bucket, and up to when snapshots were verified. A check lets older archives expire.
    uploaded: Option<(Name, S3Config, Option<Timestamp>)>,
    /// Why the last archive that this process wrote lacks volumes.
    unsaved: Option<String>,
    /// Why the last upload left expired archives in the bucket.
    retained: Option<String>,
    /// Consecutive failed rounds.
    failures: u32,
    repeats: Repeats,
    keeper: Keeper,
}

impl Runner {
    async fn run(mut self, mut current: HostWatch) -> Result<()> {
        loop {
            let host = current.borrow_and_update().clone();
            let policy = self.series.policy(&host, &host.machine.name);
            let (report, pause) = match &policy {
                Some(policy) if self.is_standby(&host, policy).await => {
                    (None, STANDBY_INTERVAL.min(policy.interval.unsigned_abs()))
                }
                Some(policy) => self.round(&host, policy).await,
                None => (None, MAX_SLEEP),
            };
            let wake = Instant::now() + pause;
            while let Err(error) =
                annotations::publish(&self.client, &host, self.series, report.as_ref()).await
            {
                debug!("cannot store the backup status in the Node: {error:#}");
                if Instant::now() + REPORT_RETRY_DELAY > wake || current.has_changed()? {
                    break;
                }
                tokio::time::sleep(REPORT_RETRY_DELAY).await;
            }
            self.wait(&host, policy.as_ref(), wake, &mut current).await?;
        }
    }

    /// Returns at `wake`, or when the configuration changes. Meanwhile, the series of volumes looks after their copies.
    /// One task does both, so that neither deletes an archive under the other.
    async fn wait(
        &mut self,
        host: &Host,
        policy: Option<&Policy>,
        wake: Instant,
        current: &mut HostWatch,
    ) -> Result<()> {
        loop {
            let mut next = wake;
            if self.series == Series::Volumes {
                let own = policy.and_then(|policy| policy.newest(host).ok()?);
                self.keeper.round(host, &self.client, policy.map(|policy| policy.keep), own).await;
                if let Ok(Err(error)) = timeout(READ_TIMEOUT, stranded::forget_returned(&self.client)).await {
                    debug!("cannot check the pods that backups have stopped: {error:#}");
                }
                next = wake.min(Instant::now() + STANDBY_INTERVAL);
            }

            match timeout_at(next, current.changed()).await {
                Ok(changed) => {
                    // The change may be the remedy.
                    self.repeats = Repeats::default();
                    return Ok(changed?);
                }
                Err(_) if next == wake => return Ok(()),
                Err(_) => {}
            }
        }
    }

    /// Whether another control plane covers the series. Without the API, this one could not copy volumes either.
    async fn is_standby(&self, host: &Host, policy: &Policy) -> bool {
        let nodes = self.client.api::<Node>();
        for name in self.series.predecessors(&host.cluster, &host.machine.name) {
            let Ok(Ok(node)) = timeout(READ_TIMEOUT, nodes.get(&Key::new("", name))).await else {
                warn!(node = name, "cannot read the Node; not taking over its volume backups");
                return true;
            };
            if node.is_some_and(|node| self.series.is_covered_by(&node, Timestamp::now(), policy.interval)) {
                return true;
            }
        }
        false
    }

    async fn lacks_report(&self, host: &Host) -> bool {
        let (nodes, key) = (self.client.api::<Node>(), Key::new("", &host.machine.name));
        let Ok(Ok(Some(node))) = timeout(READ_TIMEOUT, nodes.get(&key)).await else { return false };
        !node.metadata.annotations.unwrap_or_default().contains_key(&annotation(self.series))
    }

    /// Does what is due, and returns the report and how long to sleep.
    async fn round(&mut self, host: &Host, policy: &Policy) -> (Option<Report>, Duration) {
        if self.series == Series::Volumes && self.lacks_report(host).await {
            // Without a deadline, a first round that hangs would be noticed by no standby.
            let report = Report::new(Timestamp::now(), policy.grace, None);
            if let Err(error) = annotations::publish(&self.client, host, self.series, Some(&report)).await {
                debug!("cannot store the backup deadline in the Node: {error:#}");
            }
        }
        let result = self.reconcile(host, policy).await;
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        let now = Timestamp::now();
        let due = self.repeats.postpone(policy.due(host, now).unwrap_or(now), now);
        let (failure, pause) = match result {
            Ok(unsaved) => {
                (unsaved, Duration::try_from(now.duration_until(due)).unwrap_or_default().min(MAX_SLEEP))
            }
            Err(error) => {
                error!("the scheduled {} failed: {error:#}", self.series.name());
                (
                    Some(format!("{error:#}")),
                    policy.backoff.delay(self.failures).min(policy.interval.unsigned_abs()),
                )
            }
        };
        let mut report = Report::new(due, policy.grace, failure.as_deref());
        report.retained =
            self.retained.as_deref().filter(|_| host.cluster.config.backup.s3.is_some()).map(excerpt);
        (Some(report), pause)
    }

    async fn save(&mut self, host: &Host, policy: &Policy) -> Result<()> {
        if self.series == Series::State {
            let path = save::create(host, SCHEDULED).await?;
            info!(path = %path.display(), "wrote a backup");
            return Ok(());
        }

        // Pods cannot be stopped for their copy during a move.
        locks::await_moves(MOVE_TIMEOUT).await;
        let started = Timestamp::now();
        let transfers = Transfers::new(host, self.client.clone(), IDLE_TIMEOUT);
        let source = volume_data::Source::new(transfers, BackupStop::default());
        let has_paused = source.has_paused();

        let saved = volume_data::create(source, SCHEDULED, None).await;
        if let Ok(saved) = &saved {
            info!(path = %saved.path.display(), "wrote a backup");
            self.unsaved = saved.failure.clone().inspect(|text| error!("{text}"));
        }

        let failure = saved.as_ref().err().map(|error| format!("{error:#}"));
        if has_paused.load(Ordering::Relaxed) && (failure.is_some() || self.unsaved.is_some()) {
            self.repeats.add(started, policy.interval, failure);
        } else {
            self.repeats = Repeats::default();
        }
        saved.map(drop)
    }

    /// Returns what the newest archive lacks. A failed upload is retried with the same archive, as a new one for each
    /// attempt would displace the older ones on disk.
    async fn reconcile(&mut self, host: &Host, policy: &Policy) -> Result<Option<String>> {
        let directory = catalog::directory(host);
        detached(move || {
            save::remove_abandoned(&directory);
            Ok(())
        })
        .await?;
        let now = Timestamp::now();
        if self.repeats.postpone(policy.due(host, now)?, now) <= now {
            self.save(host, policy).await?;
        }
        if let Some(failure) = self.repeats.failure() {
            return Ok(Some(failure.to_owned()));
        }

        let Some(newest) = policy.newest(host)? else { return Ok(None) };
        match self.series {
            Series::State => catalog::prune(host, &newest, policy.keep)?,
            // The other control planes need not wait for the upload.
            Series::Volumes => {
                if let Err(error) = self.keeper.publish(host, &self.client).await {
                    warn!("cannot publish this host's volume backups: {error:#}");
                }
            }
        }
        if let Some(s3) = &host.cluster.config.backup.s3 {
            let wanted = Some((newest.clone(), s3.clone(), self.keeper.verified()));
            if self.uploaded != wanted {
                let bucket = Bucket::of_cluster(host, &self.client, s3).await?;
                let directory = catalog::directory(host);
                let synced = match self.series {
                    Series::State => bucket.sync(&directory, &newest, policy.keep_in_bucket).await,
                    Series::Volumes => {
                        let (_, retention) = read_copies(host, &self.client, policy.keep_in_bucket).await?;
                        copies::bucket::sync(&bucket, &directory, &newest, &retention).await
                    }
                };
                self.retained = synced.with_context(|| format!("{newest} is on this host's disk"))?;
                if let Some(reason) = &self.retained {
                    warn!(
                        "expired archives stay in {} unless a lifecycle rule removes them: {reason}",
                        bucket.url
                    );
                }
                self.uploaded = wanted;
            }
        }
        let unknown = || format!("{newest} lacks some volumes, which `wladm backup verify` names");
        Ok(newest.reason.ends_with(INCOMPLETE).then(|| self.unsaved.clone().unwrap_or_else(unknown)))
    }
}
