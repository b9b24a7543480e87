//! The flags about the host's firewall, kernel and devices.

use std::path::PathBuf;

use clap::{ArgAction, Args};

/// How the proxy works with the host.
#[derive(Args, Clone, Debug)]
pub struct HostArgs {
    /// Keep rules that accept pod traffic in the host's firewall (iptables, as Docker and ufw use it, and firewalld).
    /// Set to false to remove them.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    pub manage_firewall: bool,
    /// Let the network card compute the checksums of tunnelled packets. Set to false where pings pass VXLAN but TCP
    /// and UDP do not.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    pub vxlan_checksum_offload: bool,
    /// Upper limit of the pod MTU, for networks whose path MTU is below the interface's. At least 576, or
    /// 1280 with IPv6.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(576..=65535))]
    pub pod_mtu: Option<u32>,
    /// File with the node's private key, as `wg genkey` prints it; required with --pod-network=wireguard.
    #[arg(long, value_name = "FILE")]
    pub wireguard_key_file: Option<PathBuf>,
    /// The gates of `--feature-gates` and of the configuration file.
    #[command(flatten)]
    pub features: process::features::FeatureArgs,
    /// Load the rules and create a tunnel device in a temporary network namespace, print what fails, and exit.
    #[arg(long, conflicts_with = "cleanup")]
    pub preflight: bool,
    /// Directory for the state with which cluster DNS and load-balancer failover continue across a restart.
    #[arg(long, value_name = "DIR", default_value = "/run/windlass/dns")]
    pub dns_state_dir: PathBuf,
    /// Resolve the nodes' names to their internal addresses in cluster DNS.
    #[arg(long)]
    pub dns_node_names: bool,
    /// Run as the DNS standby; the proxy sets this for its child.
    #[arg(long, hide = true)]
    pub dns_standby: bool,
}
