//! Writes an archive with the sections of all volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use wladm_host::node::host::Host;

use super::fetch::{Cause, Fetched, Sink, Source, Unsaved};
use super::plan::{Plan, Shares, owner};
use super::snapshots::Snapshots;
use super::spool::Spool;
use super::{Entry, Outcome, entries, failures};
use crate::backups::catalog::{self, INCOMPLETE, Name, SCHEDULED, VOLUMES};
use crate::backups::copies::{Holdings, Index, Retention};
use crate::backups::restic::Writer;
use crate::backups::save::{self, PartialArchive, Snapshot};
use crate::reserve::Reserve;
use crate::space;
use crate::volumes::model::Volume;
use crate::volumes::transfer::Transfers;
use crate::volumes::transfer::wire::{ChunkWriter, write_line};

/// A new archive with volumes.
pub(crate) struct Saved {
    pub path: PathBuf,
    pub volumes: Vec<Entry>,
    /// Why the archive is incomplete. It is not for lack of a volume that its own contents or size kept out.
    pub failure: Option<String>,
}

/// Writes a verified archive of the cluster's state and volumes, as [`save::from_store`] does.
pub(crate) async fn create(source: Source, reason: &str, output: Option<&Path>) -> Result<Saved> {
    let host = source.transfers.host.clone();
    let schedule = host.cluster.config.backup.volumes.as_ref().filter(|_| reason == SCHEDULED);
    let keep = schedule.map(|schedule| schedule.keep);
    let usual_directory = catalog::directory(&host);
    // An archive that the user takes away has the data itself.
    let restic = host.cluster.config.backup.restic.clone().filter(|_| output.is_none());

    let write = move |mut draft: PartialArchive, snapshot: Snapshot<'_>| {
        let directory = draft.directory().to_owned();
        let name = draft.path_with(VOLUMES).file_name().and_then(|name| Name::parse(name.to_str()?));
        let mut missing = BTreeSet::new();
        let sections = |out: &mut dyn Write, file: &File| {
            let plan = source.transfers.runtime.block_on(Plan::new(&source.transfers))?;
            if let Some(restic) = &restic {
                let archive = name.context("the archive has no name")?;
                let writer = Writer::open(&source.transfers, &restic.repository.0, archive)?;
                let mut sink = Snapshots::new(&source.transfers.host, writer, &plan, out)?;
                missing = source.copy_all(&plan, &mut sink)?;
                sink.finish();
                return write_line(out, &None::<Volume>);
            }

            let mut sink = Sections::new(&source.transfers.host, &plan, &directory, out, file)?;
            if let Some(keep) = keep {
                sink.leave_room_for_successors(&source.transfers, &plan, keep)?;
            }

            missing = source.copy_all(&plan, &mut sink)?;
            write_line(sink.out, &None::<Volume>)
        };
        let archive = draft.fill(snapshot, Some(Box::new(sections)))?;

        let volumes = entries(&archive)?;
        let failure = failures(volumes.iter().filter(|entry| missing.contains(entry.volume.name())));
        let path = draft.path_with(if failure.is_some() { INCOMPLETE } else { VOLUMES });
        if directory == usual_directory {
            // Once this process has dropped its key, it cannot read an encrypted archive again.
            Index::of(&archive, &volumes)?.write(&path)?;
        }
        draft.publish(&path)?;
        Ok(Saved { path, volumes, failure })
    };
    save::from_store(&host, reason, output, write).await
}

/// Puts the volumes into the archive itself. Nothing can be taken out of its stream again, so each waits in a [`Spool`]
/// until it is known to be a copy.
struct Sections<'a> {
    host: Host,
    directory: &'a Path,
    out: &'a mut dyn Write,
    /// The file in which `out` ends.
    file: &'a File,
    reserve: Reserve,
    /// In bytes.
    shares: Shares,
    /// The most bytes that one copy may have.
    volume_limit: u64,
    /// The namespaces that get no space, each with the bytes of the expired archives that stay for its sake.
    overdrawn: BTreeMap<String, u64>,
    received: Option<Spool>,
}

impl<'a> Sections<'a> {
    fn new(
        host: &Host,
        plan: &Plan,
        directory: &'a Path,
        out: &'a mut dyn Write,
        file: &'a File,
    ) -> Result<Self> {
        let reserve = Reserve::of(host)?;
        let shares = Shares::new(reserve.spare(file)?, plan.volumes());
        let overdrawn = BTreeMap::new();
        Ok(Self {
            host: host.clone(),
            directory,
            out,
            file,
            reserve,
            shares,
            volume_limit: u64::MAX,
            overdrawn,
            received: None,
        })
    }

    /// Keeps this archive from taking the space that the next copies need. Blocks.
    fn leave_room_for_successors(&mut self, transfers: &Transfers, plan: &Plan, keep: usize) -> Result<()> {
        let held = Holdings::scan(&self.host)?.archives.into_iter();
        let mut archives =
            BTreeMap::from_iter(held.filter_map(|(file, index)| Some((Name::parse(&file)?, index))));
        archives.retain(|name, _| name.reason.starts_with(SCHEDULED));

        let spare = self.reserve.spare(self.file)?;
        let used = archives.values().map(|index| index.bytes).sum();
        self.shares = Shares::new(scheduled_limit(spare, used, keep), plan.volumes());
        // The spool takes the space of one more copy.
        self.volume_limit = scheduled_limit(spare, used, keep.saturating_add(1));

        // No last copy is deleted, so only the lack of new ones keeps a namespace from pinning ever more archives.
        let retention = transfers.runtime.block_on(Retention::read(&transfers.client, keep))?;
        self.overdrawn = retention.overdrawn(&archives);
        self.overdrawn.retain(|_, bytes| *bytes > spare / 2);
        Ok(())
    }
}

impl Sink for Sections<'_> {
    fn receive(&mut self, volume: &Volume, tree: &mut dyn Read) -> Result<Fetched> {
        if let Some(bytes) = self.overdrawn.get(owner(volume)) {
            let error = anyhow!(
                "{} of expired archives stay for the last copies of its namespace's claims that are no longer saved: \
                 delete those claims, or those archives",
                space::display(*bytes)
            );
            return Ok(Err(Unsaved { cause: Cause::Share, error }));
        }

        // For a moment, the copy is both in the spool and in the archive.
        let limit =
            self.shares.available(volume).min(self.volume_limit).min(self.reserve.spare(self.file)? / 2);
        let filled =
            Spool::fill(self.directory, &self.host.cluster.config.backup, &self.reserve, limit, tree);
        Ok(filled.context("cannot write a temporary file")?.map(|(spool, stats)| {
            self.received = Some(spool);
            stats
        }))
    }

    fn record(&mut self, volume: &Volume, outcome: Outcome, progress: &dyn Fn()) -> Result<()> {
        write_line(self.out, volume)?;

        let mut chunks = ChunkWriter(self.out);
        if let (Some(spool), Outcome::Saved(_)) = (self.received.take(), &outcome) {
            spool.drain(|data| {
                progress();
                self.shares.spend(data.len() as u64);
                self.reserve.ensure(self.file, data.len() as u64, 0)?;
                chunks.write_all(data)
            })?;
        }
        chunks.finish()?;
        write_line(self.out, &outcome)
    }
}

/// How large a scheduled archive may be, so that `keep` of that size leave room for one more. The earlier ones have `used`
/// bytes.
fn scheduled_limit(spare: u64, used: u64, keep: usize) -> u64 {
    spare.min(spare.saturating_add(used) / (keep as u64).saturating_add(1))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use wladm_host::config::Component;

    use super::super::consistency::SavedCopy;
    use super::super::plan::tests::volume;
    use super::super::read_sections;
    use super::*;
    use crate::volumes::transfer::tree;

    #[test]
    fn a_copy_that_is_too_large_unreadable_or_disowned_takes_no_space() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--eviction-hard=".to_owned()]);
        host.cluster.config.backup.recipients = vec![age::pq::Identity::generate().to_public().to_string()];
        let [small, large] = [1000, 50_000].map(|bytes| {
            let source = tempfile::tempdir().unwrap();
            std::fs::write(source.path().join("f"), Vec::from_iter((0..bytes).map(|_| rand::random::<u8>())))
                .unwrap();
            let mut data = Vec::new();
            tree::pack(source.path(), Timestamp::MAX, &mut data).unwrap();
            data
        });
        let plan = Plan { groups: vec![vec![volume("a")], vec![volume("b")]] };
        let file = tempfile::tempfile_in(root.path()).unwrap();
        let mut out = Vec::new();
        let mut sink = Sections::new(&host, &plan, root.path(), &mut out, &file).unwrap();
        sink.shares = Shares::new(80_000, plan.volumes());

        for (namespace, data, is_confirmed, expected) in [
            ("a", &large[..], true, Some(Cause::Share)),
            ("a", &small[..900], true, Some(Cause::Node)),
            ("a", &small[..], false, None),
            ("b", &large[..], true, None),
        ] {
            let volume = volume(namespace);
            let fetched = sink.receive(&volume, &mut &data[..]).unwrap();
            assert_eq!(fetched.as_ref().err().map(|unsaved| unsaved.cause), expected);

            let outcome = match fetched {
                Ok(stats) if is_confirmed => Outcome::Saved(SavedCopy { stats, ..SavedCopy::default() }),
                _ => Outcome::Failed(String::new()),
            };
            sink.record(&volume, outcome, &|| {}).unwrap();
        }

        write_line(&mut out, &None::<Volume>).unwrap();
        let mut sections = Vec::new();
        read_sections(&mut &out[..], &mut |_, data| {
            let mut bytes = Vec::new();
            data.read_to_end(&mut bytes).unwrap();
            sections.push(bytes);
        })
        .unwrap();
        assert!(sections == [vec![], vec![], vec![], large]);
        assert_eq!(root.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn archives_of_the_largest_size_leave_the_next_one_as_much() {
        let mut held = std::collections::VecDeque::new();
        for _ in 0..10 {
            let used = held.iter().sum();
            held.push_front(scheduled_limit(400 - used, used, 3));
            held.truncate(3);
            assert_eq!(held[0], 100);
        }
    }
}
