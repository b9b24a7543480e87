//! Cleans up the directories, cgroups, devices and logs of orphaned pods. Upstream: `HandlePodCleanups`.

use std::collections::BTreeSet;

use tracing::warn;

use super::Shared;
use super::error::SyncError;
use crate::cri::logs;
use crate::spec::mirror;
use crate::status::allocation::Allocation;

/// The UIDs of the pods that have a directory, a cgroup, devices or logs on this node, except another cluster's.
/// `is_known` says which ones the API server or the runtime has; those are no orphans.
pub(super) fn find(shared: &Shared, is_known: impl Fn(&String) -> bool) -> BTreeSet<String> {
    let with_files = BTreeSet::from_iter(
        shared.volumes.pods().into_iter().chain(logs::pods(&shared.settings.pod_logs_dir)),
    );
    let mut found = BTreeSet::from_iter(shared.cgroups.pods().into_iter().chain(shared.devices.pods()));
    // `--root-dir` and `--pod-logs-dir` may hold directories that are no pod's.
    let is_admitted = |uid: &str| Allocation::is_saved(&shared.settings.pod_directory(uid));
    found.extend(with_files.iter().filter(|uid| is_uid(uid) || is_admitted(uid)).cloned());

    // An empty UID would name the directory of all pods.
    found.retain(|uid| !uid.is_empty() && !is_known(uid));
    // A pod of upstream's kubelet on this node would be in the runtime. A cgroup alone is left by a removal here.
    found.retain(|uid| {
        let is_foreign = with_files.contains(uid) && !is_admitted(uid) && shared.cgroups.has_processes(uid);
        if is_foreign {
            warn!(uid, "a pod of another kubelet and runtime runs on this host; leaving it alone");
        }
        !is_foreign
    });
    found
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

/// Whether `name` is a UUID, or the hash that a static pod has instead.
fn is_uid(name: &str) -> bool {
    mirror::is_static_uid(&name.replace('-', ""))
}
