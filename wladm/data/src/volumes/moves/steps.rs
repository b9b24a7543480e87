//! What a node does to its copy of a volume. Each step is durable when it returns, and harmless if it comes late.

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Creates the work directory.
    Prepare,
    /// Takes the source's copy away from pods, for good unless it is installed again.
    Fence,
    /// Fails unless the node has a copy that it can install. Changes no copy.
    Confirm,
    /// Gives the copy to pods, and removes the work directory.
    Install { must_exist: bool },
    /// Removes the work directory with the copy in it.
    Discard,
}

/// Where a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// At the volume's path. While that is missing, the kubelet starts no pod.
    Live,
    /// In the move's work directory.
    Staged,
}

/// One volume's files on one node.
pub(super) trait Disk {
    fn exists(&self, place: Place) -> Result<bool>;
    fn has_work_directory(&self) -> Result<bool>;
    fn create_work_directory(&self) -> Result<()>;
    fn remove_work_directory(&self) -> Result<()>;
    fn rename(&self, from: Place, to: Place) -> Result<()>;
    /// Makes the three operations above durable.
    fn sync_names(&self) -> Result<()>;
    /// Makes the staged copy durable.
    fn sync_data(&self) -> Result<()>;
    fn ensure_unused(&self) -> Result<()>;
    /// Unmounts a sized volume.
    fn unmount(&self) -> Result<()>;
}

pub(super) fn run(disk: &impl Disk, step: Step) -> Result<()> {
    match step {
        Step::Prepare => disk.create_work_directory()?,
        Step::Fence => {
            ensure!(disk.has_work_directory()?, "the move has ended");
            ensure!(!disk.exists(Place::Staged)?, "its work directory has an earlier copy: move that away");
            disk.ensure_unused()?;
            disk.unmount()?;
            disk.rename(Place::Live, Place::Staged)?;
            // The kubelet records a user before it looks for the path, so one of the two sees the other.
            disk.ensure_unused()?;
        }
        Step::Confirm => return ensure_installable(disk, true),
        Step::Install { must_exist } => {
            ensure_installable(disk, must_exist)?;
            if disk.exists(Place::Staged)? {
                disk.rename(Place::Staged, Place::Live)?;
            }
            disk.sync_names()?;
            disk.remove_work_directory()?;
        }
        Step::Discard => disk.remove_work_directory()?,
    }
    disk.sync_names()
}

/// Runs `transfer` into the work directory. The sync is no request of its own, which would succeed after a reboot.
pub(super) async fn receive(disk: &impl Disk, transfer: impl Future<Output = Result<()>>) -> Result<()> {
    ensure!(disk.has_work_directory()?, "the move has ended");
    transfer.await?;
    disk.sync_data()
}

fn ensure_installable(disk: &impl Disk, must_exist: bool) -> Result<()> {
    match (disk.exists(Place::Staged)?, disk.exists(Place::Live)?) {
        (true, true) => bail!("other data has taken the volume's place: move that away"),
        (false, false) if must_exist => bail!("the data is missing: check that its disk is mounted"),
        _ => Ok(()),
    }
}
