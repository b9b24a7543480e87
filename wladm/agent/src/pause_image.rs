//! Makes the pause image durable in the snapshotters that the service `pause-image` does not unpack it for. containerd
//! would unpack it for the first pod without a sync, and after a power cut no pod could start.

use std::collections::BTreeSet;

use anyhow::Result;
use process::Drain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use wladm_host::node::host::Host;
use wladm_host::node::runtime::{images, snapshotters};
use wladm_host::task::{HostWatch, spawn_restarting};

/// Starts the task.
pub(crate) fn spawn(current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    let (current, changes) = (current.clone(), changes.clone());
    spawn_restarting(drain, "pause-image", move || run(current.clone(), changes.clone()));
}

async fn run(mut current: HostWatch, mut changes: watch::Receiver<()>) -> Result<()> {
    let mut synced = BTreeSet::new();
    loop {
        let host = current.borrow_and_update().clone();
        synced = spawn_blocking(move || reconcile(&host, &synced)).await?;
        tokio::select! {
            changed = current.changed() => changed?,
            changed = changes.changed() => changed?,
        }
    }
}

/// Returns the names and roots of the snapshotters that now have the image on disk.
fn reconcile(host: &Host, synced: &BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
    let unpack = |snapshotter: &str| {
        images::unpack_pause(host, snapshotter)
            .inspect(|()| info!(snapshotter, "synced the pause image"))
            .inspect_err(|error| warn!(snapshotter, "cannot unpack the pause image; retrying: {error:#}"))
    };
    snapshotters::custom_roots(host)
        .into_iter()
        .filter(|one| synced.contains(one) || unpack(&one.0).is_ok())
        .collect()
}
