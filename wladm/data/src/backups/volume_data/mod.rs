//! The data of local volumes in an archive. A control plane fetches it from the nodes' agents and sends it back, so no
//! node needs S3 credentials or a private key, or sees another node's data.
//!
//! Each volume is a section: its PersistentVolume as a line of JSON, its [tree](crate::volumes::transfer::tree) in chunks, and its [`Outcome`]. The
//! line `null` ends the sections.

pub(crate) mod stop;
pub mod stranded;

pub(crate) mod pause;
pub(crate) mod staging;

mod consistency;
mod events;
mod fetch;
mod plan;
mod resumption;
mod save;
mod snapshots;
mod spool;
#[cfg(test)]
mod testing;

use std::io::{BufRead, Read};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use wladm_host::terminal::excerpt;

pub(crate) use self::consistency::Consistency;
use self::consistency::SavedCopy;
pub(crate) use self::fetch::Source;
pub(crate) use self::pause::PodStopper;
pub(crate) use self::save::create;
use super::restic::Snapshot;
use crate::backups::archive::Archive;
use crate::space;
use crate::volumes::model::Volume;
use crate::volumes::transfer::tree;
use crate::volumes::transfer::wire::{ChunkReader, read_line};

const MAX_VOLUMES: usize = 100_000;

/// A volume in an archive.
pub(crate) struct Entry {
    volume: Volume,
    pub outcome: Outcome,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Outcome {
    Saved(SavedCopy),
    /// The section's data is never restored. It is empty, or partial in an earlier release's archive.
    Failed(String),
    /// The volume is shared, or not of the built-in provisioner.
    Foreign,
}

impl Entry {
    /// The PersistentVolume, as it was at the backup.
    pub(crate) fn volume(&self) -> &Volume {
        &self.volume
    }

    /// The bytes of the copy, before compression; `None` if the volume was not saved.
    pub(crate) fn saved_bytes(&self) -> Option<u64> {
        self.copy().map(|copy| copy.stats.bytes)
    }

    /// `None` if the volume was not saved.
    pub(crate) fn consistency(&self) -> Option<Consistency> {
        self.copy().map(SavedCopy::consistency)
    }

    /// Where the data is, if not in the archive.
    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.copy()?.snapshot.as_deref()
    }

    /// Why a local volume was not saved.
    pub(crate) fn failure(&self) -> Option<&str> {
        match &self.outcome {
            Outcome::Failed(why) => Some(why),
            Outcome::Saved(_) | Outcome::Foreign => None,
        }
    }

    pub(crate) fn copy(&self) -> Option<&SavedCopy> {
        match &self.outcome {
            Outcome::Saved(copy) => Some(copy),
            Outcome::Failed(_) | Outcome::Foreign => None,
        }
    }
}

/// The volumes in an archive. Reads all of it. Blocks.
pub(crate) fn entries(archive: &Archive) -> Result<Vec<Entry>> {
    visit_entries(archive, &mut |_, _| {})
}

/// As [`entries`], but a copy counts as saved only if its tree can be read. Earlier releases did not check that.
pub(crate) fn verified_entries(archive: &Archive) -> Result<Vec<Entry>> {
    let mut trees = Vec::new();
    let mut entries = visit_entries(archive, &mut |_, data| trees.push(tree::verify(data)))?;

    for (entry, tree) in entries.iter_mut().zip(trees) {
        if let (Outcome::Saved(SavedCopy { snapshot: None, .. }), Err(error)) = (&entry.outcome, tree) {
            entry.outcome = Outcome::Failed(excerpt(&format!("its data cannot be read: {error:#}")));
        }
    }
    Ok(entries)
}

fn visit_entries(archive: &Archive, visit: &mut dyn FnMut(usize, &mut dyn Read)) -> Result<Vec<Entry>> {
    if !archive.manifest.has_volumes {
        return Ok(Vec::new());
    }
    let entries = read_sections(&mut archive.volume_sections()?, visit);
    entries.with_context(|| format!("cannot use {}: its volumes are damaged", archive.path.display()))
}

/// Reads all sections, and passes the index and the data of each to `visit`.
pub(crate) fn read_sections(
    input: &mut dyn BufRead,
    visit: &mut dyn FnMut(usize, &mut dyn Read),
) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    while let Some(volume) = read_line(input)? {
        ensure!(entries.len() < MAX_VOLUMES, "there are more than {MAX_VOLUMES} volumes");
        let mut data = ChunkReader::new(input);
        visit(entries.len(), &mut data);
        data.finish()?;
        entries.push(Entry { volume, outcome: read_line(input)? });
    }
    Ok(entries)
}

/// A table of the volumes, with the consistency of each copy.
pub(crate) fn describe(entries: &[Entry]) -> String {
    if entries.is_empty() {
        return "The cluster had no persistent volumes.".to_owned();
    }
    let width = entries.iter().map(|entry| entry.volume.label().len()).max().unwrap_or_default().max(5);
    let row = |claim: &str, node: &str, size: &str, copy: &str| {
        format!("{claim:<width$}  {node:<16}{size:>10}  {copy}")
    };

    let mut entries = Vec::from_iter(entries);
    entries.sort_by_cached_key(|entry| entry.volume.label());
    let rows = entries.iter().map(|entry| {
        let copy = match &entry.outcome {
            Outcome::Saved(copy) => match &copy.snapshot {
                Some(snapshot) => format!("{copy}; restic snapshot {}", snapshot.id),
                None => copy.to_string(),
            },
            Outcome::Failed(why) => format!("NOT SAVED: {why}"),
            Outcome::Foreign => "not included: not a built-in local volume".to_owned(),
        };
        let size = entry.saved_bytes().map_or("-".to_owned(), space::display);
        row(&entry.volume.label(), entry.volume.node().unwrap_or("-"), &size, &copy)
    });
    Vec::from_iter([row("CLAIM", "NODE", "SIZE", "COPY")].into_iter().chain(rows)).join("\n")
}

/// A message if a local volume was not saved.
pub(crate) fn failures<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Option<String> {
    let mut failed = entries.into_iter().filter_map(|entry| {
        Some(format!("the archive lacks the volume {} ({})", entry.volume.label(), entry.failure()?))
    });
    let first = failed.next()?;
    Some(match failed.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sections_of_format_version_2_open() {
        let sections =
            std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../testdata/backup-volumes-v2")).unwrap();
        let staging = tempfile::tempdir().unwrap();
        let mut roots = Vec::new();
        let entries = read_sections(&mut &sections[..], &mut |_, data| {
            roots.extend(tree::unpack(data, staging.path()))
        });
        assert!(failures(&entries.unwrap()).unwrap().contains("default/lost"));
        for name in ["file", "hard", "soft"] {
            assert_eq!(std::fs::read_to_string(roots[0].join(name)).unwrap(), "hello\n");
        }
        assert!(
            (0..sections.len())
                .step_by(37)
                .all(|end| read_sections(&mut &sections[..end], &mut |_, _| {}).is_err())
        );
    }
}
