//! The private directories in which volumes are unpacked, and in which restic keeps its cache. All functions block.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use tracing::warn;
use wladm_host::config::BackupConfig;
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::node::{data_links, mounts};

const PARENT: &str = ".windlass-restic";

/// A directory that is removed when this is dropped.
pub(super) struct Workspace {
    pub path: PathBuf,
    /// Locked, which distinguishes the directory from that of a killed run.
    pub directory: File,
}

impl Workspace {
    pub(super) fn new(host: &Host) -> Result<Self> {
        let parent = parent(host);
        let create = || {
            data_links::ensure_present(host)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&parent)?;
            ensure!(
                !mounts::outlasts_host(&parent),
                "it is on a network filesystem: set backup.restic.workDirectory to a local one"
            );
            remove_abandoned(host)?;

            // Until the new directory is locked, it looks abandoned.
            let creating = File::open(&parent)?;
            creating.lock_shared()?;
            let path = parent.join(format!("{:016x}", rand::random::<u64>()));
            DirBuilder::new().mode(0o700).create(&path)?;
            let directory = File::open(&path)?;
            directory.lock()?;
            Ok(Self { path, directory })
        };
        create().with_context(|| format!("cannot work in {}", parent.display()))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if let Err(error) = process::remove_tree(&self.path) {
            warn!("{error}");
        }
    }
}

/// Removes the directories of killed runs.
pub(crate) fn remove_abandoned(host: &Host) -> Result<()> {
    let parent = parent(host);
    let Ok(listing) = File::open(&parent) else { return Ok(()) };

    listing.lock()?;
    let lock = |(_, path)| {
        let directory = File::open(&path).ok()?;
        directory.try_lock().ok().map(|()| (path, directory))
    };
    let abandoned = Vec::from_iter(files::entries(&parent).into_iter().filter_map(lock));
    drop(listing);

    abandoned.iter().try_for_each(|(path, _)| Ok(process::remove_tree(path)?))
}

/// The default is not `backup.directory`, which others may share.
fn parent(host: &Host) -> PathBuf {
    let configured =
        host.cluster.config.backup.restic.as_ref().and_then(|restic| restic.work_directory.clone());
    host.path(configured.unwrap_or(BackupConfig::default().directory)).join(PARENT)
}
