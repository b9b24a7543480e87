//! Elects the node that holds each load-balancer address, as MetalLB's layer 2 mode does. Every node computes the same
//! result from the same objects, and losing a node moves only the addresses that it held.
//!
//! A node without wladm's agent publishes no subnets, and takes part by the hash alone. An address only ever moves from
//! one node that publishes its subnets to another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::failover::Ranks;
use crate::pods::Nodes;
use crate::pods::nodes::Candidate;
use crate::services::{balancer_addresses, is_proxied};

/// The `loadBalancerClass` of the built-in load balancer, which also serves Services without a class.
const LOAD_BALANCER_CLASS: &str = defaults::key::LOAD_BALANCER_CLASS;
/// The most nodes that stand by for an address, with its holder.
pub(super) const MAX_RANKS: usize = 8;

/// The election's inputs from one Service of type LoadBalancer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BalancedService {
    addresses: Vec<IpAddr>,
    /// With `externalTrafficPolicy: Local`, the nodes that have a ready endpoint.
    endpoint_nodes: Option<BTreeSet<String>>,
}

/// The Services of type LoadBalancer whose addresses the nodes hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Balancers(BTreeMap<Key, BalancedService>);

impl Balancers {
    /// Records the current state of a Service. Returns whether the election's inputs changed.
    pub(crate) fn update(
        &mut self,
        key: &Key,
        service: Option<&Service>,
        slices: &[Arc<EndpointSlice>],
    ) -> bool {
        let current =
            service.filter(|service| is_proxied(service)).and_then(|service| balanced(service, slices));
        if self.0.get(key) == current.as_ref() {
            return false;
        }
        match current {
            Some(current) => self.0.insert(key.clone(), current),
            None => self.0.remove(key),
        };
        true
    }

    /// The addresses of all Services. A shared one is repeated.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.0.values().flat_map(|service| &service.addresses).copied()
    }

    /// The addresses that `node` must hold.
    pub(crate) fn held_by(&self, node: &str, nodes: &Nodes) -> BTreeSet<IpAddr> {
        let ready = nodes.candidates();
        let elections =
            self.elections().filter(|(address, local)| elect_holder(*address, &ready, *local) == Some(node));
        elections.map(|(address, _)| address).collect()
    }

    /// How many nodes precede `node` in the election of each address that it could serve.
    pub(crate) fn ranks(&self, node: &str, nodes: &Nodes) -> Ranks {
        let ready = nodes.candidates();
        let ranks = self
            .elections()
            .filter_map(|(address, local)| Some((address, rank(address, &ready, local, node)?)));
        ranks.collect()
    }

    /// Each address and its `endpoint_nodes`. Services may share an address; the first of them decides.
    fn elections(&self) -> impl Iterator<Item = (IpAddr, Option<&BTreeSet<String>>)> {
        let mut decided = BTreeSet::new();
        let all = self.0.values().flat_map(|service| {
            service.addresses.iter().map(|address| (*address, service.endpoint_nodes.as_ref()))
        });
        all.filter(move |(address, _)| decided.insert(*address))
    }
}

fn balanced(service: &Service, slices: &[Arc<EndpointSlice>]) -> Option<BalancedService> {
    let addresses: Vec<_> = balancer_addresses(service).collect();
    let spec = service.spec.as_ref().filter(|_| !addresses.is_empty())?;
    if spec.load_balancer_class.as_deref().is_some_and(|class| class != LOAD_BALANCER_CLASS) {
        return None;
    }
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let endpoint_nodes = is_local.then(|| {
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = endpoints
            .filter(|endpoint| endpoint.conditions.as_ref().and_then(|all| all.ready).unwrap_or(true));
        ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
    });
    Some(BalancedService { addresses, endpoint_nodes })
}

/// Rendezvous hashing: of the candidates on the address's subnet, or else of all, the one whose name and the address
/// hash highest.
fn elect_holder<'a>(
    address: IpAddr,
    ready: &[Candidate<'a>],
    endpoint_nodes: Option<&BTreeSet<String>>,
) -> Option<&'a str> {
    // Even without endpoints one node must hold the address, to reject connections.
    let endpoint_nodes = endpoint_nodes.filter(|nodes| ready.iter().any(|node| nodes.contains(node.name)));
    let fitting = || ready.iter().filter(|node| endpoint_nodes.is_none_or(|nodes| nodes.contains(node.name)));
    let order = |node: &&Candidate<'a>| (score(address, node.name), node.name);

    let first = fitting().max_by_key(order)?;
    if reach(first, address) != Reach::OffSubnet {
        return Some(first.name);
    }
    let on_subnet = fitting().filter(|node| reach(node, address) == Reach::OnSubnet).max_by_key(order);
    Some(on_subnet.unwrap_or(first).name)
}

/// The place of `node` in the order of failover, with 0 for the holder. `None` if it does not stand by.
fn rank(
    address: IpAddr,
    ready: &[Candidate<'_>],
    endpoint_nodes: Option<&BTreeSet<String>>,
    node: &str,
) -> Option<usize> {
    let fitting =
        || ready.iter().filter(|other| endpoint_nodes.is_none_or(|nodes| nodes.contains(other.name)));
    // A node on another link would hear nothing of the holder, and take the address too.
    let has_subnet = fitting().any(|other| reach(other, address) == Reach::OnSubnet);
    let standing_by = || fitting().filter(|other| !has_subnet || reach(other, address) != Reach::OffSubnet);

    let own = (score(address, node), standing_by().find(|other| other.name == node)?.name);
    let ahead = standing_by().filter(|other| (score(address, other.name), other.name) > own);
    let ahead = Vec::from_iter(ahead.take(MAX_RANKS));
    // This spares most nodes of a large cluster the election.
    if ahead.len() == MAX_RANKS && (!has_subnet || ahead.iter().any(|other| other.subnets.is_some())) {
        return None;
    }

    let holder = elect_holder(address, ready, endpoint_nodes)?;
    let rank = if holder == node { 0 } else { 1 + ahead.iter().filter(|other| other.name != holder).count() };
    (rank < MAX_RANKS).then_some(rank)
}

/// Where a node is, seen from an address.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    OnSubnet,
    OffSubnet,
    Unknown,
}

fn reach(node: &Candidate<'_>, address: IpAddr) -> Reach {
    match node.subnets {
        Some(subnets) if subnets.contains(address) => Reach::OnSubnet,
        Some(_) => Reach::OffSubnet,
        None => Reach::Unknown,
    }
}

/// FNV-1a with a final mix, so that similar names spread. It must be the same on every node and in every version.
fn score(address: IpAddr, node: &str) -> u64 {
    let hash = process::fnv::hash64(format!("{address} {node}").as_bytes());
    let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn candidate(name: &str) -> Candidate<'_> {
        Candidate { name, subnets: None }
    }

    #[test]
    fn a_lost_node_moves_its_own_addresses_alone() {
        let (all, rest) = (["a", "b", "c"].map(candidate), ["a", "c"].map(candidate));
        let mut held = BTreeMap::new();
        for last in 0..=255 {
            let before = elect_holder(address(last), &all, None).unwrap();
            *held.entry(before).or_insert(0) += 1;
            if before != "b" {
                assert_eq!(elect_holder(address(last), &rest, None), Some(before));
            }
        }
        assert!(held.values().all(|count| *count > 50), "uneven: {held:?}");
    }

    #[test]
    fn local_services_are_held_where_their_endpoints_are() {
        let only = BTreeSet::from(["b".to_owned()]);
        assert!((0..20).all(|last| elect_holder(address(last), &["a", "b"].map(candidate), Some(&only)) == Some("b")));
        assert!(
            elect_holder(address(1), &[candidate("a")], Some(&only)).is_some(),
            "one node must reject connections"
        );
        assert_eq!(elect_holder(address(1), &[], None), None);
    }
}
