//! The validated addresses and pod CIDRs of all Nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::Object;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::vxlan::mac;
use crate::problems::{self, ByObject, Problem};
use crate::reserved::{IngressPorts, is_unicast};
use crate::services::LocalNode;
use crate::subnets::Subnets;
use netlink::{Route, Target};

const ZONE: &str = "topology.kubernetes.io/zone";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const EXCLUDE_FROM_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The number of nodes that record the events which every node would record alike.
const MAX_REPORTERS: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NodeInfo {
    name: String,
    addresses: Vec<IpAddr>,
    external: Vec<IpAddr>,
    ranges: Vec<IpNet>,
    zone: String,
    ready: bool,
    may_balance: bool,
    is_control_plane: bool,
    ingress_ports: Option<Arc<IngressPorts>>,
    subnets: Option<Subnets>,
}

/// A node that may hold load-balancer addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub name: &'a str,
    /// `None` if it publishes none.
    pub subnets: Option<&'a Subnets>,
}

/// A snapshot of the Nodes. Two are equal if nothing that the proxy uses differs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    own: NodeInfo,
    /// The other nodes, the oldest first.
    others: Vec<NodeInfo>,
    is_reporter: bool,
}

impl Nodes {
    /// Reads the Node objects; `own` is the name of this node.
    pub fn of(nodes: &[Arc<Node>], own: &str) -> Self {
        Self::checked(nodes, own, &[], true).0
    }

    /// Reads the Node objects, leaving out and reporting what a node may not claim: pod CIDRs outside `cluster`, if
    /// that is given, or within an older node's, and addresses that no node can have. `is_routed` is false beside
    /// another CNI plugin.
    pub(crate) fn checked(
        nodes: &[Arc<Node>],
        own: &str,
        cluster: &[IpNet],
        is_routed: bool,
    ) -> (Self, ByObject) {
        let mut nodes: Vec<_> = nodes.iter().map(|node| (&**node, node_info(node))).collect();
        nodes.sort_by_key(|(node, _)| node.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let local =
            nodes.iter().find(|(_, info)| info.name == own).map(|(_, info)| info.clone()).unwrap_or_default();
        let (mut taken, mut found) = (BTreeSet::new(), ByObject::new());
        for (node, info) in &mut nodes {
            info.ranges.retain(|range| {
                let reason = rejection_reason(range, cluster, &taken, &local);
                match reason {
                    None => _ = taken.insert(*range),
                    Some(reason) if is_routed => {
                        let message = format!("the podCIDR {range} is not routed: it {reason}");
                        problems::record(&mut found, *node, Problem::new("PodCIDRRejected", message));
                    }
                    Some(_) => {}
                }
                reason.is_none()
            });
        }
        let mut macs = BTreeMap::new();
        for (node, info) in nodes.iter_mut().filter(|_| is_routed) {
            let (is_own, mut first) = (info.name == own, None);
            info.addresses.retain(|address| {
                // A tunnel finds its peer by a MAC address, which for IPv6 is a hash.
                let is_distinct = *macs.entry(mac(*address)).or_insert(*address) == *address;
                let is_valid =
                    is_own || is_unicast(*address) && is_distinct && !overlaps(&taken, &(*address).into());
                first = first.or((!is_valid).then_some(*address));
                is_valid
            });
            if let Some(address) = first {
                let message =
                    format!("the InternalIP {address} is not used: it is a pod's, or cannot be a node's");
                problems::record(&mut found, *node, Problem::new("AddressRejected", message));
            }
        }
        let reporters: Vec<_> = nodes.iter().filter(|(_, info)| info.ready).take(MAX_REPORTERS).collect();
        let is_reporter =
            reporters.len() < MAX_REPORTERS || reporters.iter().any(|(_, info)| info.name == own);
        let mut all = Self {
            own: NodeInfo { name: own.to_owned(), ..NodeInfo::default() },
            others: Vec::new(),
            is_reporter,
        };
        for (_, info) in nodes {
            if info.name == own { all.own = info } else { all.others.push(info) }
        }
        (all, found)
    }

    /// Whether this node is among the few that write events about Services and Nodes.
    pub(crate) fn is_reporter(&self) -> bool {
        self.is_reporter
    }

    /// The internal and external addresses of all nodes.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.all().flat_map(|info| info.addresses.iter().chain(&info.external)).copied()
    }

    /// The internal and external addresses of the control-plane nodes, and of the nodes in `also`.
    pub(crate) fn control_plane_addresses(&self, also: &[String]) -> impl Iterator<Item = IpAddr> {
        let nodes = self.all().filter(|node| node.is_control_plane || also.contains(&node.name));
        nodes.flat_map(|node| node.addresses.iter().chain(&node.external)).copied()
    }

    /// The ingress's ports at the internal and external addresses of this node, the control planes and the `chosen`
    /// nodes. Any other worker could report another node's address, with ports of its choice. For a repeated address,
    /// the last entry is the most credible.
    pub(crate) fn ingress_ports(
        &self,
        chosen: &[String],
    ) -> impl Iterator<Item = (IpAddr, Arc<IngressPorts>)> {
        let workers = self.others.iter().filter(|node| !node.is_control_plane && chosen.contains(&node.name));
        let control_planes = self.others.iter().filter(|node| node.is_control_plane);

        workers.chain(control_planes).chain([&self.own]).flat_map(|node| {
            let addresses = node.addresses.iter().chain(&node.external);
            addresses.filter_map(|address| Some((*address, node.ingress_ports.clone()?)))
        })
    }

    pub(crate) fn own_ingress_ports(&self) -> Arc<IngressPorts> {
        self.own.ingress_ports.clone().unwrap_or_default()
    }

    /// The pod ranges of all nodes.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &IpNet> {
        self.all().flat_map(|info| &info.ranges)
    }

    /// The pod ranges of this node; empty until the control plane has given it one.
    pub(crate) fn own_ranges(&self) -> &[IpNet] {
        &self.own.ranges
    }

    /// The internal addresses of all nodes.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.all().flat_map(|info| &info.addresses).copied()
    }

    fn all(&self) -> impl Iterator<Item = &NodeInfo> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// The internal addresses and pod ranges of a node.
    pub(crate) fn find(&self, name: &str) -> Option<(&[IpAddr], &[IpNet])> {
        self.all().find(|info| info.name == name).map(|info| (&*info.addresses, &*info.ranges))
    }

    pub(crate) fn own_addresses(&self) -> &[IpAddr] {
        &self.own.addresses
    }

    /// The name, internal addresses and pod ranges of each other node, the oldest first.
    pub(super) fn peers(&self) -> impl Iterator<Item = (&str, &[IpAddr], &[IpNet])> {
        self.others.iter().map(|info| (info.name.as_str(), info.addresses.as_slice(), info.ranges.as_slice()))
    }

    /// This node's name, zone and address.
    pub(crate) fn local_node(&self) -> LocalNode {
        LocalNode {
            node: self.own.name.clone(),
            zone: self.own.zone.clone(),
            address: self.own.addresses.first().copied(),
        }
    }

    /// The Ready nodes that may hold load-balancer addresses, with their subnets; if all are excluded, all Ready ones.
    pub(crate) fn candidates(&self) -> Vec<Candidate<'_>> {
        let ready = || self.all().filter(|info| info.ready);
        let are_all_excluded = ready().all(|info| !info.may_balance);
        let chosen = ready().filter(|info| info.may_balance || are_all_excluded);
        chosen.map(|info| Candidate { name: &info.name, subnets: info.subnets.as_ref() }).collect()
    }

    /// The routes that this node needs: each other node's pod CIDRs through that node, and an `unreachable` route for
    /// the unused addresses of its own.
    pub(crate) fn routes(&self) -> Vec<Route> {
        let own = self.own.ranges.iter().map(|range| Route { to: *range, target: Target::Nowhere });
        let others = self.others.iter().flat_map(|info| {
            info.ranges.iter().filter_map(|range| {
                let gateway =
                    info.addresses.iter().find(|address| address.is_ipv4() == range.addr().is_ipv4())?;
                Some(Route { to: *range, target: Target::Via(*gateway) })
            })
        });
        own.chain(others).collect()
    }
}

/// Why a node may not have a pod CIDR. `taken` are the CIDRs of older nodes.
fn rejection_reason(
    range: &IpNet,
    cluster: &[IpNet],
    taken: &BTreeSet<IpNet>,
    own: &NodeInfo,
) -> Option<&'static str> {
    let has_family = |all: &[IpNet]| all.iter().any(|info| info.addr().is_ipv4() == range.addr().is_ipv4());
    // A dual-stack cluster may give `--cluster-cidr` for one family. This node then has a range of the other too.
    let is_unknown = cluster.is_empty() || !has_family(cluster) && has_family(&own.ranges);
    if !is_unknown && !cluster.iter().any(|whole| whole.contains(range)) {
        Some("is outside the cluster's pod range (--cluster-cidr)")
    } else if overlaps(taken, range) {
        Some("overlaps that of an older node")
    } else if !is_unicast(range.network()) || !is_unicast(range.broadcast()) {
        Some("contains addresses that no pod can have")
    } else {
        own.addresses
            .iter()
            .any(|address| range.contains(address))
            .then_some("contains the address of a node")
    }
}

/// `taken` are disjoint, so only the neighbours of `range` in their order can overlap it.
fn overlaps(taken: &BTreeSet<IpNet>, range: &IpNet) -> bool {
    taken.range(..=*range).next_back().is_some_and(|before| before.contains(range))
        || taken.range(*range..).next().is_some_and(|after| range.contains(after))
}

/// Whether two versions of a Node differ only in what the proxy does not use, as after a heartbeat.
pub(crate) fn is_equivalent(old: &Node, new: &Node) -> bool {
    old.metadata.creation_timestamp == new.metadata.creation_timestamp && node_info(old) == node_info(new)
}

fn node_info(node: &Node) -> NodeInfo {
    let spec = node.spec.as_ref();
    let status = node.status.as_ref();
    let labels = node.metadata.labels.as_ref();
    let cidrs = spec.and_then(|spec| spec.pod_cidrs.as_ref()).filter(|all| !all.is_empty());
    let ranges = cidrs.cloned().or_else(|| Some(vec![spec?.pod_cidr.clone()?])).unwrap_or_default();
    let addresses = |kind: &str| {
        let all = status.and_then(|status| status.addresses.as_ref()).into_iter().flatten();
        all.filter(|info| info.type_ == kind).filter_map(|info| info.address.parse().ok()).collect()
    };
    let ready = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
    NodeInfo {
        name: node.name().to_owned(),
        addresses: addresses("InternalIP"),
        external: addresses("ExternalIP"),
        ranges: ranges.iter().filter_map(|text| Some(text.parse::<IpNet>().ok()?.trunc())).collect(),
        zone: labels.and_then(|labels| labels.get(ZONE)).cloned().unwrap_or_default(),
        ready: ready.into_iter().any(|info| info.type_ == "Ready" && info.status == "True"),
        is_control_plane: labels.is_some_and(|labels| labels.contains_key(CONTROL_PLANE)),
        ingress_ports: IngressPorts::of(node).map(Arc::new),
        subnets: Subnets::of(node),
        may_balance: !labels.is_some_and(|labels| labels.contains_key(EXCLUDE_FROM_LOAD_BALANCERS)),
    }
}
