//! The settings of the sync loop and its reconcilers.

use std::net::SocketAddr;
use std::path::PathBuf;

use client::Recorder;
use ipnet::IpNet;
use process::Health;
use process::health::Check;

use crate::conntrack::ConntrackArgs;
use crate::flags::Flags;
use crate::pods::PodNetwork;
use crate::reserved::ReservedArgs;
use crate::{dns, firewall};

/// What the flags choose, and where the reconcilers report.
#[derive(Debug)]
pub struct Config {
    pub(super) node: String,
    pub(super) cluster_ranges: Vec<IpNet>,
    pub(super) dns: Vec<SocketAddr>,
    pub(super) pod_network: PodNetwork,
    pub(super) pod_mtu: Option<u32>,
    pub(super) cni_directory: PathBuf,
    pub(super) cni_state: PathBuf,
    pub(super) cni_results: Option<PathBuf>,
    pub(super) shapes_traffic: bool,
    pub(super) wireguard_key_file: PathBuf,
    pub(super) has_checksum_offload: bool,
    pub(super) conntrack: ConntrackArgs,
    pub(super) reserved: ReservedArgs,
    pub(super) holds_addresses: bool,
    pub(super) state_directory: PathBuf,
    pub(super) firewall: firewall::Mode,
    pub(super) routes_check: Check,
    pub(super) cni_check: Check,
    pub(super) recorder: Option<Recorder>,
}

impl Config {
    /// The settings of the Node `node`. Adds the reconcilers' checks to `health`. Without a `recorder`, problems are
    /// only logged.
    pub fn new(flags: &Flags, node: String, health: &Health, recorder: Option<Recorder>) -> Self {
        let has_pod_network = flags.pod_network != PodNetwork::None;
        let firewall = if flags.host.manage_firewall {
            firewall::Mode::Manage(health.check("firewall"))
        } else {
            firewall::Mode::Remove
        };

        Self {
            node,
            cluster_ranges: flags.cluster_cidr.clone(),
            dns: flags.cluster_dns.iter().map(|address| SocketAddr::new(*address, dns::PORT)).collect(),
            pod_network: flags.pod_network,
            pod_mtu: if has_pod_network { flags.host.pod_mtu } else { None },
            cni_directory: flags.cni_conf_dir.clone(),
            cni_state: flags.cni_state_dir.clone(),
            cni_results: has_pod_network.then(|| flags.cni_cache_dir.join("results")),
            shapes_traffic: flags.cni_bandwidth,
            wireguard_key_file: flags.host.wireguard_key_file.clone().unwrap_or_default(),
            has_checksum_offload: flags.host.vxlan_checksum_offload,
            conntrack: flags.conntrack.clone(),
            reserved: flags.reserved.clone(),
            holds_addresses: flags.hold_load_balancer_addresses,
            state_directory: flags.host.dns_state_dir.clone(),
            firewall,
            cni_check: health.check("cni"),
            routes_check: health.check("routes"),
            recorder,
        }
    }
}
