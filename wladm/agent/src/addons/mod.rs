//! Add-ons: the manifests, charts and image archives that a host's agent installs from two directories. Upstream:
//! `kube-addon-manager`.

pub mod directory;
mod helm;
mod helm_record;
pub(crate) mod images;
pub(crate) mod inventory;
pub mod manifest;
mod objects;
mod reconciler;
pub mod report;
mod schedule;
mod summary;
#[cfg(test)]
mod tests;

use client::Client;
use process::Drain;
use tokio::sync::watch;
use wladm_host::task::{HostWatch, spawn_restarting};

pub const MANIFESTS: &str = "/var/lib/windlass/manifests";
pub const IMAGES: &str = "/var/lib/windlass/images";
/// The directories whose changes the agent must notice.
pub(crate) const DIRECTORIES: [&str; 2] = [MANIFESTS, IMAGES];

/// Starts the agent's tasks. Without files they have no timer or watch of their own.
pub(crate) fn spawn(client: &Client, current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    let own = (current.clone(), changes.clone());
    spawn_restarting(drain, "image-archives", move || images::run(own.0.clone(), own.1.clone()));
    if current.borrow().machine.control_plane {
        let own = (client.clone(), current.borrow().clone(), changes.clone());
        spawn_restarting(drain, "manifests", move || {
            reconciler::run(own.0.clone(), own.1.clone(), own.2.clone())
        });
    }
}
