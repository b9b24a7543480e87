//! Puts the volumes into a restic repository. Their sections in the archive have no data, and name the snapshots.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};

use anyhow::{Error, Result, ensure};
use nix::libc::{E2BIG, EFBIG, EMLINK, ENAMETOOLONG, EOPNOTSUPP, ERANGE};
use tracing::warn;
use wladm_host::config::ResticLocation;
use wladm_host::node::host::Host;

use super::Outcome;
use super::consistency::{Consistency, SavedCopy};
use super::fetch::{Cause, Fetched, Sink, Unsaved};
use super::plan::{Plan, Shares};
use crate::backups::restic::{Unkeepable, Unpacked, Writer};
use crate::reserve::Reserve;
use crate::space;
use crate::volumes::model::Volume;
use crate::volumes::transfer::wire::{ChunkWriter, write_line};

pub(super) struct Snapshots<'a> {
    writer: Writer,
    out: &'a mut dyn Write,
    /// `None` for a bucket, whose space has no known limit.
    disk: Option<Disk>,
    received: Option<Unpacked>,
}

/// The disk of a repository in a directory.
struct Disk {
    directory: File,
    reserve: Reserve,
    /// In bytes.
    shares: Shares,
    /// Whether restic has failed, and may have left data that no snapshot uses.
    has_leftovers: bool,
}

impl<'a> Snapshots<'a> {
    pub(super) fn new(host: &Host, writer: Writer, plan: &Plan, out: &'a mut dyn Write) -> Result<Self> {
        let disk = match &writer.repository.location {
            ResticLocation::Bucket(_) => None,
            ResticLocation::Directory(path) => {
                let directory = File::open(path)?;
                let reserve = Reserve::of(host)?;
                let shares = Shares::new(reserve.spare(&directory)?, plan.volumes());
                Some(Disk { directory, reserve, shares, has_leftovers: false })
            }
        };
        Ok(Self { writer, out, disk, received: None })
    }

    /// Frees the space of the abandoned copies. On a full disk, no snapshot would ever expire and have that done.
    pub(super) fn finish(self) {
        if self.disk.is_some_and(|disk| disk.has_leftovers)
            && let Err(error) = self.writer.repository.remove_unused()
        {
            warn!("cannot free the space of an abandoned snapshot: {error:#}");
        }
    }

    /// How many more bytes the repository's disk can take.
    fn spare(&self) -> io::Result<u64> {
        self.disk.as_ref().map_or(Ok(u64::MAX), |disk| disk.reserve.spare(&disk.directory))
    }
}

impl Sink for Snapshots<'_> {
    fn receive(&mut self, _: &Volume, tree: &mut dyn Read) -> Result<Fetched> {
        Ok(match self.writer.receive(tree)? {
            Ok(unpacked) => Ok(self.received.insert(unpacked).stats),
            Err(error) => Err(Unsaved { cause: cause_of(&error), error }),
        })
    }

    fn keep(
        &mut self,
        volume: &Volume,
        copy: &mut SavedCopy,
        progress: &dyn Fn(),
    ) -> Result<Result<(), Unsaved>> {
        let unpacked = self.received.take().expect("a copy follows its tree");
        let before = self.spare()?;
        // The other half is for the next backup, in which the other namespaces come first.
        let limit = self.disk.as_mut().map_or(u64::MAX, |disk| disk.shares.available(volume).min(before / 2));

        let used = Cell::new(0);
        let mebibytes = Cell::new(0);
        let watch = |read: u64| {
            // A restic that waits for its bucket must keep no pod paused.
            if mebibytes.replace(read >> 20) != read >> 20 {
                progress();
            }

            used.set(before.saturating_sub(self.spare()?));
            ensure!(
                used.get() < limit,
                "it needs more than {}, its share of the repository's disk",
                space::display(limit)
            );
            Ok(())
        };
        let stored =
            self.writer.store(unpacked, volume, copy.consistency() == Consistency::Consistent, &watch);

        let used = used.get();
        if let Some(disk) = &mut self.disk {
            disk.shares.spend(used);
            disk.has_leftovers |= stored.is_err();
        }
        match stored {
            Ok(snapshot) => copy.snapshot = Some(Box::new(snapshot)),
            Err(error) if used >= limit => return Ok(Err(Unsaved { cause: Cause::Share, error })),
            Err(error) => {
                // Without a repository, the other volumes' pods would be paused in vain.
                self.writer.repository.probe()?;
                return Ok(Err(Unsaved { cause: Cause::Node, error }));
            }
        }
        Ok(Ok(()))
    }

    fn record(&mut self, volume: &Volume, outcome: Outcome, _: &dyn Fn()) -> Result<()> {
        self.received = None;

        write_line(self.out, volume)?;
        ChunkWriter(self.out).finish()?;
        write_line(self.out, &outcome)
    }
}

/// Whose doing it is that a tree was not unpacked.
fn cause_of(error: &Error) -> Cause {
    let io = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    // This host's filesystem may have lower limits than the volume's.
    let exceeds_filesystem = io
        .and_then(io::Error::raw_os_error)
        .is_some_and(|code| [E2BIG, EFBIG, EMLINK, ENAMETOOLONG, EOPNOTSUPP, ERANGE].contains(&code));

    if exceeds_filesystem || error.is::<Unkeepable>() {
        Cause::Volume
    } else if io.is_some_and(|io| io.kind() == ErrorKind::StorageFull) {
        Cause::Share
    } else {
        Cause::Node
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::super::plan::tests::volume;
    use super::super::read_sections;
    use super::*;
    use crate::backups::restic::tests::Fixture;

    #[test]
    fn only_a_whole_tree_that_its_node_has_confirmed_becomes_a_snapshot() {
        let fixture = Fixture::new();
        let whole = fixture.tree("echo row > f").1;
        let odd_link = fixture.tree("ln -s $'\\xff' link").1;
        let sparse = fixture.tree("truncate -s 15T f").1;
        let linked = fixture.tree("truncate -s 1G f; for i in {1..20}; do ln f $i; done").1;
        let plan = Plan { groups: vec![vec![volume("a")]] };
        let mut out = Vec::new();
        let writer = fixture.writer(&fixture.archive(Timestamp::now()));
        let mut sink = Snapshots::new(&fixture.host, writer, &plan, &mut out).unwrap();

        for (data, is_confirmed, share, expected) in [
            (&whole[..whole.len() - 1], true, u64::MAX, Some(Cause::Node)),
            (&odd_link[..], true, u64::MAX, Some(Cause::Volume)),
            (&linked[..], true, u64::MAX, Some(Cause::Volume)),
            (&sparse[..], true, u64::MAX, Some(Cause::Share)),
            (&whole[..], false, u64::MAX, Some(Cause::Node)),
            (&whole[..], true, 0, Some(Cause::Share)),
            (&whole[..], true, u64::MAX, None),
        ] {
            let volume = volume("a");
            sink.disk.as_mut().unwrap().shares = Shares::new(share, plan.volumes());
            let mut copy = SavedCopy::default();
            let cause = match sink.receive(&volume, &mut &data[..]).unwrap() {
                Err(unsaved) => Some(unsaved.cause),
                Ok(_) if !is_confirmed => Some(Cause::Node),
                Ok(_) => sink.keep(&volume, &mut copy, &|| {}).unwrap().err().map(|unsaved| unsaved.cause),
            };
            assert_eq!(cause, expected);

            let outcome = cause.map_or(Outcome::Saved(copy), |_| Outcome::Failed(String::new()));
            sink.record(&volume, outcome, &|| {}).unwrap();
        }

        // A restic that is stopped leaves packs that are in no index.
        let leftover = fixture.path.join("data/00").join("0".repeat(64));
        std::fs::create_dir_all(fixture.path.join("data/00")).unwrap();
        std::fs::write(&leftover, "pack").unwrap();
        sink.finish();
        assert!(!leftover.exists());
        fixture.repository().check(1, 1).unwrap();

        write_line(&mut out, &None::<Volume>).unwrap();
        let entries =
            read_sections(&mut &out[..], &mut |_, data| assert_eq!(data.read(&mut [0]).unwrap(), 0));
        let snapshots = Vec::from_iter(entries.unwrap().iter().filter_map(|entry| entry.snapshot().cloned()));
        let listed = fixture.repository().list().unwrap();
        assert_eq!((snapshots.len(), listed.len()), (1, 1));
        assert!(listed[0].is(&snapshots[0], "pvc-1"));
    }
}
