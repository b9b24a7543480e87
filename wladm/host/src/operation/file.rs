//! A host's part of the lock: a file that names the holder, on which each of the holder's processes has a shared flock.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};

use super::Holder;

const LOCK: &str = "operation.lock";
/// Locked for an instant, so that testing [`LOCK`], naming its holder and sharing it are one step.
const GATE: &str = "operation.gate";

pub(super) enum Attempt {
    Locked(File),
    Busy(Holder),
}

pub(super) fn try_lock(directory: &Path, holder: &Holder) -> Result<Attempt> {
    let _gate = enter(directory)?;
    match read_holder(directory)? {
        Some(other) if other != *holder => return Ok(Attempt::Busy(other)),
        Some(_) => {}
        None => fs::write(directory.join(LOCK), serde_json::to_vec(holder)?)
            .with_context(|| format!("cannot write to {}", directory.display()))?,
    }

    let file = open(directory, LOCK)?;
    file.lock_shared()?;
    Ok(Attempt::Locked(file))
}

pub(super) fn holder(directory: &Path) -> Result<Option<Holder>> {
    let _gate = enter(directory)?;
    read_holder(directory)
}

fn enter(directory: &Path) -> Result<File> {
    let gate = open(directory, GATE)?;
    gate.lock()?;
    Ok(gate)
}

fn read_holder(directory: &Path) -> Result<Option<Holder>> {
    let file = open(directory, LOCK)?;
    match file.try_lock() {
        Ok(()) => Ok(file.unlock().map(|()| None)?),
        Err(TryLockError::WouldBlock) => serde_json::from_reader(file)
            .with_context(|| format!("another process has locked {}", directory.join(LOCK).display())),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// The file is private, since whoever can read a file can lock it.
fn open(directory: &Path, name: &str) -> Result<File> {
    let path = directory.join(name);
    fs::create_dir_all(directory)
        .and_then(|()| File::options().read(true).append(true).create(true).mode(0o600).open(&path))
        .with_context(|| format!("cannot open {}", path.display()))
}
