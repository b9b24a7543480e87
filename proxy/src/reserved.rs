//! The cluster's own addresses and ports, which no externalIP, load-balancer address or host port may capture.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use clap::Args;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

/// The store, the API server and the agent's balancer, VXLAN, and the components' own servers.
const NODE_PORTS: &str = "2379-2381,6443-6444,8472,10244,10248-10250,10255-10259";
const NODE_PORT_RANGE: RangeInclusive<u16> = 30_000..=32_767;
/// The port to which cluster DNS is translated. A listener on port 53 would conflict with a DNS server of the host
/// that binds the wildcard address, whichever starts first.
pub(crate) const DNS_LISTEN_PORT: u16 = defaults::port::DNS;
/// The annotation of a Node with its [`IngressPorts`].
pub(crate) const INGRESS_PORTS_ANNOTATION: &str = defaults::key::INGRESS_PORTS;

/// The flags that name what Services and host ports may not use.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ReservedArgs {
    /// IPs or CIDRs that no externalIP or load-balancer address may use, such as the Service CIDR and a virtual IP.
    #[arg(long, value_name = "IP[/BITS]", value_delimiter = ',', value_parser = range)]
    reserved_addresses: Vec<IpNet>,
    /// Ports of the nodes' own daemons, which no hostPort and no Service at a node's address may use.
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', default_value = NODE_PORTS, value_parser = ports)]
    reserved_node_ports: Vec<RangeInclusive<u16>>,
    /// Ports of the control planes' addresses that no externalIP may take over, such as 80,443 for the built-in ingress.
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', value_parser = ports)]
    reserved_control_plane_ports: Vec<RangeInclusive<u16>>,
    /// Further Nodes to whose addresses --reserved-control-plane-ports applies, as they run the built-in ingress.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) ingress_nodes: Vec<String>,
    /// User ID of the built-in ingress on this node. The network address of the node's pod range is reserved as the
    /// source of that user's connections, so that NetworkPolicies can select the ingress.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) ingress_user: Option<u32>,
    /// Load balancer in front of the API servers. No Service may use its port, or a reserved one, at its IPs.
    #[arg(long, value_name = "HOST:PORT")]
    control_plane_endpoint: Option<String>,
    #[arg(skip = NODE_PORT_RANGE)]
    node_port_range: RangeInclusive<u16>,
}

impl Default for ReservedArgs {
    fn default() -> Self {
        Self {
            reserved_addresses: Vec::new(),
            reserved_node_ports: NODE_PORTS.split(',').flat_map(ports).collect(),
            reserved_control_plane_ports: Vec::new(),
            ingress_nodes: Vec::new(),
            ingress_user: None,
            control_plane_endpoint: None,
            node_port_range: NODE_PORT_RANGE,
        }
    }
}

impl ReservedArgs {
    /// The value of `--control-plane-endpoint`.
    pub(crate) fn control_plane_endpoint(&self) -> Option<&str> {
        self.control_plane_endpoint.as_deref()
    }

    /// Sets the value of `--node-port-range`. Fails, and changes nothing, unless it is `FIRST-LAST`.
    pub fn set_node_port_range(&mut self, text: &str) -> Result<(), String> {
        ports(text).map(|range| self.node_port_range = range)
    }
}

/// The TCP ports of the built-in ingress on one node, each with the namespaces that may use it nevertheless.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IngressPorts(BTreeMap<u16, BTreeSet<String>>);

impl IngressPorts {
    pub(crate) fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(node.metadata.annotations.as_ref()?.get(INGRESS_PORTS_ANNOTATION)?)
            .ok()
            .map(Self)
    }

    /// Whether the objects of `namespace` must not have the port. `protocol` is in lower case.
    pub(crate) fn excludes(&self, namespace: &str, protocol: &str, port: u16) -> bool {
        protocol == "tcp" && self.0.get(&port).is_some_and(|namespaces| !namespaces.contains(namespace))
    }
}

/// What the flags and the cluster's objects reserve at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserved {
    pub flags: ReservedArgs,
    /// The ServiceCIDRs and the addresses of cluster DNS.
    pub service_ranges: Vec<IpNet>,
    /// The pod CIDRs, sorted and disjoint.
    pub pod_ranges: Vec<IpNet>,
    /// The addresses of nodes and API servers.
    pub hosts: BTreeSet<IpAddr>,
    pub api_servers: BTreeSet<SocketAddr>,
    /// The addresses of control-plane nodes, `--ingress-nodes` and API servers.
    pub control_planes: BTreeSet<IpAddr>,
    /// The ingress's ports at each address of its nodes.
    pub ingress: BTreeMap<IpAddr, Arc<IngressPorts>>,
    /// The ingress's ports on this node.
    pub local_ingress: Arc<IngressPorts>,
}

impl Reserved {
    /// Why no port of the address may be used, pod ranges aside.
    pub(crate) fn address(&self, address: IpAddr) -> Option<&'static str> {
        let is_in = |ranges: &[IpNet]| ranges.iter().any(|range| range.contains(&address));
        let is_link_local = matches!(address, IpAddr::V4(address) if address.is_link_local());
        if !is_unicast(address) || is_link_local {
            Some("a loopback, link-local or other special address")
        } else if is_in(&self.service_ranges) {
            Some("in the cluster's Service range")
        } else {
            is_in(&self.flags.reserved_addresses).then_some("reserved for the cluster")
        }
    }

    /// Whether the address is in a pod range. Beside another CNI plugin, nodes may share that range with pods.
    pub(crate) fn is_pod(&self, address: IpAddr) -> bool {
        let before = self.pod_ranges.partition_point(|range| range.network() <= address);
        self.pod_ranges[..before].last().is_some_and(|range| range.contains(&address))
            && !self.hosts.contains(&address)
    }

    /// Whether a node's own software listens on this port.
    pub(crate) fn is_host_port(&self, port: u16) -> bool {
        self.flags.reserved_node_ports.iter().any(|range| range.contains(&port))
    }

    /// Whether `--reserved-control-plane-ports` keeps externalIPs off this port of the address.
    pub(crate) fn is_control_plane_port(&self, address: IpAddr, port: u16) -> bool {
        self.control_planes.contains(&address)
            && self.flags.reserved_control_plane_ports.iter().any(|range| range.contains(&port))
    }

    /// Why a Service may not use this port of the address.
    pub(crate) fn port(&self, address: IpAddr, port: u16) -> Option<&'static str> {
        if !self.hosts.contains(&address) {
            None
        } else if self.is_host_port(port) || self.api_servers.contains(&SocketAddr::new(address, port)) {
            Some("a port of the node itself")
        } else {
            self.flags.node_port_range.contains(&port).then_some("in the range of node ports")
        }
    }
}

/// Whether another machine can have the address, and be reached at it without naming a link.
pub(crate) fn is_unicast(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

fn range(text: &str) -> Result<IpNet, String> {
    let single = text.parse::<IpAddr>().map(IpNet::from);
    single.or_else(|_| text.parse()).map_err(|_| "write an IP address or a CIDR".to_owned())
}

fn ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("write a port or a range of ports, as 22 or 30000-32767".to_owned()),
    }
}
