//! The flags of `wladm lab up`. Most are optional, so that an existing lab keeps what is not given.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ipnet::Ipv4Net;

use crate::family::IpFamilies;
use crate::port::{Port, listen_address};
use crate::volume::Volume;

/// Flags of `lab up`.
#[derive(Args, Debug, Default)]
pub(crate) struct UpArgs {
    /// Number of control planes; three survive the loss of any one [default: 1]
    #[arg(long, value_name = "N")]
    pub control_planes: Option<u8>,
    /// Number of workers [default: 2]
    #[arg(long, value_name = "N")]
    pub workers: Option<u8>,
    /// Let the node autoscaler add workers for pending pods, up to this number in all, and remove those that it added.
    #[arg(long, value_name = "N", conflicts_with_all = ["empty", "partial"])]
    pub max_workers: Option<u8>,
    /// How long an added worker must be unneeded before it is removed [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = process::flags::duration)]
    pub scale_down_after: Option<Duration>,
    /// Forward a loopback port to the nodes: 8080:80 reaches the Ingresses, and 8053:53/udp forwards UDP. May be repeated.
    ///
    /// The flags replace a lab's earlier ports, and --port alone removes them.
    #[arg(long = "port", value_name = "[IP:]PORT:[IP:]PORT[/udp]", num_args = 0..=1, value_parser = Port::parse)]
    pub ports: Option<Vec<Port>>,
    /// Mount a directory of this machine into every node, for hostPath volumes. May be repeated.
    ///
    /// The flags replace a lab's earlier volumes, and --volume alone removes them.
    #[arg(long = "volume", value_name = "DIR:NODE_DIR[:ro]", num_args = 0..=1, value_parser = Volume::parse)]
    pub volumes: Option<Vec<Volume>>,
    /// Run an image registry that the nodes trust; needs docker-registry [default: a free loopback port from 5001]
    #[arg(long, value_name = "[IP:]PORT", value_parser = listen_address, conflicts_with_all = ["empty", "partial"])]
    pub registry: Option<Option<SocketAddr>>,
    /// Subnet of the nodes: this machine gets .1, and load balancers get .200 to .250 [default: the first free one from 10.211.0.0/24]
    #[arg(long, value_name = "A.B.C.0/24")]
    pub subnet: Option<Ipv4Net>,
    /// IP families of the nodes and the cluster; dual has both with IPv4 first, and dual-ipv6 with IPv6 first [default: ipv4]
    #[arg(long, value_name = "FAMILY")]
    pub ip_family: Option<IpFamilies>,
    /// Put the workers into a subnet of their own, which this machine routes to.
    #[arg(long, value_name = "A.B.C.0/24")]
    pub worker_subnet: Option<Ipv4Net>,
    /// The cluster's configuration, as for `wladm init`. The lab gives the cluster its name.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Start the hosts without a cluster, to try `wladm init` and `wladm join` on them.
    #[arg(long, conflicts_with_all = ["config", "partial", "kubeconfig", "bin_dir"])]
    pub empty: bool,
    /// The kubeconfig that gets the lab's context [default: $KUBECONFIG, or ~/.kube/config of the user who ran sudo]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Block the nodes' traffic to the outside: they reach each other and this machine, and pull no images.
    #[arg(long)]
    pub isolated: bool,
    /// Let the nodes reach those of other labs that have this flag, even with --isolated, as federation needs.
    #[arg(long)]
    pub peered: bool,
    /// Seconds without a heartbeat after which a node is marked NotReady. Kubernetes' default is 50 [default: 20]
    #[arg(long, value_name = "SECONDS")]
    pub node_monitor_grace_period: Option<u32>,
    /// Directory of the Windlass binaries [default: that of wladm]
    #[arg(long, alias = "programs", value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// Binary to use as the store: etcd works too [default: windlass-store]
    #[arg(long, value_name = "BINARY")]
    pub store: Option<PathBuf>,
    /// Start only the components that are built, and do not wait for the nodes.
    #[arg(long)]
    pub partial: bool,
    /// How long to wait for the nodes to be ready: seconds, or a duration such as 5m.
    #[arg(long, default_value_t = 180, value_name = "DURATION", value_parser = process::flags::timeout_seconds)]
    pub timeout: u64,
}
