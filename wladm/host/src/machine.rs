//! A machine of the cluster, with the ports and directories that every one has.

use std::net::IpAddr;
use std::net::SocketAddr;

use serde::Deserialize;
use serde::Serialize;

/// Port of every API server, and of load balancers in front of them.
pub const API_PORT: u16 = defaults::port::API_SERVER;

/// Where a host's agent passes connections on to a ready API server.
pub const LOCAL_API: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 6444);

/// Client port of the store.
pub const STORE_PORT: u16 = 2379;

/// Peer port of the store.
pub const STORE_PEER_PORT: u16 = 2380;

/// A host's configuration directory.
pub const ETC: &str = "/etc/windlass";

/// The directory of a host's certificates and keys.
pub const PKI: &str = "/etc/windlass/pki";

/// The data directory of a host's store member.
pub const STORE_DATA: &str = "/var/lib/windlass/store";

/// One machine of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The name of its Node.
    pub name: String,
    /// The address at which other hosts reach it.
    pub address: IpAddr,
    /// Whether it has a store member and the cluster's keys: a control plane, or a witness.
    pub control_plane: bool,
}

impl Machine {
    /// The `https://` URL of one of its ports.
    pub fn url(&self, port: u16) -> String {
        format!("https://{}", SocketAddr::new(self.address, port))
    }
}
