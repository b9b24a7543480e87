//! Keeps pods from writing while a backup copies their volumes: by their [`hooks`], or by stopping them. Nothing here
//! fails a backup. A [`Problem`] marks the copies, and becomes an Event of their claims.

mod freeze;
mod group;
pub(crate) mod hold;
mod hooks;
pub(crate) mod runner;
mod settings;
mod time_shares;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::{Client, ListOptions};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use tracing::warn;
use wladm_host::cluster::eviction;
use wladm_host::config::BackupConfig;
use wladm_host::terminal::excerpt;

use self::hold::Hold;
use self::time_shares::TimeShares;
use super::consistency::{Method, SavedCopy, UNSTAGED};
use super::{events, stop};
use crate::volumes::model::Volume;
use crate::volumes::objects::current_claim;
use crate::volumes::transfer::Transfers;
use crate::volumes::transfer::backup_requests::{HoldRequest, PodHooks};
use crate::volumes::transfer::tree::Stats;

/// A post hook undoes its pre hook, so it always gets the default timeout of one.
const MIN_POST_HOOK_TIME: Duration = Duration::from_secs(30);
const MAX_REASON_CHARS: usize = 300;
/// Events of one claim in one backup.
const MAX_EVENTS: usize = 4;

/// Stops the pods of volumes as a move does. Moves build on this module, so the backup's caller supplies it.
pub(crate) trait PodStopper: Send {
    /// Stops the pods within `limit`, and keeps new ones waiting. Blocks. The pods also resume if the stopper is
    /// dropped, or its process dies.
    fn stop(&mut self, transfers: &Transfers, volumes: &[Volume], limit: Duration) -> Result<()>;

    /// Undoes `stop`, also one that failed, and waits up to `limit` for the pods to be ready again. Blocks.
    fn resume(&mut self, transfers: &Transfers, limit: Duration) -> Result<()>;
}

/// Why hooks or a stop did not succeed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Problem {
    reason: String,
    /// A hook's output. It may hold secrets, so only its own namespace sees it.
    stderr: String,
}

/// Pauses one group of volumes after the other, for one backup.
pub(super) struct Pauser {
    stopper: Box<dyn PodStopper>,
    time: TimeShares,
    consistent_copies: Option<bool>,
    /// Set once a pod may have been stopped, or a hook run.
    has_paused: Arc<AtomicBool>,
}

/// The state of one group during its copy.
#[derive(Default)]
pub(super) struct Pause {
    hold: Option<Hold>,
    /// By the volumes' names.
    methods: BTreeMap<String, Method>,
    problems: Vec<Problem>,
    /// What the claims' owners should know, although it does not affect the copies.
    warnings: Vec<String>,
    /// Why the pods stay paused for the whole copy.
    unstaged: Option<String>,
}

/// The sorted `volumes` in groups that are each copied as of one instant.
pub(super) async fn groups(client: &Client, volumes: &[Volume]) -> Vec<Vec<Volume>> {
    let mut groups = Vec::new();
    for neighbors in volumes.chunk_by(|left, right| namespace(left) == namespace(right)) {
        let pods = match namespace(&neighbors[0]) {
            Some(namespace) if neighbors.len() > 1 => active_pods(client, &namespace, None).await,
            _ => Ok(Vec::new()),
        };

        // Each volume is then paused by itself.
        let pods = pods.inspect_err(|error| warn!("cannot group volumes by their pods: {error:#}"));
        groups.extend(group::group(neighbors, &pods.unwrap_or_default()));
    }
    groups
}

impl Pauser {
    pub(super) fn new(stopper: Box<dyn PodStopper>, config: &BackupConfig) -> Self {
        Self {
            stopper,
            time: TimeShares::new(config),
            consistent_copies: config.consistent_copies,
            has_paused: Arc::default(),
        }
    }

    pub(super) fn has_paused(&self) -> Arc<AtomicBool> {
        self.has_paused.clone()
    }

    /// Whether [`Self::begin`] is likely to pause a pod. It reports whatever stands in the way.
    pub(super) async fn would_pause(&self, client: &Client, group: &[Volume]) -> bool {
        let Some((namespace, node)) = namespace(&group[0]).zip(group[0].node()) else { return false };
        let site = self.site(group, &namespace, node);
        if site.permit(client).await.is_err() {
            return false;
        }

        // A pre hook without a post hook has no pause to end.
        let has_post_hook = |pod: &Pod| {
            let Ok(Some(mut hooks)) = PodHooks::of(pod, &mut Vec::new()) else { return false };
            freeze::skip(&mut hooks, pod, group);
            hooks.post.is_some()
        };
        let pods = site.pods(client).await.unwrap_or_default();
        pods.iter().any(has_post_hook)
            || !pods.is_empty() && site.asking_for_stop(client).await.is_ok_and(|asking| !asking.is_empty())
    }

    /// Stops the group's pods or runs their pre hooks, as far as they ask for that. Blocks.
    pub(super) fn begin(&mut self, transfers: &Transfers, group: &[Volume]) -> Pause {
        let mut pause = Pause::default();
        let Some((namespace, node)) = namespace(&group[0]).zip(group[0].node()) else { return pause };
        let started = Instant::now();
        let site = self.site(group, &namespace, node);

        // If the stop fails, hooks are the next best.
        if let Err(error) = self.stop_pods(transfers, &site, &mut pause) {
            pause.problems.push(error.context("its pods were not stopped").into());
        }
        if let Err(error) = self.run_pre_hooks(transfers, &site, &mut pause) {
            pause.problems.push(error.context("its hooks did not run").into());
        }

        // Until the administrator opts in, a chart's annotations must not make its copies count for less than before.
        if !pause.problems.is_empty()
            && transfers.runtime.block_on(settings::is_off(&transfers.client, self.consistent_copies))
        {
            pause.warnings.extend(pause.problems.drain(..).map(|problem| problem.reason));
        }

        self.time.spend(namespace, started.elapsed());
        pause
    }

    /// Runs the post hooks, lets the pods start, and tells the claims' owners of any problem. Blocks.
    pub(super) fn end(&mut self, transfers: &Transfers, group: &[Volume], pause: &mut Pause) {
        let Some(namespace) = namespace(&group[0]) else { return };
        let started = Instant::now();

        match pause.hold.take().map(Hold::release) {
            Some(Ok(problems)) => pause.problems.extend(problems),
            Some(Err(error)) if pause.methods.values().any(|method| *method == Method::Hooks) => {
                pause.problems.push(error.context("its post hooks may have run during the copy").into());
            }
            _ => {}
        }
        if let Err(error) = self.stopper.resume(transfers, self.time.remaining(&namespace)) {
            pause.warnings.push(format!("{error:#}"));
        }
        for volume in group {
            transfers.runtime.block_on(pause.publish(&transfers.client, volume));
        }

        self.time.spend(namespace, started.elapsed());
    }

    fn site<'a>(&self, group: &'a [Volume], namespace: &'a str, node: &'a str) -> Site<'a> {
        let deadline = Instant::now() + self.time.remaining(namespace);
        Site { group, namespace, node, deadline, consistent_copies: self.consistent_copies }
    }

    fn stop_pods(&mut self, transfers: &Transfers, site: &Site<'_>, pause: &mut Pause) -> Result<()> {
        let client = transfers.client.clone();
        let runtime = transfers.runtime.clone();
        // A volume that no pod writes to needs no stop, so it is no problem that it gets none.
        let unless_unused = |error| match runtime.block_on(site.pods(&client)) {
            Ok(pods) if pods.is_empty() => Ok(()),
            _ => Err(error),
        };

        let asking = match runtime.block_on(site.asking_for_stop(&client)) {
            Ok(asking) if asking.is_empty() => return Ok(()),
            Ok(asking) => asking,
            Err(error) => return unless_unused(error),
        };
        asking.iter().try_for_each(stop::ensure_verified)?;

        let limit = match runtime.block_on(site.permit(&client)) {
            Ok(limit) => limit,
            Err(error) => return unless_unused(error),
        };

        // No pod stops for a copy that cannot be made.
        let sent = HoldRequest::default().send(transfers, site.node)?;
        _ = sent.hold(transfers, site.node).and_then(|(hold, _)| hold.release());

        self.has_paused.store(true, Ordering::Relaxed);
        if let Err(error) = self.stopper.stop(transfers, &asking, limit) {
            pause.warnings.extend(
                self.stopper.resume(transfers, Duration::ZERO).err().map(|error| format!("{error:#}")),
            );
            return unless_unused(error);
        }
        pause.methods.extend(asking.iter().map(|volume| (volume.name().to_owned(), Method::Stop)));
        Ok(())
    }

    fn run_pre_hooks(&self, transfers: &Transfers, site: &Site<'_>, pause: &mut Pause) -> Result<()> {
        let mut request = HoldRequest {
            volumes: site.group.to_vec(),
            copy_limit: transfers.host.cluster.config.backup.node_timeout(),
            post_limit: self.time.share(site.namespace).max(MIN_POST_HOOK_TIME),
            ..HoldRequest::default()
        };

        let mut hooked = BTreeSet::new();
        let pods = transfers.runtime.block_on(site.pods(&transfers.client))?;
        for pod in pods.iter().filter(|pod| eviction::phase(pod) == "Running") {
            match PodHooks::of(pod, &mut pause.warnings) {
                Ok(None) => {}
                Ok(Some(mut hooks)) => {
                    pause.warnings.extend(freeze::skip(&mut hooks, pod, site.group));
                    if hooks.pre.is_none() && hooks.post.is_none() {
                        continue;
                    }

                    request.pods.push(hooks);
                    hooked.extend(
                        site.group.iter().filter(|volume| group::uses(pod, volume)).map(Volume::name),
                    );
                }
                Err(error) => pause.problems.push(error.into()),
            }
        }

        if !request.pods.is_empty() {
            match transfers.runtime.block_on(site.permit(&transfers.client)) {
                Ok(limit) => request.pre_limit = limit,
                Err(error) => {
                    pause.problems.push(error.context("its hooks did not run").into());
                    request.pods.clear();
                }
            }
        }

        if request.pods.is_empty() {
            if site.group.len() > 1 {
                match request.send(transfers, site.node).and_then(|sent| sent.hold(transfers, site.node)) {
                    Ok((hold, _)) => pause.hold = Some(hold),
                    Err(error) => pause
                        .problems
                        .push(error.context("its pod's claims are of different instants").into()),
                }
            }
            return Ok(());
        }

        self.has_paused.store(true, Ordering::Relaxed);
        let (hold, problems) = request.send(transfers, site.node)?.hold(transfers, site.node)?;
        pause.hold = Some(hold);
        pause.problems.extend(problems);
        pause.methods.extend(hooked.into_iter().map(|name| (name.to_owned(), Method::Hooks)));
        Ok(())
    }
}

impl Pause {
    /// The instant that the group's copies share, by their node's clock.
    pub(super) fn since(&self) -> Option<Timestamp> {
        self.hold.as_ref().map(|hold| hold.since)
    }

    /// The record of the copy of a volume in `group`, with the first problem so far.
    pub(super) fn record(&self, volume: &Volume, group: &[Volume], stats: Stats) -> SavedCopy {
        SavedCopy {
            stats,
            method: self.methods.get(volume.name()).copied().unwrap_or_default(),
            problem: self.problems.first().map(|problem| shorten(&problem.reason)),
            unstaged: self.unstaged.clone(),
            group: (group.len() > 1).then(|| group[0].name().to_owned()),
            snapshot: None,
        }
    }

    /// Notes why there is no staging copy, if any pod is paused.
    pub(super) fn lacks_staging(&mut self, error: &anyhow::Error) {
        if !self.methods.is_empty() {
            let why = shorten(&format!("{error:#}"));
            self.warnings.push(format!("{UNSTAGED}: {why}"));
            self.unstaged = Some(why);
        }
    }

    /// Notes that the copy advances. Without such calls, the post hooks run early.
    pub(super) fn progress(&self) {
        self.hold.iter().for_each(Hold::progress);
    }

    async fn publish(&self, client: &Client, volume: &Volume) {
        let problems = self
            .problems
            .iter()
            .map(|Problem { reason, stderr }| ("BackupMayBeInconsistent", format!("{reason}. {stderr}")));
        let warnings = self.warnings.iter().map(|warning| ("BackupWarning", warning.clone()));

        for (reason, message) in problems.chain(warnings).take(MAX_EVENTS) {
            events::warn(client, volume, reason, &message).await;
        }
    }
}

impl From<anyhow::Error> for Problem {
    fn from(error: anyhow::Error) -> Self {
        Self { reason: format!("{error:#}"), stderr: String::new() }
    }
}

/// A group of bound local volumes, and where it is.
struct Site<'a> {
    group: &'a [Volume],
    namespace: &'a str,
    node: &'a str,
    /// When the namespace's time is used up.
    deadline: Instant,
    consistent_copies: Option<bool>,
}

impl Site<'_> {
    /// The pods that use the volumes now. Earlier groups may have taken hours.
    async fn pods(&self, client: &Client) -> Result<Vec<Pod>> {
        let mut pods = active_pods(client, self.namespace, Some(self.node)).await?;
        pods.retain(|pod| self.group.iter().any(|volume| group::uses(pod, volume)));
        Ok(pods)
    }

    async fn asking_for_stop(&self, client: &Client) -> Result<Vec<Volume>> {
        let mut asking = Vec::new();
        for volume in self.group {
            if settings::wants_stop(current_claim(client, volume).await?.as_ref())? {
                asking.push(volume.clone());
            }
        }
        Ok(asking)
    }

    /// The time that hooks or a stop may take. Fails if they may not run.
    async fn permit(&self, client: &Client) -> Result<Duration> {
        settings::ensure_enabled(client, self.consistent_copies).await?;

        let remaining = self.deadline.saturating_duration_since(Instant::now());
        ensure!(!remaining.is_zero(), "the namespace has used up its time for hooks and stops");
        Ok(remaining)
    }
}

fn shorten(reason: &str) -> String {
    excerpt(reason).chars().take(MAX_REASON_CHARS).collect()
}

fn namespace(volume: &Volume) -> Option<String> {
    volume.claim().map(|claim| claim.namespace)
}

async fn active_pods(client: &Client, namespace: &str, node: Option<&str>) -> Result<Vec<Pod>> {
    let mut fields = "status.phase!=Succeeded,status.phase!=Failed".to_owned();
    fields.extend(node.map(|node| format!(",spec.nodeName={node}")));

    let options = ListOptions { fields, ..ListOptions::default() };
    client.api::<Pod>().list(namespace, &options).await.context("cannot list its pods")
}
