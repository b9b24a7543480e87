//! Which node holds a load-balancer address. Every node computes the same answer from the same
//! objects, so they need not talk; when a node goes, only the addresses it held move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::pods::Nodes;
use crate::services::{balancer_addresses, is_proxied};

/// The `loadBalancerClass` of the built-in load balancer, which also serves Services without a class.
const CLASS: &str = "windlass.dev/load-balancer";

/// What matters of one service of type LoadBalancer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Balanced {
    addresses: Vec<IpAddr>,
    /// Nodes with a ready endpoint, if traffic must not leave the node it arrives at.
    only_at: Option<BTreeSet<String>>,
}

/// The load-balancer services, as far as holding their addresses goes.
#[derive(Clone, Debug, Default)]
pub struct Balancers(BTreeMap<Key, Balanced>);

impl Balancers {
    /// Takes the present state of a service. Returns whether anything changed for its addresses.
    pub fn update(&mut self, key: &Key, service: Option<&Service>, slices: &[Arc<EndpointSlice>]) -> bool {
        let now = service.filter(|service| is_proxied(service)).and_then(|service| balanced(service, slices));
        if self.0.get(key) == now.as_ref() {
            return false;
        }
        match now {
            Some(now) => self.0.insert(key.clone(), now),
            None => self.0.remove(key),
        };
        true
    }

    /// The addresses that `node` must hold.
    pub fn held_by(&self, node: &str, nodes: &Nodes) -> BTreeSet<IpAddr> {
        let ready = nodes.balancers();
        let mut held = BTreeSet::new();
        let mut decided = BTreeSet::new();
        for balanced in self.0.values() {
            for address in &balanced.addresses {
                // Services may share an address; the first of them decides.
                if decided.insert(*address)
                    && holder(*address, &ready, balanced.only_at.as_ref()) == Some(node)
                {
                    held.insert(*address);
                }
            }
        }
        held
    }
}

fn balanced(service: &Service, slices: &[Arc<EndpointSlice>]) -> Option<Balanced> {
    let addresses: Vec<_> = balancer_addresses(service).collect();
    let spec = service.spec.as_ref().filter(|_| !addresses.is_empty())?;
    if spec.load_balancer_class.as_deref().is_some_and(|class| class != CLASS) {
        return None;
    }
    let stays = spec.external_traffic_policy.as_deref() == Some("Local");
    let only_at = stays.then(|| {
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = endpoints.filter(|one| one.conditions.as_ref().and_then(|all| all.ready).unwrap_or(true));
        ready.filter_map(|one| one.node_name.clone()).collect()
    });
    Some(Balanced { addresses, only_at })
}

/// Rendezvous hashing: of the candidates, the one whose name and the address hash highest.
fn holder<'a>(address: IpAddr, ready: &[&'a str], only_at: Option<&BTreeSet<String>>) -> Option<&'a str> {
    let fits = |node: &&&str| only_at.is_none_or(|nodes| nodes.contains(**node));
    let best = |nodes: &mut dyn Iterator<Item = &&'a str>| {
        nodes.copied().max_by_key(|node| (score(address, node), *node))
    };
    // Without any endpoint somebody must still answer, if only to refuse.
    best(&mut ready.iter().filter(fits)).or_else(|| best(&mut ready.iter()))
}

/// FNV-1a with a final mix, so that names differing in the last letter spread. It must give the same
/// on every node and in every version.
fn score(address: IpAddr, node: &str) -> u64 {
    let hash = crate::fnv::hash(format!("{address} {node}").as_bytes());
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
            let before = holder(address(last), &all, None).unwrap();
            *held.entry(before).or_insert(0) += 1;
            if before != "b" {
                assert_eq!(holder(address(last), &rest, None), Some(before));
            }
        }
        assert!(held.values().all(|count| *count > 50), "uneven: {held:?}");
    }

    #[test]
    fn local_services_are_held_where_their_endpoints_are() {
        let only = BTreeSet::from(["b".to_owned()]);
        assert!((0..20).all(|last| holder(address(last), &["a", "b"], Some(&only)) == Some("b")));
        assert!(holder(address(1), &["a"], Some(&only)).is_some(), "somebody must refuse");
        assert_eq!(holder(address(1), &[], None), None);
    }
}
