//! The settings of the sync loop and its reconcilers.

use std::net::SocketAddr;
use std::path::PathBuf;

use client::Recorder;
use ipnet::IpNet;
use process::health::Check;

use crate::conntrack::ConntrackArgs;
use crate::firewall;
use crate::pods::PodNetwork;
use crate::reserved::ReservedArgs;

/// What the flags choose, and where the reconcilers report. It does not change after the first sync.
#[derive(Debug, Default)]
pub(crate) struct Config {
    pub node: String,
    pub cluster_ranges: Vec<IpNet>,
    pub dns: Vec<SocketAddr>,
    pub translates_dns: bool,
    pub pod_network: PodNetwork,
    pub pod_mtu: Option<u32>,
    pub cni_directory: PathBuf,
    pub cni_state: PathBuf,
    pub cni_results: Option<PathBuf>,
    pub shapes_traffic: bool,
    pub wireguard_key_file: PathBuf,
    pub has_checksum_offload: bool,
    pub conntrack: ConntrackArgs,
    pub reserved: ReservedArgs,
    pub holds_addresses: bool,
    pub state_directory: Option<PathBuf>,
    /// `None` leaves the host's firewall alone.
    pub firewall: Option<firewall::Mode>,
    pub routes_check: Option<Check>,
    pub cni_check: Option<Check>,
    pub recorder: Option<Recorder>,
}

/// The settings that [`NodeNetwork::open`](super::NodeNetwork::open) has no default for.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of this node's object.
    pub node: String,
    /// The ranges of all pods, if they are known beforehand.
    pub cluster_ranges: Vec<IpNet>,
    /// The addresses at which this node serves cluster DNS.
    pub dns: Vec<SocketAddr>,
    /// The directory from which the container runtime reads its CNI configuration.
    pub cni_folder: PathBuf,
    /// The directory in which the IPAM plugin records its allocations.
    pub cni_state: PathBuf,
}
