//! Allocates each node's pod CIDRs from `--cluster-cidr`. Upstream: `rangeAllocator` (`syncNode`).
//!
//! Reads the nodes.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::{Error, Next, Object, WorkQueue};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;
use tracing::warn;

use crate::context::Context;
use crate::setup::Setup;
use crate::{batch, live};

const NAME: &str = "node-ipam-controller";

/// A cluster CIDR, and the prefix length of the pod CIDRs allocated from it.
#[derive(Clone, Copy, Debug)]
struct Pool {
    range: IpNet,
    prefix: u8,
}

/// CIDRs by the UID of a node that the cache shows without any. A failed patch may have been applied, so they stay
/// reserved for that node.
type Reservations = HashMap<String, Vec<String>>;

pub(super) fn register(setup: &mut Setup) {
    if !setup.flags.allocate_node_cidrs {
        return;
    }
    let flags = &setup.flags;
    let pool = |range: &IpNet| Pool { range: range.trunc(), prefix: flags.node_prefix(range) };
    let pools: Vec<_> = flags.cluster_cidr.iter().map(pool).collect();
    let reserved = flags.service_cluster_ip_range.iter().map(IpNet::trunc).collect();
    let (queue, ranges) = (WorkQueue::new(), pools.clone());
    let (changed, served) = (queue.clone(), setup.caches.nodes.index(|node| cidrs(node).first().map(|_| "")));
    setup.informers.nodes.add_event_handler(move |change| {
        // A deleted node frees its CIDRs.
        if change
            .new
            .as_ref()
            .is_none_or(|node| cidrs(node).is_empty() || foreign_cidr(&ranges, node).is_some())
        {
            batch::add(&changed, NAME, served.count(""));
        }
    });
    let controller = Controller {
        ctx: setup.context("cidrAllocator"),
        pools,
        reserved,
        reservations: Mutex::default(),
        reported: Mutex::default(),
        reported_foreign: Mutex::default(),
    };
    // One key for all nodes: concurrent syncs would give one CIDR to two nodes.
    setup.workers(NAME, 1, &queue).sync_keys(|_, _| None, controller, Controller::sync);
}

fn cidrs(node: &Node) -> &[String] {
    node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_deref()).unwrap_or_default()
}

/// A pod CIDR of the node that is outside all pools.
fn foreign_cidr<'a>(pools: &[Pool], node: &'a Node) -> Option<&'a String> {
    cidrs(node).iter().find(|text| !text.parse().is_ok_and(|cidr| is_pooled(pools, &cidr)))
}

fn is_pooled(pools: &[Pool], cidr: &IpNet) -> bool {
    pools.iter().any(|pool| pool.range.contains(cidr))
}

/// For up to `count` more nodes, a CIDR from each pool that no node has and that overlaps nothing `reserved`.
fn plan(pools: &[Pool], reserved: &[IpNet], nodes: &[Arc<Node>], count: usize) -> Vec<Vec<String>> {
    // CIDRs outside the pools are ignored: one such as `0.0.0.0/0` would leave nothing for other nodes.
    let given = nodes.iter().flat_map(|node| cidrs(node)).filter_map(|text| text.parse::<IpNet>().ok());
    let mut taken: Vec<_> =
        given.filter(|cidr| is_pooled(pools, cidr)).chain(reserved.iter().copied()).collect();
    taken.sort_unstable_by_key(IpNet::network);
    let mut planned = vec![Vec::new(); count];
    for pool in pools {
        let add = |(others, cidr): (Vec<String>, IpNet)| [others, vec![cidr.to_string()]].concat();
        planned = planned.into_iter().zip(free(*pool, &taken)).map(add).collect();
    }
    planned
}

/// The CIDRs of a pool that overlap none of `taken`, which is sorted. A taken range is skipped in one step.
fn free(pool: Pool, taken: &[IpNet]) -> impl Iterator<Item = IpNet> {
    let mut taken = taken.iter().filter(move |range| overlap(range, &pool.range)).peekable();
    let mut next = Some(pool.range.network());
    std::iter::from_fn(move || {
        loop {
            let cidr = IpNet::new(next?, pool.prefix).ok().filter(|cidr| pool.range.contains(cidr))?;
            let (mut end, mut is_free) = (cidr.broadcast(), true);
            while let Some(range) = taken.next_if(|range| range.network() <= cidr.broadcast()) {
                if overlap(range, &cidr) {
                    (end, is_free) = (end.max(range.broadcast()), false);
                }
            }
            next = match end {
                IpAddr::V4(end) => end.to_bits().checked_add(1).map(|bits| IpAddr::V4(bits.into())),
                IpAddr::V6(end) => end.to_bits().checked_add(1).map(|bits| IpAddr::V6(bits.into())),
            };
            if is_free {
                return Some(cidr);
            }
        }
    })
}

/// Drops the reservations of nodes that have CIDRs or are gone, and makes one for each other node while CIDRs last.
fn reserve(reservations: &mut Reservations, pools: &[Pool], reserved: &[IpNet], nodes: &[Arc<Node>]) {
    let (mut before, mut new) = (std::mem::take(reservations), Vec::new());
    for uid in nodes.iter().filter(|node| cidrs(node).is_empty()).map(|node| node.uid().to_owned()) {
        match before.remove(&uid) {
            Some(cidrs) => drop(reservations.insert(uid, cidrs)),
            None => new.push(uid),
        }
    }
    let held = reservations.values().flatten().filter_map(|text| text.parse::<IpNet>().ok());
    let reserved: Vec<IpNet> = held.chain(reserved.iter().copied()).collect();
    let planned = plan(pools, &reserved, nodes, new.len());
    reservations.extend(new.into_iter().zip(planned));
}

/// Returns the nodes that are not in `reported` yet, and replaces `reported` with all of them.
fn unreported<'a>(reported: &mut HashSet<String>, unserved: &[&'a Node]) -> Vec<&'a Node> {
    let before = std::mem::replace(reported, unserved.iter().map(|node| node.uid().to_owned()).collect());
    unserved.iter().copied().filter(|node| !before.contains(node.uid())).collect()
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

struct Controller {
    ctx: Context,
    pools: Vec<Pool>,
    reserved: Vec<IpNet>,
    reservations: Mutex<Reservations>,
    /// The UIDs of the nodes that have had a CIDRNotAvailable event.
    reported: Mutex<HashSet<String>>,
    /// The UIDs of the nodes that have had a CIDROutsideClusterRange event.
    reported_foreign: Mutex<HashSet<String>>,
}

impl Controller {
    async fn sync(self: Arc<Self>, _: &'static str) -> Result<Next, Error> {
        let nodes = self.ctx.caches.nodes.list();
        reserve(&mut self.reservations.lock(), &self.pools, &self.reserved, &nodes);
        let reservations = self.reservations.lock().clone();
        let (mut patches, mut unserved) = (Vec::new(), Vec::new());
        for node in nodes.iter().filter(|node| cidrs(node).is_empty()) {
            match reservations.get(node.uid()) {
                Some(cidrs) => patches.push(self.assign(node, cidrs)),
                None => unserved.push(&**node),
            }
        }
        self.report_foreign_cidrs(&nodes);
        let unreported = unreported(&mut self.reported.lock(), &unserved);
        for node in unreported {
            warn!(node = node.name(), "--cluster-cidr has no addresses left for this node");
            let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
            self.ctx.normal(node, "CIDRNotAvailable", message);
        }
        batch::all(patches).await?;
        Ok(Next::Wait)
    }

    fn report_foreign_cidrs(&self, nodes: &[Arc<Node>]) {
        let foreign: Vec<_> =
            nodes.iter().map(Arc::as_ref).filter(|node| foreign_cidr(&self.pools, node).is_some()).collect();
        for node in unreported(&mut self.reported_foreign.lock(), &foreign) {
            let cidr = foreign_cidr(&self.pools, node).map_or("", String::as_str);
            warn!(node = node.name(), cidr, "the node's podCIDR is outside --cluster-cidr");
            let message = format!(
                "podCIDR {cidr} is outside the cluster's pod range; register the node again without it"
            );
            self.ctx.warn(node, "CIDROutsideClusterRange", message);
        }
    }

    async fn assign(&self, node: &Node, cidrs: &[String]) -> Result<(), Error> {
        let patch =
            json!({"metadata": {"uid": node.uid()}, "spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs}});
        live::ignore_not_found(self.ctx.patch(node, &patch).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_cidr_is_not_given_to_another_node() {
        let pools = [Pool { range: "10.244.0.0/23".parse().unwrap(), prefix: 24 }];
        let mut reservations = Reservations::new();
        let mut held = |uids: &[&str]| {
            let node = |uid: &&str| -> Arc<Node> {
                crate::tests::fixtures::parse(&json!({"metadata": {"uid": uid}}))
            };
            reserve(&mut reservations, &pools, &[], &Vec::from_iter(uids.iter().map(node)));
            json!(reservations)
        };
        let (first, second) = (["10.244.0.0/24"], ["10.244.1.0/24"]);
        assert_eq!(held(&["c"]), json!({"c": first}));
        assert_eq!(held(&["a", "b", "c"]), json!({"c": first, "a": second}));
        assert_eq!(held(&["a", "b"]), json!({"a": second, "b": first}));
    }

    #[test]
    fn each_node_gets_its_own_cidr_and_freed_ones_are_reused() {
        let pool = Pool { range: "10.244.0.0/22".parse().unwrap(), prefix: 24 };
        let node = |cidr: &str| {
            let spec = json!({"spec": {"podCIDR": cidr, "podCIDRs": [cidr]}});
            Arc::new(serde_json::from_value::<Node>(spec).unwrap())
        };
        let all = plan(&[pool], &[], &[node("10.244.1.0/24")], 9);
        assert_eq!(all, [["10.244.0.0/24"], ["10.244.2.0/24"], ["10.244.3.0/24"]]);
        let plan =
            |pools: &[Pool], reserved: &[IpNet], nodes: &[Arc<Node>]| plan(pools, reserved, nodes, 1).pop();
        let mut nodes = Vec::new();
        for expected in ["10.244.0.0/24", "10.244.1.0/24", "10.244.2.0/24", "10.244.3.0/24"] {
            assert_eq!(plan(&[pool], &[], &nodes).unwrap(), [expected]);
            nodes.push(node(expected));
        }
        assert!(plan(&[pool], &[], &nodes).is_none());
        nodes.remove(1);
        assert_eq!(plan(&[pool], &[], &nodes).unwrap(), ["10.244.1.0/24"]);
        let smaller = Pool { prefix: 25, ..pool };
        assert_eq!(plan(&[smaller], &[], &nodes).unwrap(), ["10.244.1.0/25"]);
        let v6 = Pool { range: "fd00::/48".parse().unwrap(), prefix: 64 };
        assert_eq!(plan(&[pool, v6], &[], &[]).unwrap(), ["10.244.0.0/24", "fd00::/64"]);
        let services = ["10.244.0.0/23".parse().unwrap(), "fd00::/112".parse().unwrap()];
        assert_eq!(plan(&[pool, v6], &services, &[]).unwrap(), ["10.244.2.0/24", "fd00:0:0:1::/64"]);
    }

    #[test]
    fn cidr_exhaustion_is_reported_once_per_node() {
        let [a, b] =
            ["a", "b"].map(|uid| crate::tests::fixtures::parse::<Node>(&json!({"metadata": {"uid": uid}})));
        let mut reported = HashSet::new();
        assert_eq!(unreported(&mut reported, &[&a]), [&a]);
        assert_eq!(unreported(&mut reported, &[&a, &b]), [&b]);
        assert!(unreported(&mut reported, &[&b]).is_empty());
        assert_eq!(reported, HashSet::from(["b".to_owned()]));
    }

    #[test]
    fn a_cidr_outside_the_pools_is_detected_and_blocks_no_other_node() {
        let pools = [Pool { range: "fd00::/16".parse().unwrap(), prefix: 64 }];
        let node = |cidr: &str| -> Arc<Node> {
            crate::tests::fixtures::parse(&json!({"spec": {"podCIDRs": [cidr]}}))
        };
        let nodes = ["::/0", "10.0.0.0/24", "fd00::/17"].map(node);
        assert_eq!(nodes.each_ref().map(|node| foreign_cidr(&pools, node).is_some()), [true, true, false]);
        assert_eq!(plan(&pools, &[], &nodes, 1), [["fd00:8000::/64"]]);
    }
}
