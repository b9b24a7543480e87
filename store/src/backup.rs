//! The snapshot file of `etcdctl snapshot save`: the state's frames, and a SHA-256 at the end.

use std::path::Path;

use base16ct::HexDisplay;
use bytes::{Buf, Bytes};
use proto::etcd::SnapshotResponse;
use sha2::{Digest, Sha256};
use thiserror::Error;
use tonic::Status;

use crate::engine::{Engine, EngineError};
use crate::format::{self, NewerFormat};
use crate::shared::Shared;
use crate::state::{State, StateError, StateLoad};

const MAGIC: &[u8; 8] = &format::SNAPSHOT.magic();
/// etcd's tools expect the checksum after a whole number of these pages.
const PAGE: usize = 512;
/// Bytes of the checksum.
const CHECKSUM_BYTES: usize = 32;
const STORAGE_VERSION: &str = "3.6.0";

/// Why a snapshot could not be streamed.
#[derive(Debug, Error)]
pub(crate) enum BackupError {
    #[error("the member is shutting down")]
    Stopped,
    #[error("the client has disconnected")]
    ClientGone,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// What is wrong with a snapshot file.
#[derive(Debug, Error)]
pub(crate) enum RestoreError {
    #[error("cannot read the snapshot")]
    Read(#[from] std::io::Error),
    #[error("this is not a snapshot of this store; one that etcd made cannot be used")]
    Foreign,
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    #[error("the snapshot is damaged: its checksum does not match")]
    Damaged,
    #[error("the snapshot cannot be used")]
    Frames(#[from] StateError),
}

/// Reads a snapshot file. Returns the state, and the checksum that identifies the snapshot.
pub(crate) fn read(path: &Path) -> Result<(State, String), RestoreError> {
    let bytes = Bytes::from(std::fs::read(path)?);
    format::SNAPSHOT.check_magic(&bytes)?;
    let content = bytes
        .len()
        .checked_sub(CHECKSUM_BYTES)
        .filter(|_| bytes.starts_with(MAGIC))
        .ok_or(RestoreError::Foreign)?;
    let sum = Sha256::digest(&bytes[..content]);
    if sum[..] != bytes[content..] {
        return Err(RestoreError::Damaged);
    }
    let mut rest = bytes.slice(MAGIC.len()..content);
    let mut load = StateLoad::default();
    while let Ok(length @ 1..) = rest.try_get_u32_le() {
        if length as usize > rest.len() {
            return Err(RestoreError::Damaged);
        }
        load.feed(&rest.split_to(length as usize))?;
    }
    Ok((load.finish().ok_or(RestoreError::Damaged)?, format!("{:x}", HexDisplay(&sum))))
}

/// Gives `put` a snapshot of these frames: magic, frames with their lengths, an empty frame, zeros up to a whole
/// page. Returns the SHA-256 that must follow.
pub(crate) fn encode<E>(
    frames: impl Iterator<Item = Result<Bytes, E>>,
    mut put: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<Bytes, E> {
    let (mut sum, mut length) = (Sha256::new(), MAGIC.len());
    let mut put = |bytes: Bytes| {
        sum.update(&bytes);
        put(bytes)
    };
    put(Bytes::from_static(MAGIC))?;
    for frame in frames {
        let frame = frame?;
        length += 4 + frame.len();
        put(Bytes::copy_from_slice(&(frame.len() as u32).to_le_bytes()))?;
        put(frame)?;
    }
    // The empty frame is part of the zeros.
    put(vec![0; (length + 4).next_multiple_of(PAGE) - length].into())?;
    Ok(Bytes::copy_from_slice(&sum.finalize()))
}

/// Writes the current state as a snapshot. Stops early once `deliver` returns false.
pub(crate) fn write(
    shared: &Shared,
    engine: &dyn Engine,
    deliver: &mut dyn FnMut(Result<SnapshotResponse, Status>) -> bool,
) -> Result<(), BackupError> {
    let index = shared.housekeeping.checkpoint_now().recv().map_err(|_| BackupError::Stopped)?;
    let mut send = |blob: Bytes, remaining_bytes: u64| {
        let version = STORAGE_VERSION.to_owned();
        let response = SnapshotResponse { header: shared.header(0), remaining_bytes, blob, version };
        deliver(Ok(response)).then_some(()).ok_or(BackupError::ClientGone)
    };
    let frames = engine.load(index)?.map(|frame| frame.map_err(BackupError::from));
    let sum = encode(frames, |blob| send(blob, 1))?;
    send(sum, 0)
}
