//! Elects the node that holds each load-balancer address, as MetalLB's layer 2 mode does. Every node computes the same
//! result from the same objects, and losing a node moves only the addresses that it held.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::failover::Ranks;
use crate::pods::Nodes;
use crate::services::{balancer_addresses, is_proxied};

/// The `loadBalancerClass` of the built-in load balancer, which also serves Services without a class.
const LOAD_BALANCER_CLASS: &str = "windlass.dev/load-balancer";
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
pub struct Balancers(BTreeMap<Key, BalancedService>);

impl Balancers {
    /// Records the current state of a Service. Returns whether the election's inputs changed.
    pub fn update(&mut self, key: &Key, service: Option<&Service>, slices: &[Arc<EndpointSlice>]) -> bool {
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
    pub fn held_by(&self, node: &str, nodes: &Nodes) -> BTreeSet<IpAddr> {
        let ready = nodes.balancers();
        let elections =
            self.elections().filter(|(address, local)| elect_holder(*address, &ready, *local) == Some(node));
        elections.map(|(address, _)| address).collect()
    }

    /// How many nodes precede `node` in the election of each address that it could serve.
    pub(crate) fn ranks(&self, node: &str, nodes: &Nodes) -> Ranks {
        let ready = nodes.balancers();
        let rank = |(address, local): (IpAddr, Option<&BTreeSet<String>>)| {
            let fitting = || ready.iter().filter(|other| local.is_none_or(|nodes| nodes.contains(**other)));
            let own = (score(address, node), fitting().find(|other| **other == node)?);
            let rank =
                fitting().filter(|other| (score(address, other), *other) > own).take(MAX_RANKS).count();
            (rank < MAX_RANKS).then_some((address, rank))
        };
        self.elections().filter_map(rank).collect()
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

/// Rendezvous hashing: of the candidates, the one whose name and the address hash highest.
fn elect_holder<'a>(
    address: IpAddr,
    ready: &[&'a str],
    endpoint_nodes: Option<&BTreeSet<String>>,
) -> Option<&'a str> {
    let fits = |node: &&&str| endpoint_nodes.is_none_or(|nodes| nodes.contains(**node));
    let best = |nodes: &mut dyn Iterator<Item = &&'a str>| {
        nodes.copied().max_by_key(|node| (score(address, node), *node))
    };
    // Even without endpoints one node must hold the address, to reject connections.
    best(&mut ready.iter().filter(fits)).or_else(|| best(&mut ready.iter()))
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

    #[test]
    fn a_lost_node_moves_its_own_addresses_alone() {
        let (all, rest) = (["a", "b", "c"], ["a", "c"]);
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
        assert!((0..20).all(|last| elect_holder(address(last), &["a", "b"], Some(&only)) == Some("b")));
        assert!(elect_holder(address(1), &["a"], Some(&only)).is_some(), "one node must reject connections");
        assert_eq!(elect_holder(address(1), &[], None), None);
    }
}
