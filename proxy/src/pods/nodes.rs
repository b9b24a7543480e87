//! What the proxy needs to know of the nodes: their addresses and the pod ranges behind them.

use std::net::IpAddr;
use std::sync::Arc;

use client::Object;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use crate::netlink::{Route, Target};
use crate::services::Place;

const ZONE: &str = "topology.kubernetes.io/zone";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct One {
    name: String,
    addresses: Vec<IpAddr>,
    ranges: Vec<IpNet>,
    zone: String,
    ready: bool,
    balances: bool,
}

/// The nodes as of a moment. Two of them are equal if nothing that matters here has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    own: One,
    others: Vec<One>,
}

impl Nodes {
    /// Reads the nodes' objects; `own` is the name of this node.
    pub fn of(nodes: &[Arc<Node>], own: &str) -> Self {
        let mut all = Self { own: One { name: own.to_owned(), ..One::default() }, others: Vec::new() };
        for node in nodes {
            let one = one(node);
            if one.name == own { all.own = one } else { all.others.push(one) }
        }
        all
    }

    /// The pod ranges of all nodes.
    pub fn ranges(&self) -> impl Iterator<Item = &IpNet> {
        self.own.ranges.iter().chain(self.others.iter().flat_map(|one| &one.ranges))
    }

    /// The pod ranges of this node; empty until the control plane has given it one.
    pub fn own_ranges(&self) -> &[IpNet] {
        &self.own.ranges
    }

    /// The internal addresses of all nodes.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.own.addresses.iter().chain(self.others.iter().flat_map(|one| &one.addresses)).copied()
    }

    pub(super) fn own_addresses(&self) -> &[IpAddr] {
        &self.own.addresses
    }

    /// The internal addresses and pod ranges of each other node.
    pub(super) fn peers(&self) -> impl Iterator<Item = (&[IpAddr], &[IpNet])> {
        self.others.iter().map(|one| (one.addresses.as_slice(), one.ranges.as_slice()))
    }

    /// Where we are.
    pub fn place(&self) -> Place {
        Place {
            node: self.own.name.clone(),
            zone: self.own.zone.clone(),
            address: self.own.addresses.first().copied(),
        }
    }

    /// Names of the Ready nodes that may hold load-balancer addresses; if all are excluded, all Ready ones.
    pub fn balancers(&self) -> Vec<&str> {
        let ready = || std::iter::once(&self.own).chain(&self.others).filter(|one| one.ready);
        let mut chosen: Vec<_> = ready().filter(|one| one.balances).map(|one| one.name.as_str()).collect();
        if chosen.is_empty() {
            chosen = ready().map(|one| one.name.as_str()).collect();
        }
        chosen
    }

    /// The routes this node needs: each other node's pods by way of that node, and nothing for those
    /// of our own addresses that no pod has.
    pub fn routes(&self) -> Vec<Route> {
        let own = self.own.ranges.iter().map(|range| Route { to: *range, target: Target::Nowhere });
        let others = self.others.iter().flat_map(|one| {
            one.ranges.iter().filter_map(|range| {
                let gateway =
                    one.addresses.iter().find(|address| address.is_ipv4() == range.addr().is_ipv4())?;
                Some(Route { to: *range, target: Target::Via(*gateway) })
            })
        });
        own.chain(others).collect()
    }
}

fn one(node: &Node) -> One {
    let spec = node.spec.as_ref();
    let status = node.status.as_ref();
    let labels = node.metadata.labels.as_ref();
    let several = spec.and_then(|spec| spec.pod_cidrs.as_ref()).filter(|all| !all.is_empty());
    let ranges = several.cloned().or_else(|| Some(vec![spec?.pod_cidr.clone()?])).unwrap_or_default();
    let addresses = status.and_then(|status| status.addresses.as_ref()).into_iter().flatten();
    let ready = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
    One {
        name: node.name().to_owned(),
        addresses: addresses
            .filter(|one| one.type_ == "InternalIP")
            .filter_map(|one| one.address.parse().ok())
            .collect(),
        ranges: ranges
            .iter()
            .filter_map(|text| text.parse::<IpNet>().ok())
            .map(|range| range.trunc())
            .collect(),
        zone: labels.and_then(|labels| labels.get(ZONE)).cloned().unwrap_or_default(),
        ready: ready.into_iter().any(|one| one.type_ == "Ready" && one.status == "True"),
        balances: !labels.is_some_and(|labels| labels.contains_key(EXCLUDED)),
    }
}
