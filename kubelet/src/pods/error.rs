//! Why a sync or a resize of a pod failed.

use std::io;

use crate::cri::RuntimeError;
use crate::error::OperationError;

/// The result of a step of a sync.
pub(super) type Result<T, E = SyncError> = std::result::Result<T, E>;

/// A failed sync. The pod worker logs it and syncs again after a back-off.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Contained(#[from] process::ObjectFailure),
    #[error("cannot allocate the pod's user namespace")]
    UserNamespace(#[source] io::Error),
    #[error("cannot release the pod's volumes")]
    ReleaseVolumes(#[source] io::Error),
    #[error("cannot remove the pod's volumes")]
    RemoveVolumes(#[source] io::Error),
    #[error(transparent)]
    ReleaseDevices(OperationError),
    #[error("cannot create {0}")]
    LogDirectory(String, #[source] io::Error),
    #[error("containers still run after they were stopped")]
    StillRunning,
}

/// A resize that could not be actuated. The `PodResizeInProgress` condition shows it.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResizeError {
    #[error(
        "cannot decrease memory limits: attempting to set {what} memory limit ({limit}) below current usage ({usage})"
    )]
    BelowUsage { what: String, limit: i64, usage: u64 },
    #[error("cannot read the memory usage of container {0:?}")]
    ReadUsage(String, #[source] RuntimeError),
    #[error("cannot read the memory usage of container {0:?}: the runtime does not report it")]
    NoUsage(String),
    #[error("cannot resize container {0:?}")]
    Container(String, #[source] RuntimeError),
    #[error("the runtime rejected the pod's new resources")]
    Sandbox(#[source] RuntimeError),
    #[error("cannot resize the pod's cgroup")]
    Cgroup(#[source] io::Error),
}
