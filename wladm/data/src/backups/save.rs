//! Writes an archive under a temporary name, reads it back, and only then gives it its name.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use proto::etcd::kv_client::KvClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{RangeRequest, SnapshotRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;
use wladm_host::node::host::Host;
use wladm_host::node::{data_links, members};

use super::archive::{Archive, Manifest};
use super::catalog::{self, Name};
use super::store_binary::{self, StoreBinary};
use super::{encryption, framing};
use crate::blocking::detached;

const PARTIAL_PREFIX: &str = ".wladm-backup-";
/// The age from which an empty temporary file has no writer that is about to lock it.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);
/// Timeout for each chunk of a snapshot. The store writes a checkpoint before the first.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(300);
/// Chunks of a snapshot that may wait to be written.
const MAX_QUEUED_CHUNKS: usize = 4;
/// A chunk holds up to 256 KiB and one more value.
const MAX_CHUNK_BYTES: usize = 64 << 20;

/// Writes the store's snapshot.
pub(crate) type Snapshot<'a> = &'a mut dyn FnMut(&mut dyn Write) -> Result<()>;
/// Writes the sections of volumes to a stream that ends in the file.
pub(crate) type Sections<'a> = Box<dyn FnOnce(&mut dyn Write, &File) -> Result<()> + 'a>;

/// Writes a verified archive into the configured directory of a control plane. It holds every write that was
/// acknowledged before the call. `reason` becomes part of its name.
pub async fn create(host: &Host, reason: &str) -> Result<PathBuf> {
    from_store(host, reason, None, |draft, snapshot| draft.write(snapshot)).await
}

/// As [`create`], but to `output` if that is given. `write` completes the archive, on a thread of its own.
pub(crate) async fn from_store<T: Send + 'static>(
    host: &Host,
    reason: &str,
    output: Option<&Path>,
    write: impl FnOnce(PartialArchive, Snapshot<'_>) -> Result<T> + Send + 'static,
) -> Result<T> {
    store_binary::ensure_windlass(host)?;
    let draft = PartialArchive::new(host, reason, output)?;
    let (keys, channel) = (draft.manifest.keys.clone(), members::channel(host, &host.machine)?);
    // A member that is cut off would give an old state. After a linearizable read it has caught up.
    let read = RangeRequest { key: "/".into(), count_only: true, ..RangeRequest::default() };
    members::call(KvClient::new(channel.clone()).range(read)).await.context(
        "this host's store member is down or reaches no quorum; `wladm backup --from-local-data` saves what it has",
    )?;

    let (send, mut chunks) = mpsc::channel::<Result<proto::etcd::SnapshotResponse>>(MAX_QUEUED_CHUNKS);
    let writer = detached(move || {
        write(draft, &mut |out| {
            while let Some(chunk) = chunks.blocking_recv() {
                out.write_all(&chunk?.blob)?;
            }
            Ok(())
        })
    });
    let fetch = async {
        let mut client = MaintenanceClient::new(channel).max_decoding_message_size(MAX_CHUNK_BYTES);
        let mut stream = members::call(client.snapshot(SnapshotRequest {})).await?;
        loop {
            let chunk =
                timeout(CHUNK_TIMEOUT, stream.message()).await.context("the store stopped sending")?;
            let Some(chunk) = chunk.map_err(|status| anyhow!("{}", status.message()))? else { break };
            send.send(Ok(chunk)).await.ok().context("the writer has failed")?;
        }
        ensure!(host.keys()? == keys, "the cluster's keys changed meanwhile: try again");
        Ok(())
    };
    if let Err(error) = fetch.await {
        // A writer that has failed reports its own error.
        let _ = send.send(Err(error)).await;
    }
    drop(send);
    writer.await
}

/// An archive that is being written. Dropping it removes the temporary file.
pub(crate) struct PartialArchive {
    host: Host,
    manifest: Manifest,
    path: PathBuf,
    /// `None` if the user chose the file's name.
    name: Option<Name>,
    partial: PathBuf,
    /// Locked, which distinguishes it from the file of a killed run.
    file: File,
}

impl PartialArchive {
    /// Creates the temporary file for `output`, which is a file or a directory; by default the configured directory.
    pub(crate) fn new(host: &Host, reason: &str, output: Option<&Path>) -> Result<Self> {
        let manifest = Manifest {
            created: Timestamp::now(),
            reason: reason.to_owned(),
            node: host.machine.name.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: host.cluster.clone(),
            keys: host.keys()?,
            has_volumes: false,
            ancestry: Some(catalog::ancestry(host)),
        };
        let name = Name::new(host, manifest.created, reason)?;
        let is_directory = |path: &Path| path.is_dir() || path.to_string_lossy().ends_with('/');
        let path = std::path::absolute(match output {
            Some(directory) if is_directory(directory) => directory.join(name.to_string()),
            Some(file) => file.to_owned(),
            None => catalog::directory(host).join(name.to_string()),
        })?;
        ensure!(output.is_none_or(|path| path != "-"), "an archive is read back, so it needs a file");
        ensure!(
            path.symlink_metadata().is_err(),
            "{} exists: remove it, or choose another name",
            path.display()
        );
        let directory = path.parent().context("an archive is in a directory")?;
        let partial = directory.join(format!("{PARTIAL_PREFIX}{:016x}", rand::random::<u64>()));
        let begin = || {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            remove_abandoned(directory);
            let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
            file.lock().map(|()| file)
        };
        let file = begin();
        if file.is_err() && output.is_none() {
            // The link to a missing disk fails as "File exists".
            data_links::ensure_present(host)?;
        }

        let file = file.with_context(|| format!("cannot write to {}", directory.display()))?;
        let name = output.is_none_or(is_directory).then_some(name);
        let draft = Self { host: host.clone(), manifest, path, name, partial, file };

        if let Some(name) = draft.name.as_ref().filter(|_| reason == catalog::SCHEDULED) {
            catalog::record_order(host, name)?;
        }
        Ok(draft)
    }

    /// Creates the temporary file for an unencrypted archive. If archives are meant to be encrypted, it avoids the
    /// configured directory, which may be shared.
    pub(crate) fn unencrypted(host: &Host, reason: &str) -> Result<Self> {
        let mut writer = host.clone();
        if !host.cluster.config.backup.recipients.is_empty() {
            writer.cluster.config.backup = Default::default();
        }
        let mut draft = Self::new(&writer, reason, None)?;
        draft.manifest.cluster = host.cluster.clone();
        Ok(draft)
    }

    /// Completes the archive with the snapshot that `fill` supplies, and returns its path. Blocks.
    pub(crate) fn write(mut self, fill: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<PathBuf> {
        self.fill(fill, None)?;
        self.publish(&self.path)?;
        Ok(self.path.clone())
    }

    /// Writes the temporary file, and reads it back. Blocks.
    pub(crate) fn fill(
        &mut self,
        snapshot: impl FnOnce(&mut dyn Write) -> Result<()>,
        sections: Option<Sections<'_>>,
    ) -> Result<Archive> {
        self.manifest.has_volumes = sections.is_some();
        let write = || {
            let manifest = serde_json::to_string(&self.manifest)?;
            let identities =
                encryption::write(&self.file, &self.host.cluster.config.backup, |out| match sections {
                    None => framing::write(out, &manifest, snapshot),
                    Some(sections) => {
                        framing::write_version(framing::VERSION, out, &manifest, snapshot, |out| {
                            sections(out, &self.file)
                        })
                    }
                })?;
            self.file.sync_all()?;

            let archive = Archive::open(&self.partial, identities)?;
            match StoreBinary::find(Some(&self.host)) {
                Ok(binary) => binary.verify(&archive).map(|_summary| ())?,
                Err(error) => eprintln!("warning: only the archive's checksums are verified: {error:#}"),
            }
            anyhow::Ok(archive)
        };
        write().with_context(|| format!("cannot write {}", self.path.display()))
    }

    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().expect("`new` has checked it")
    }

    /// The archive's path, with `suffix` after its reason unless the user chose the name.
    pub(crate) fn path_with(&self, suffix: &str) -> PathBuf {
        let Some(mut name) = self.name.clone() else { return self.path.clone() };
        name.reason += suffix;
        self.path.with_file_name(name.to_string())
    }

    /// Gives the filled archive its name, durably. Blocks.
    pub(crate) fn publish(&self, path: &Path) -> Result<()> {
        let directory = path.parent().unwrap_or(Path::new("/"));
        let published = publish(&self.partial, path).and_then(|()| Ok(File::open(directory)?.sync_all()?));
        published.with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Drop for PartialArchive {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.partial);
    }
}

/// Gives an archive its name, unless another writer has taken that meanwhile.
fn publish(partial: &Path, path: &Path) -> Result<()> {
    if fs::hard_link(partial, path).is_ok() {
        return Ok(fs::remove_file(partial)?);
    }

    // Some filesystems have no hard links.
    ensure!(path.symlink_metadata().is_err(), "the file was created meanwhile: choose another name");
    Ok(fs::rename(partial, path)?)
}

/// Removes the temporary files of killed runs.
pub(crate) fn remove_abandoned(directory: &Path) {
    let was_locked = |file: &fs::Metadata| {
        file.len() > 0
            || file.modified().is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER))
    };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_partial = entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX)
            && entry.metadata().is_ok_and(|metadata| metadata.is_file() && was_locked(&metadata));
        if is_partial && File::open(entry.path()).is_ok_and(|file| file.try_lock_shared().is_ok()) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_of_two_writers_does_not_replace_the_first_archive() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("archive");
        let results = ["first", "second"].map(|name| {
            fs::write(directory.path().join(name), name).unwrap();
            publish(&directory.path().join(name), &path).is_ok()
        });
        assert_eq!((results, fs::read_to_string(path).unwrap().as_str()), ([true, false], "first"));
    }
}
