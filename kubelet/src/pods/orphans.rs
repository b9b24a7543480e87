//! Cleans up the directories, cgroups, devices and logs of orphaned pods. Upstream: `HandlePodCleanups`.

use std::collections::BTreeSet;

use tracing::warn;

use super::Shared;
use super::error::SyncError;
use crate::cri::logs;

/// The UIDs of the pods that have a directory, a cgroup, devices or logs on this node.
pub(super) fn find(shared: &Shared) -> BTreeSet<String> {
    let found = shared.volumes.pods().into_iter().chain(shared.cgroups.pods()).chain(shared.devices.pods());
    // An empty UID would name the directory of all pods.
    found.chain(logs::pods(&shared.settings.pod_logs_dir)).filter(|uid| !uid.is_empty()).collect()
}

/// Removes all that is left of a pod without containers. After a failure it must be called again: the pod's
/// directory stays until its devices and volumes are released.
pub(super) async fn remove(shared: &Shared, uid: &str) -> Result<(), SyncError> {
    shared.images.forget(uid);
    shared.devices.release(uid).await.map_err(SyncError::ReleaseDevices)?;
    shared.volumes.forget(uid).await.map_err(SyncError::RemoveVolumes)?;
    if let Err(error) = shared.cgroups.remove(uid).await {
        warn!(uid, %error, "cannot remove the cgroup of a deleted pod");
    }
    if let Err(error) = logs::remove(&shared.settings.pod_logs_dir, uid) {
        warn!(uid, %error, "cannot remove the logs of a deleted pod");
    }
    Ok(())
}
