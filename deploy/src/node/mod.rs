//! What makes a host a node: its state, files and services. The same for a lab's nodes and real ones.

pub(crate) mod ingress;
pub(crate) mod leaves;
pub(crate) mod network;
pub(crate) mod preflight;
pub(crate) mod release;
pub(crate) mod runtime;
pub(crate) mod services;
pub(crate) mod supervisor;

mod host;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use host::{Host, StoreStart, lock};

/// Port of every API server, and of what stands before them.
pub(crate) const API_PORT: u16 = 6443;
/// Where a host's agent passes connections on to a ready API server.
pub(crate) const LOCAL_API: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 6444);
/// Client port of the store.
pub(crate) const STORE_PORT: u16 = 2379;
/// Peer port of the store.
pub(crate) const STORE_PEER_PORT: u16 = 2380;
/// A host's configuration.
pub(crate) const ETC: &str = "/etc/windlass";
/// Its certificates and keys.
pub(crate) const PKI: &str = "/etc/windlass/pki";
/// The data directory of its store member.
pub(crate) const STORE_DATA: &str = "/var/lib/windlass/store";

/// One machine of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// Its name as a node.
    pub name: String,
    /// The address others reach it at.
    pub address: IpAddr,
    /// Whether it runs the control plane too.
    pub control_plane: bool,
}

/// A program that a node keeps running, or runs once at each boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// A short name for people and log files.
    pub name: String,
    /// A path, or a name to look up in PATH.
    pub program: PathBuf,
    /// Its flags.
    pub arguments: Vec<String>,
    /// Whether it is to end, successfully, and not to be started again.
    pub once: bool,
    /// All of these must hold before it starts. Under systemd the units give the order instead.
    pub after: Vec<Condition>,
}

/// What a service waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// Somebody listens on this Unix socket.
    Socket(PathBuf),
    /// Somebody listens on this address.
    Port(SocketAddr),
    /// That service, which runs once, has succeeded.
    Finished(String),
}

/// The programs a node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Programs {
    /// The folder of Windlass' own.
    pub folder: PathBuf,
    /// The store: `windlass-store` in that folder, or a path to `etcd`, which takes the same flags.
    pub store: PathBuf,
}

impl Machine {
    /// The `https://` URL of one of its ports.
    pub(crate) fn url(&self, port: u16) -> String {
        format!("https://{}", SocketAddr::new(self.address, port))
    }
}

impl Programs {
    /// The binary of a component.
    pub(crate) fn binary(&self, component: crate::config::Component) -> PathBuf {
        match component {
            crate::config::Component::Store => self.folder.join(&self.store),
            other => self.folder.join(format!("windlass-{}", other.name())),
        }
    }
}
