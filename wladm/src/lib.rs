//! What wladm does on hosts and in clusters: `init`, `join`, the agent, certificates, backups and upgrades. It is the
//! counterpart of kubeadm's phases.
//!
//! The `wladm` binary (`wladm/bin`) and the lab (`lab`) are its only users; it is not a stable API.
//!
//! A command saves the host's state before its first change, so that it can be run again.
//!
//! - `commands`, `config`, `cluster`: host commands, the ClusterConfig, the cluster record and tokens
//! - `node`: a host's state, preflight checks and services
//! - `agent`, `health`: the local API load balancer, CSR approver, virtual IP and health checks
//! - `pki`, `certs`: CAs, renewal, rotation, revocation
//! - `backup`, `store`, `address`: backup and recovery
//! - `apply`, `fleet`: changes to all hosts, over SSH or through the agents
//! - `upgrade`, `releases`: rollout and rollback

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
