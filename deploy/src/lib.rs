//! What wladm does on hosts and in clusters: `init`, `join`, the agent, certificates, backups and upgrades. It is the
//! counterpart of kubeadm's phases.
//!
//! The `wladm` binary (`deploy/wladm`) and the lab (`deploy/lab`) are its only users; it is not a stable API.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

pub mod addons;
pub mod address;
pub mod agent;
pub mod apply;
pub mod backup;
pub mod certs;
pub mod cluster;
pub mod command;
pub mod commands;
pub mod config;
pub mod federation;
pub mod files;
pub mod fleet;
pub mod format;
mod health;
pub mod image;
mod kubeconfig;
pub mod machine;
pub mod network;
pub mod node;
pub mod pki;
pub mod progress;
mod releases;
pub mod store;
pub mod support;
mod task;
pub mod text;
pub mod toml;
pub mod upgrade;

/// Runs a future on this thread alone: the lab's commands change namespaces, which a process with several threads may
/// not.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}
