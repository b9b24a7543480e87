//! A proxy's copy of the watched objects in `--cache-dir`, from which it serves after a restart without an API server.
//!
//! A kind's file is a sequence of JSON pairs: whether the object exists, and the object. The last entry of a key counts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use client::projection::PartialMetadata;
use client::{Raw, RawKind, ReflectorEvent};
use serde_json::value::RawValue;
use tracing::warn;

use super::cluster::Kind;

/// A file is compacted once it has grown by half, and by this many bytes.
const MIN_GROWTH: u64 = 256 << 10;
/// A kind may take this fraction of the filesystem, which the container runtime needs too.
const SHARES: u128 = 32;

/// The file of one kind.
pub(super) struct Journal {
    path: PathBuf,
    /// The open file, and the size at which it is compacted; `None` before the first list and after an error.
    file: Option<(BufWriter<File>, u64)>,
}

impl Journal {
    pub(super) fn new(directory: &Path, kind: Kind) -> Self {
        let name = format!("{kind:?}").replace('(', "-").replace(')', "");
        Self { path: directory.join(format!("v1-{name}.json")), file: None }
    }

    /// Records an event. After an error the file is removed, so that outdated rules are never restored.
    pub(super) fn record(&mut self, event: &ReflectorEvent) {
        let result = match event {
            ReflectorEvent::Replaced(objects, _) => self.replace(objects),
            ReflectorEvent::Changed(change) => self.append(change.kind != RawKind::Deleted, &change.object),
        };
        if let Err(error) = result {
            warn!(path = %self.path.display(), %error, "cannot cache objects; a restart will need the API server");
            self.file = None;
            let _ = [&self.path, &self.path.with_extension("new")].map(fs::remove_file);
        }
    }

    /// The recorded objects. A last entry that a crash has cut short is left out.
    pub(super) fn read(&self) -> io::Result<Vec<Raw>> {
        let (bytes, mut objects) = (fs::read(&self.path)?, BTreeMap::new());
        for entry in serde_json::Deserializer::from_slice(&bytes).into_iter::<(bool, &RawValue)>() {
            let (exists, object) = match entry {
                Err(error) if error.is_eof() => break,
                entry => entry?,
            };
            let object = Raw::from(object.get().to_owned());
            objects.extend(
                PartialMetadata::parse(&object).map(|metadata| (metadata.key, exists.then_some(object))),
            );
        }
        Ok(objects.into_values().flatten().collect())
    }

    fn replace(&mut self, objects: &[Raw]) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let mut file =
            BufWriter::new(File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?);
        let stats = nix::sys::statvfs::fstatvfs(file.get_ref())?;
        let limit = u128::from(stats.blocks()) * u128::from(stats.fragment_size()) / SHARES;
        if objects.iter().map(|object| object.len() as u128).sum::<u128>() > limit {
            return Err(io::Error::other(format!("they exceed {limit} bytes, 1/{SHARES} of the filesystem")));
        }
        objects.iter().try_for_each(|object| write_entry(&mut file, true, object))?;
        file.flush()?;
        fs::rename(new, &self.path)?;
        let size = file.stream_position()?;
        self.file = Some((file, size + (size / 2).max(MIN_GROWTH)));
        Ok(())
    }

    fn append(&mut self, exists: bool, object: &[u8]) -> io::Result<()> {
        let Some((file, limit)) = &mut self.file else { return Ok(()) };
        write_entry(file, exists, object)?;
        file.flush()?;
        if file.stream_position()? > *limit { self.replace(&self.read()?) } else { Ok(()) }
    }
}

fn write_entry(file: &mut impl Write, exists: bool, object: &[u8]) -> io::Result<()> {
    write!(file, "[{exists},")?;
    file.write_all(object)?;
    file.write_all(b"]\n")
}

#[cfg(test)]
mod tests {
    use client::RawEvent;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_state_survives_compaction_and_a_torn_write() {
        let directory = tempfile::tempdir().unwrap();
        let object = |name: &str, size| {
            Raw::from(json!({"metadata": {"name": name}, "data": "x".repeat(size)}).to_string())
        };
        let mut journal = Journal::new(directory.path(), Kind::Service);
        assert!(journal.read().is_err());
        journal.record(&ReflectorEvent::Replaced(vec![object("a", 0), object("b", 0)], String::new()));
        for size in 20_000..=20_050 {
            journal.record(&ReflectorEvent::Changed(RawEvent {
                kind: RawKind::Modified,
                object: object("c", size),
            }));
        }
        journal.record(&ReflectorEvent::Changed(RawEvent { kind: RawKind::Deleted, object: object("b", 0) }));
        let path = directory.path().join("v1-Service.json");
        let written = fs::read_to_string(&path).unwrap();
        assert!((written.len() as u64) < 2 * MIN_GROWTH);
        fs::write(&path, written + "[true,{\"metad").unwrap();
        assert!(journal.read().unwrap() == [object("a", 0), object("c", 20_050)]);
    }
}
