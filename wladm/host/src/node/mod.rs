//! What makes a host a node: its state, files and services, in a lab as on a real host.

pub mod address;
pub mod http_proxy;
pub mod ingress;
pub mod leaves;
pub mod preflight;
pub mod probe;
pub mod release;
pub mod renewal;
pub mod runtime;
pub mod selinux;
pub mod services;
pub mod settings;
pub mod store_user;
pub mod supervisor;

mod acme;
mod connect;
pub mod crash_loop;
pub mod data_directory;
pub mod data_links;
pub mod data_move;
pub mod hardened;
mod help;
pub mod host;
pub mod journal;
pub mod members;
pub mod mounts;
pub(crate) mod nat;
pub mod pod_traces;
mod scheduler;
mod wildcards;

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use help::help_lacks;
pub use host::StoreStart;
pub use host::lock;

/// A binary that a node keeps running, or runs once at each boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name in status output and log files.
    pub name: String,
    /// A path, or a name to look up in PATH.
    #[serde(rename = "program")]
    pub binary: PathBuf,
    /// The command line after the binary.
    pub arguments: Vec<String>,
    /// Whether it is a one-shot service, which is not restarted after it succeeds.
    pub once: bool,
    /// All of these must hold before it starts. Under systemd the units give the order instead.
    pub after: Vec<Condition>,
}

/// What a service waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// This Unix socket accepts connections.
    Socket(PathBuf),
    /// This TCP address accepts connections.
    Port(SocketAddr),
    /// The one-shot service of this name has succeeded.
    Finished(String),
}

/// The binaries that a node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binaries {
    /// The directory of the Windlass binaries.
    #[serde(rename = "folder")]
    pub directory: PathBuf,
    /// The store: `windlass-store` in that directory, or a path to `etcd`, which takes the same flags.
    pub store: PathBuf,
}

impl Binaries {
    /// Whether the store is windlass-store, and not etcd.
    pub fn has_windlass_store(&self) -> bool {
        self.store.file_name().is_some_and(|name| name.to_string_lossy().starts_with("windlass-store"))
    }

    /// The binary of a component.
    pub fn binary(&self, component: crate::config::Component) -> PathBuf {
        match component {
            crate::config::Component::Store => self.directory.join(&self.store),
            other => self.directory.join(format!("windlass-{}", other.name())),
        }
    }
}
