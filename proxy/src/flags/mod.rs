//! The command line, and the `--config` file that fills in what it leaves out.

mod config;
mod host;
mod unsupported;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser};
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use ipnet::IpNet;
use process::OpsArgs;
use process::logging::LogArgs;

pub use config::ConfigError;
pub use host::HostArgs;

use crate::conntrack::ConntrackArgs;
use crate::dns::StubDomain;
use crate::pods::PodNetwork;
use crate::reserved::ReservedArgs;

/// The port of `/healthz`, as kube-proxy's.
pub(crate) const OPS_PORT: u16 = defaults::port::PROXY_OPS;
/// The default port of `--metrics-bind-address`.
const METRICS_PORT: u16 = 10249;

/// The node's network agent, in place of kube-proxy, a CNI daemon and CoreDNS: Services, host ports and NetworkPolicies
/// with nftables, pod routes, load-balancer addresses and cluster DNS. It programs the network namespace that it starts
/// in, and its rules keep working while it is stopped.
#[derive(Debug, Parser)]
#[command(name = "windlass-proxy", version)]
pub struct Flags {
    /// Path to a KubeProxyConfiguration file; flags override it. With it the proxy defaults to REST and, like
    /// kube-proxy, manages neither the pod network, load-balancer addresses nor the firewall.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// How to reach the API server.
    #[command(flatten)]
    pub api: KubeconfigArgs,
    /// Name of this Node, if it differs from the host name.
    #[arg(long, value_name = "NAME")]
    pub hostname_override: Option<String>,
    /// Pod CIDRs of the cluster, comma-separated; defaults to the podCIDRs of the Nodes.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// How pod traffic reaches other nodes; must be the same on every node.
    #[arg(long, value_enum, value_name = "MODE", default_value = "auto")]
    pub pod_network: PodNetwork,
    /// Add the `bandwidth` plugin to the CNI configuration. No pod starts if its binary is missing.
    #[arg(long)]
    pub cni_bandwidth: bool,
    /// Hold and announce load-balancer addresses on the node's link. Set to false when another load balancer does.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    pub hold_load_balancer_addresses: bool,
    /// Addresses at which this node serves cluster DNS, comma-separated; without any it serves no DNS.
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster's Services and pods.
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Forwards a domain to its own DNS servers. Repeatable; the longest matching domain wins.
    #[arg(long, value_name = "DOMAIN=IP[:PORT],...")]
    pub dns_stub_domain: Vec<StubDomain>,
    /// Directory from which the container runtime reads its CNI configuration.
    #[arg(long, value_name = "DIR", default_value = defaults::path::CNI_CONF_DIR)]
    pub cni_conf_dir: PathBuf,
    /// Directory for the IPAM plugin's pod address allocations; it must be empty after a reboot.
    #[arg(long, value_name = "DIR", default_value = "/run/windlass/pod-addresses")]
    pub cni_state_dir: PathBuf,
    /// Directory in which the container runtime caches CNI results, used to map links to pods.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cni")]
    pub cni_cache_dir: PathBuf,
    /// resolv.conf with the upstream nameservers for names outside the cluster.
    #[arg(long, value_name = "FILE", default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// The API server's --service-node-port-range, which no externalIP may use at a node's address.
    #[arg(long, value_name = "FIRST-LAST", default_value = defaults::port::NODE_PORT_RANGE)]
    pub node_port_range: String,
    /// Remove everything the proxy has created on the node, and exit.
    #[arg(long)]
    pub cleanup: bool,
    /// Connection tracking.
    #[command(flatten)]
    pub conntrack: ConntrackArgs,
    /// Health and metrics.
    #[command(flatten)]
    pub ops: OpsArgs,
    /// Additional address for health and metrics, over plain HTTP without authentication (kube-proxy's port 10249).
    #[arg(long, value_name = "IP[:PORT]", value_parser = |text: &str| crate::address::parse(text, METRICS_PORT))]
    pub metrics_bind_address: Option<SocketAddr>,
    /// The addresses and ports that Services may not use.
    #[command(flatten)]
    pub reserved: ReservedArgs,
    /// The host's firewall, kernel and devices.
    #[command(flatten)]
    pub host: HostArgs,
    /// Logging.
    #[command(flatten)]
    pub log: LogArgs,
}

impl Flags {
    /// Parses a command line and the file it names, and returns the warnings about that file. Exits
    /// on a usage error or `--help`.
    pub fn load(
        arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<(Self, Vec<String>), ConfigError> {
        let command = Self::command();
        let matches = command.clone().get_matches_from(arguments);
        process::zpages::init("kube-proxy", &["/proxyMode"], &command, &matches);
        let mut flags = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let Some(path) = flags.config.clone() else { return Ok((flags, Vec::new())) };

        let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        if !is_given("pod_network") {
            flags.pod_network = PodNetwork::None;
        }
        if !is_given("api_protocol") {
            flags.api.api_protocol = ProtocolArg::Rest;
        }
        flags.hold_load_balancer_addresses &= is_given("hold_load_balancer_addresses");
        flags.host.manage_firewall &= is_given("manage_firewall");
        let warnings = config::apply(&path, &mut flags, &is_given)?;
        Ok((flags, warnings))
    }
}
