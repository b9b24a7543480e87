//! What wladm does on hosts and in clusters: `init`, `join`, the agent, certificates, backups and upgrades. It is the
//! counterpart of kubeadm's phases.
//!
//! The `wladm` binary (`wladm/bin`) and the lab (`lab`) are built on it.
//!
//! A command saves the host's state before its first change, so that it can be run again.
//!
//! There are three layers, and none imports one above it:
//!
//! 1. `commands`: every command, with its flags and output
//! 2. `agent`: the tasks of the service that runs on each host
//! 3. the other modules, such as `node` (a host's state and services), `cluster` (its record and tokens) and `config`

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod agent;
mod backups;
pub mod cluster;
pub mod command;
pub mod commands;
pub mod config;
mod deadline;
pub mod files;
pub mod format;
mod health;
pub mod image;
mod kubeconfig;
pub mod machine;
pub mod network;
pub mod node;
pub mod operation;
mod orders;
pub mod pki;
pub mod progress;
pub mod releases;
pub mod store;
pub mod sudo;
pub mod suggestion;
mod task;
mod terminal;
pub mod text;
pub mod toml;
mod volumes;

/// Runs a future on this thread alone: the lab's commands change namespaces, which a process with several threads may
/// not.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}
