//! One host and its view of the cluster: configuration, certificates, services and health checks. Upstream: kubeadm's
//! phases.
//!
//! This is the lowest layer of wladm. A command saves the host's state before its first change, so that it can be run
//! again.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod cluster;
pub mod cluster_file;
pub mod command;
pub mod config;
pub mod deadline;
pub mod files;
pub mod format;
pub mod health;
pub mod image;
pub mod kubeconfig;
pub mod machine;
pub mod network;
pub mod node;
pub mod operation;
pub mod orders;
pub mod pki;
pub mod progress;
pub mod prompt;
pub mod redaction;
pub mod releases;
pub mod setup;
pub mod store;
pub mod sudo;
pub mod suggestion;
pub mod task;
pub mod terminal;
pub mod text;
mod toml;

/// Runs a future on this thread alone: the lab's commands change namespaces, which a process with several threads may
/// not.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}
