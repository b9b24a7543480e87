//! Fetches the volumes from their nodes, one at a time, into a [`Sink`]. A node's failure is recorded with its volume;
//! only this host's ends the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow};
use client::Client;
use tracing::warn;
use wladm_host::terminal::excerpt;

use super::consistency::SavedCopy;
use super::pause::{Pause, Pauser, PodStopper};
use super::plan::{Plan, Shares, owner};
use super::staging::{Staged, Staging};
use super::{Outcome, events};
use crate::volumes::model::Volume;
use crate::volumes::objects;
use crate::volumes::transfer::tree::{Stats, UNSUPPORTED};
use crate::volumes::transfer::wire::ChunkReader;
use crate::volumes::transfer::{Connection, Request, Transfers, response};

/// How much may follow a tree's end, or the place where it is malformed, before the agent's response.
const MAX_TRAILING_BYTES: u64 = 1 << 20;
/// Each pass of a staging copy may take this part of its volume's time. The rest suffices to copy without one.
const STAGING_TIME_DIVISOR: u32 = 3;

/// Where a backup gets the volumes.
pub(crate) struct Source {
    pub(super) transfers: Transfers,
    pauser: Pauser,
}

/// Where a backup puts the volumes. Its errors end the backup.
pub(super) trait Sink {
    /// Reads a volume's tree with the checks of `tree::verify`, and returns what those counted. The data is no copy yet:
    /// the node may still report a failure.
    fn receive(&mut self, volume: &Volume, tree: &mut dyn Read) -> Result<Fetched>;

    /// Makes a copy of what was received, now that its node has confirmed it. Long work calls `progress`.
    fn keep(&mut self, _: &Volume, _: &mut SavedCopy, _progress: &dyn Fn()) -> Result<Result<(), Unsaved>> {
        Ok(Ok(()))
    }

    /// Records the outcome, which every volume has. Keeps what was received only if the volume is [`Outcome::Saved`].
    /// Pods may be paused meanwhile, so long work calls `progress`.
    fn record(&mut self, volume: &Volume, outcome: Outcome, progress: &dyn Fn()) -> Result<()>;
}

pub(super) type Fetched = Result<Stats, Unsaved>;

/// Why a volume has no copy.
#[derive(Debug)]
pub(super) struct Unsaved {
    pub cause: Cause,
    pub error: Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The node is down, or has sent no readable tree.
    Node,
    /// The volume's files exceed a limit, or its claim was deleted meanwhile.
    Volume,
    /// The volume needs more space or time than its namespace has.
    Share,
}

/// The time of each node, which its namespaces share.
struct NodeTimes<'a> {
    plan: &'a Plan,
    limit: Duration,
    /// In milliseconds.
    shares: BTreeMap<String, Shares>,
    /// The name of each namespace's last volume on each node.
    last: BTreeMap<(Option<&'a str>, &'a str), &'a str>,
}

/// A volume's chunks, as they arrive.
struct Incoming<'a> {
    chunks: ChunkReader<'a>,
    progress: &'a dyn Fn(),
    last_data: Instant,
}

impl Source {
    pub(crate) fn new(transfers: Transfers, stopper: impl PodStopper + 'static) -> Self {
        let pauser = Pauser::new(Box::new(stopper), &transfers.host.cluster.config.backup);
        Self { transfers, pauser }
    }

    /// A flag that is set once the backup may have stopped a pod, or run a hook.
    pub(crate) fn has_paused(&self) -> Arc<AtomicBool> {
        self.pauser.has_paused()
    }

    /// Returns the names of the volumes whose absence makes the backup a failure. After an error, the agents resume any
    /// paused pods. Blocks.
    pub(super) fn copy_all(mut self, plan: &Plan, sink: &mut dyn Sink) -> Result<BTreeSet<String>> {
        let mut times = NodeTimes::new(plan, self.transfers.host.cluster.config.backup.node_timeout());
        let mut causes = BTreeMap::new();
        for group in &plan.groups {
            let group = self.transfers.runtime.block_on(current(&self.transfers.client, group));
            causes.extend(self.copy_group(&group, &mut times, sink)?);
        }

        let saved_any = causes.values().any(Option::is_none);
        causes.retain(|_, cause| cause.is_some_and(|cause| cause.fails_backup(saved_any)));
        Ok(causes.into_keys().collect())
    }

    /// Returns the name of each local volume, with the cause if it was not saved.
    fn copy_group(
        &mut self,
        group: &[Volume],
        times: &mut NodeTimes<'_>,
        sink: &mut dyn Sink,
    ) -> Result<Vec<(String, Option<Cause>)>> {
        let mut causes = Vec::new();
        let (mut pause, staged) = self.pause(group, times);

        for (index, volume) in group.iter().enumerate() {
            let (request, changed) = match (&staged, pause.since()) {
                (Some(staged), _) => staged.copy(index),
                (None, Some(since)) => (Request::SaveSince { volume: volume.clone(), since }, 0),
                (None, None) => (Request::Save(volume.clone()), 0),
            };
            let fetch = |_| times.spend(volume, |limit| self.fetch(volume, &request, &pause, limit, sink));
            let fetched = volume.node().map(fetch).transpose()?;

            // The last copy of a group can still record a failed post hook.
            if staged.is_none() && index + 1 == group.len() {
                self.pauser.end(&self.transfers, group, &mut pause);
            }

            let record = |stats: Stats| {
                pause.record(volume, group, Stats { changed: stats.changed.max(changed), ..stats })
            };
            let mut copy = fetched.map(|fetched| fetched.map(record));
            if let Some(Ok(saved)) = &mut copy
                && let Err(unsaved) = sink.keep(volume, saved, &|| pause.progress())?
            {
                copy = Some(Err(unsaved));
            }

            let outcome = match copy {
                None => Outcome::Foreign,
                Some(Ok(saved)) => {
                    causes.push((volume.name().to_owned(), None));
                    Outcome::Saved(saved)
                }
                Some(Err(Unsaved { cause, error })) => {
                    let why = excerpt(&format!("{error:#}"));
                    let cause = self.transfers.runtime.block_on(self.report(volume, cause, &why));
                    causes.push((volume.name().to_owned(), Some(cause)));
                    Outcome::Failed(why)
                }
            };
            sink.record(volume, outcome, &|| pause.progress())?;
        }
        Ok(causes)
    }

    /// Pauses the group's pods, as far as they ask for that. With staging copies, they have resumed on return.
    fn pause(&mut self, group: &[Volume], times: &mut NodeTimes<'_>) -> (Pause, Option<Staged>) {
        let transfers = &self.transfers;
        let first = &group[0];
        let is_wanted = transfers.runtime.block_on(self.pauser.would_pause(&transfers.client, group));
        let node =
            first.node().filter(|node| is_wanted && group.iter().all(|volume| volume.node() == Some(node)));
        let Some(node) = node else { return (self.pauser.begin(transfers, group), None) };

        let staging =
            times.spend(first, |limit| Staging::begin(transfers, node, group, limit / STAGING_TIME_DIVISOR));
        let mut pause = self.pauser.begin(transfers, group);
        let staged = times.spend(first, |limit| {
            staging?.update(group.len(), pause.since(), limit / STAGING_TIME_DIVISOR, &|| pause.progress())
        });

        match &staged {
            Ok(_) => self.pauser.end(transfers, group, &mut pause),
            Err(error) => pause.lacks_staging(error),
        }
        (pause, staged.ok())
    }

    fn fetch(
        &self,
        volume: &Volume,
        request: &Request,
        pause: &Pause,
        limit: Duration,
        sink: &mut dyn Sink,
    ) -> Result<Fetched> {
        let node = volume.node().unwrap_or_default();
        if limit.is_zero() {
            return Ok(Err(out_of_time(limit)));
        }

        match self.transfers.request(node, request, limit) {
            Ok(connection) => receive(connection, volume, limit, &|| pause.progress(), sink),
            Err(error) => Ok(Err(Unsaved { cause: Cause::Node, error })),
        }
    }

    /// Tells the claim's owner that the volume was not saved. Returns the cause, corrected for a deleted claim.
    async fn report(&self, volume: &Volume, cause: Cause, why: &str) -> Cause {
        let client = &self.transfers.client;
        let present = objects::volume(client, volume.name()).await;
        if present.is_ok_and(|present| present.is_none_or(|present| present.is_being_reclaimed())) {
            return Cause::Volume;
        }

        warn!(claim = volume.label(), "a volume was not saved: {why}");
        events::warn(client, volume, "BackupFailed", why).await;
        cause
    }
}

impl Cause {
    /// What a tenant can cause must neither fail `status` nor change the schedule. But if no volume fits its share, the
    /// shares are too small, which is for the administrator to change.
    fn fails_backup(self, saved_any: bool) -> bool {
        match self {
            Self::Node => true,
            Self::Volume => false,
            Self::Share => !saved_any,
        }
    }
}

impl<'a> NodeTimes<'a> {
    fn new(plan: &'a Plan, limit: Duration) -> Self {
        let last = plan.volumes().map(|volume| ((volume.node(), owner(volume)), volume.name())).collect();
        Self { plan, limit, shares: BTreeMap::new(), last }
    }

    /// The time that the volume may take: half of what its namespace has left on the node, so that it does not exclude
    /// the namespace's other volumes. The last of them may use all.
    fn limit(&mut self, volume: &Volume) -> Duration {
        let is_last =
            self.last.get(&(volume.node(), owner(volume))).is_none_or(|name| *name == volume.name());
        Duration::from_millis(self.shares(volume).available(volume)) / if is_last { 1 } else { 2 }
    }

    /// Calls `work` with the volume's limit, and charges its namespace.
    fn spend<T>(&mut self, volume: &Volume, work: impl FnOnce(Duration) -> T) -> T {
        let started = Instant::now();
        let result = work(self.limit(volume));
        self.shares(volume).spend(started.elapsed().as_millis() as u64);
        result
    }

    fn shares(&mut self, volume: &Volume) -> &mut Shares {
        let node = volume.node();
        self.shares.entry(node.unwrap_or_default().to_owned()).or_insert_with(|| {
            Shares::new(
                self.limit.as_millis() as u64,
                self.plan.volumes().filter(|other| other.node() == node),
            )
        })
    }
}

impl Read for Incoming<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.chunks.read(buffer)?;
        self.last_data = Instant::now();
        (self.progress)();
        Ok(count)
    }
}

/// Passes a volume to the sink, and reads the agent's response. The connection ends after `limit`.
fn receive(
    mut connection: Connection,
    volume: &Volume,
    limit: Duration,
    progress: &dyn Fn(),
    sink: &mut dyn Sink,
) -> Result<Fetched> {
    let started = Instant::now();
    let mut incoming = Incoming { chunks: ChunkReader::new(&mut connection), progress, last_data: started };
    let counted = match sink.receive(volume, &mut incoming)? {
        Err(unsaved) if unsaved.cause != Cause::Node => return Ok(Err(unsaved)),
        counted => counted,
    };

    // An agent that fails ends the tree early, and its response says why.
    let rest = io::copy(&mut incoming.by_ref().take(MAX_TRAILING_BYTES), &mut io::sink());
    let was_sending = incoming.last_data.elapsed() < limit / 2;
    let reported = match rest {
        Ok(MAX_TRAILING_BYTES) => Err(anyhow!("the node sent data that is no tree")),
        Ok(_) => response::<Stats>(&mut connection),
        // The connection's deadline was set a moment before `started`.
        Err(_) if was_sending && started.elapsed() >= limit - limit / 100 => {
            return Ok(Err(out_of_time(limit)));
        }
        Err(error) => Err(error.into()),
    };

    Ok(match (reported, counted) {
        (Ok(Stats { changed, .. }), counted) => counted.map(|counted| Stats { changed, ..counted }),
        (Err(error), _) if error.to_string().starts_with(UNSUPPORTED) => {
            Err(Unsaved { cause: Cause::Volume, error })
        }
        (Err(error), _) => Err(Unsaved { cause: Cause::Node, error }),
    })
}

fn out_of_time(limit: Duration) -> Unsaved {
    let error = anyhow!("it took more than {limit:.0?}, its share of backup.nodeTimeout");
    Unsaved { cause: Cause::Share, error }
}

/// The volumes as they are now, since one may have moved while earlier groups were copied.
async fn current(client: &Client, group: &[Volume]) -> Vec<Volume> {
    let mut volumes = Vec::new();
    for listed in group {
        let found = objects::volume(client, listed.name()).await.ok().flatten();
        volumes.push(found.filter(|found| found.claim() == listed.claim()).unwrap_or_else(|| listed.clone()));
    }
    volumes
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Write};
    use std::os::unix::net::UnixStream;

    use jiff::Timestamp;

    use super::super::plan::tests::volume;
    use super::*;
    use crate::volumes::transfer::tree;
    use crate::volumes::transfer::wire::{ChunkWriter, write_line};

    struct Verifier;

    impl Sink for Verifier {
        fn receive(&mut self, _: &Volume, data: &mut dyn Read) -> Result<Fetched> {
            Ok(tree::verify(data).map_err(|error| Unsaved { cause: Cause::Node, error }))
        }

        fn record(&mut self, _: &Volume, _: Outcome, _: &dyn Fn()) -> Result<()> {
            unreachable!()
        }
    }

    /// What a control plane makes of an agent's data and response.
    fn fetched(data: &[u8], response: Result<Stats>) -> Result<Stats, Cause> {
        let (near, mut far) = UnixStream::pair().unwrap();
        let mut chunks = ChunkWriter(&mut far);
        chunks.write_all(data).and_then(|()| chunks.finish()).unwrap();
        write_line(&mut far, &response.map_err(|error| excerpt(&format!("{error:#}")))).unwrap();

        let connection = BufReader::new(Box::new(near) as _);
        let fetched = receive(connection, &volume("a"), Duration::from_hours(1), &|| {}, &mut Verifier);
        fetched.unwrap().map_err(|unsaved| unsaved.cause)
    }

    #[test]
    fn only_a_readable_tree_is_a_copy_and_a_volumes_files_are_not_its_nodes_failure() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("f"), "row").unwrap();
        let mut data = Vec::new();
        let stats = tree::pack(root.path(), Timestamp::UNIX_EPOCH, &mut data).unwrap();

        assert_eq!(fetched(&data, Ok(Stats { bytes: u64::MAX, ..stats })), Ok(stats));
        assert_eq!(fetched(b"garbage", Ok(stats)), Err(Cause::Node));
        assert_eq!(fetched(&data[..data.len() - 1], Ok(stats)), Err(Cause::Node));
        assert_eq!(fetched(&data, Err(anyhow!("it was replaced"))), Err(Cause::Node));

        std::fs::create_dir_all(root.path().join("nested/".repeat(257))).unwrap();
        let mut data = Vec::new();
        let failed = tree::pack(root.path(), Timestamp::MAX, &mut data);
        assert_eq!(fetched(&data, failed), Err(Cause::Volume));
    }

    #[test]
    fn slow_volumes_use_up_only_their_own_namespaces_time_on_their_own_node() {
        let places = [("w1", "a"), ("w1", "a"), ("w1", "a"), ("w1", "b"), ("w2", "b")];
        let groups = (0..).zip(places).map(|(number, (node, namespace))| {
            let mut volume = volume(namespace);
            volume.set(&["metadata", "name"], format!("pvc-{number}"));
            volume.set(&["metadata", "annotations", api::local_volume::NODE], node);
            vec![volume]
        });
        let plan = Plan { groups: groups.collect() };
        let mut times = NodeTimes::new(&plan, Duration::from_secs(80));

        let limits = plan.volumes().map(|volume| {
            let limit = times.limit(volume);
            times.shares(volume).spend(limit.as_millis() as u64);
            limit.as_secs()
        });
        assert_eq!(Vec::from_iter(limits), [20, 10, 10, 40, 80]);
    }
}
