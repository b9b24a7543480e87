//! Clears away what a kubelet that was stopped halfway has left of pods that are gone: folders,
//! cgroups, logs.

use std::collections::BTreeSet;

use tracing::{debug, warn};

use super::Shared;
use crate::logs;

/// Uids of pods of which something is left on this node's disks or in its cgroups.
pub(super) fn find(shared: &Shared) -> BTreeSet<String> {
    let found = shared.volumes.pods().into_iter().chain(shared.cgroups.pods()).chain(shared.devices.pods());
    // Without a uid it would be the folder of all pods.
    found.chain(logs::pods(&shared.settings.pod_logs_dir)).filter(|uid| !uid.is_empty()).collect()
}

/// Removes all that is left of a pod without containers. After a failure it must be called again: the pod's
/// directory stays until its devices and volumes are released.
pub(super) async fn remove(shared: &Shared, uid: &str) -> Result<(), String> {
    shared.images.forget(uid);
    shared.devices.release(uid).await?;
    shared.volumes.forget(uid).await.map_err(|error| format!("cannot remove the pod's volumes: {error}"))?;
    let rest = async {
        shared.cgroups.remove(uid).await?;
        logs::remove(&shared.settings.pod_logs_dir, uid)
    };
    match rest.await {
        Ok(()) => debug!(uid, "nothing is left of the pod"),
        Err(error) => warn!(uid, %error, "cannot remove everything of a pod that is gone"),
    }
    Ok(())
}
