//! Writes the sections of all volumes. A node's failure is recorded in its section; only this host's ends the backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use client::Client;

use super::pause::{self, Pauser, PodStopper};
use super::{Entry, Outcome, entries, failures};
use crate::backups::catalog::{self, INCOMPLETE, VOLUMES};
use crate::backups::reserve::Reserve;
use crate::backups::save::{self, PartialArchive, Snapshot};
use crate::terminal::excerpt;
use crate::volumes::copies::Index;
use crate::volumes::model::Volume;
use crate::volumes::objects;
use crate::volumes::transfer::tree::Stats;
use crate::volumes::transfer::wire::{CHUNK_BYTES, ChunkReader, ChunkWriter, write_line};
use crate::volumes::transfer::{Connection, Request, Transfers, response};

/// Where a backup gets the volumes.
pub(crate) struct Source {
    transfers: Transfers,
    pauser: Pauser,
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
}

/// A new archive with volumes.
pub(crate) struct Saved {
    pub path: PathBuf,
    pub volumes: Vec<Entry>,
}

/// Writes a verified archive of the cluster's state and volumes, as [`save::from_store`] does.
pub(crate) async fn create(source: Source, reason: &str, output: Option<&Path>) -> Result<Saved> {
    let host = source.transfers.host.clone();
    let directory = catalog::directory(&host);

    let write = move |mut draft: PartialArchive, snapshot: Snapshot<'_>| {
        let archive = draft.fill(snapshot, Some(Box::new(|out, file| save_all(source, out, file))))?;
        let volumes = entries(&archive)?;

        let path = draft.path_with(if failures(&volumes).is_some() { INCOMPLETE } else { VOLUMES });
        if path.parent() == Some(&directory) {
            // Once this process has dropped its key, it cannot read an encrypted archive again.
            Index::of(&archive, &volumes)?.write(&path)?;
        }
        draft.publish(&path)?;
        Ok(Saved { path, volumes })
    };
    save::from_store(&host, reason, output, write).await
}

/// Fetches the volumes, one at a time, into `out`, which ends in `file`. After an error, the agents resume any paused
/// pods. Blocks.
fn save_all(source: Source, out: &mut dyn Write, file: &File) -> Result<()> {
    let Source { transfers, mut pauser } = source;
    let volumes = transfers.runtime.block_on(Volume::list(&transfers.client))?;
    let groups = transfers.runtime.block_on(pause::groups(&transfers.client, &volumes));

    let reserve = Reserve::of(&transfers.host)?;
    let mut budget =
        TimeBudget { limit: transfers.host.cluster.config.backup.node_timeout(), spent: BTreeMap::new() };
    let last = BTreeMap::from_iter(groups.iter().flatten().map(|volume| (volume.node(), volume.name())));

    for group in &groups {
        let group = &transfers.runtime.block_on(current(&transfers.client, group));
        let mut pause = pauser.begin(&transfers, group);
        for (index, volume) in group.iter().enumerate() {
            let is_last = last.get(&volume.node()).is_none_or(|name| *name == volume.name());
            let request = match pause.since() {
                Some(since) => Request::SaveSince { volume: volume.clone(), since },
                None => Request::Save(volume.clone()),
            };

            write_line(out, volume)?;
            let mut chunks = ChunkWriter(out);
            let save = |node| {
                budget.spend(node, is_last, Instant::now, |limit| {
                    match transfers.request(node, &request, limit) {
                        Ok(connection) => fetch(connection, &mut chunks, file, &reserve),
                        Err(error) => Ok(Err(error)),
                    }
                })
            };
            let fetched = volume.node().map(save).transpose()?;
            chunks.finish()?;

            // The last section of a group can still record a failed post hook.
            if index + 1 == group.len() {
                pauser.end(&transfers, group, &mut pause);
            }
            let outcome = match fetched {
                None => Outcome::Foreign,
                Some(Ok(stats)) => Outcome::Saved(pause.record(volume, group, stats)),
                Some(Err(error)) => Outcome::Failed(excerpt(&format!("{error:#}"))),
            };
            write_line(out, &outcome)?;
        }
    }
    write_line(out, &None::<Volume>)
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

/// The outer error is this host's, and the inner one the node's.
type Fetched = Result<Result<Stats>>;

/// Limits the time that all volumes of a node take together.
struct TimeBudget {
    limit: Duration,
    spent: BTreeMap<String, Duration>,
}

impl TimeBudget {
    /// Calls `fetch` with the time that `node` has left: half of it unless this is its last volume, so that one slow
    /// volume does not exclude the others.
    fn spend(
        &mut self,
        node: &str,
        is_last: bool,
        now: impl Fn() -> Instant,
        fetch: impl FnOnce(Duration) -> Fetched,
    ) -> Fetched {
        let (spent, start) = (self.spent.entry(node.to_owned()).or_default(), now());
        let share = self.limit.saturating_sub(*spent) / if is_last { 1 } else { 2 };
        if !share.is_zero() {
            let (fetched, elapsed) = (fetch(share)?, now() - start);
            *spent += elapsed;
            if fetched.is_ok() || elapsed < share {
                return Ok(fetched);
            }
        }
        Ok(Err(anyhow!("it took more than {share:.0?}, its share of backup.nodeTimeout on {node}")))
    }
}

fn fetch(mut connection: Connection, out: &mut dyn Write, file: &File, reserve: &Reserve) -> Fetched {
    let (mut data, mut buffer) = (ChunkReader::new(&mut connection), Vec::with_capacity(CHUNK_BYTES));
    // Half of the space stays for the other volumes.
    let (budget, start) = (reserve.spare_and_reserve(file)?.0 / 2, file.metadata()?.len());
    loop {
        if u128::from(file.metadata()?.len().saturating_sub(start)) > budget {
            return Ok(Err(anyhow!(
                "it needs more than {} MiB, half of what the backup directory has above its reserve",
                budget >> 20
            )));
        }
        buffer.clear();
        match data.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut buffer) {
            Ok(0) => return Ok(response(&mut connection)),
            Ok(_) => reserve.ensure(file, buffer.len() as u64, 0).and_then(|()| out.write_all(&buffer))?,
            Err(error) => return Ok(Err(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_volume_leaves_time_for_the_others() {
        let mut budget = TimeBudget { limit: Duration::from_secs(60), spent: BTreeMap::new() };
        let (clock, needed, mut limits) =
            (std::cell::Cell::new(Instant::now()), Duration::from_secs(40), Vec::new());
        let errors = [("w1", false), ("w1", false), ("w1", true), ("w2", true)].map(|(node, is_last)| {
            let fetch = |limit: Duration| {
                limits.push(limit.as_secs());
                clock.set(clock.get() + limit.min(needed));
                Ok(if limit < needed { Err(anyhow!("timed out")) } else { Ok(Stats::default()) })
            };
            let fetched = budget.spend(node, is_last, || clock.get(), fetch).unwrap();
            fetched.err().map(|error| error.to_string().contains("backup.nodeTimeout"))
        });
        assert_eq!((errors, limits), ([Some(true), Some(true), Some(true), None], vec![30, 15, 15, 60]));
    }
}
