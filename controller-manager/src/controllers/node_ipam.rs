//! Gives each node its part of the cluster's pod addresses.
//!
//! Reads the nodes.

use std::collections::HashSet;
use std::sync::Arc;

use client::{Api, Cache, Error, EventType, Key, Next, Object, PatchKind, Recorder, WorkQueue, reference};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::setup::Setup;

const NAME: &str = "node-ipam-controller";

/// A part of the cluster's addresses, and how long the prefix of a node's share is.
#[derive(Clone, Copy, Debug)]
struct Pool {
    range: IpNet,
    prefix: u8,
}

/// Adds the controller.
pub(super) fn add(setup: &mut Setup) {
    if !setup.flags.allocate_node_cidrs {
        return;
    }
    let flags = &setup.flags;
    let pool = |range: &IpNet| Pool { range: range.trunc(), prefix: flags.node_prefix(range) };
    let pools: Vec<_> = flags.cluster_cidr.iter().map(pool).collect();
    let reserved = flags.service_cluster_ip_range.iter().map(IpNet::trunc).collect();
    let queue = WorkQueue::new();
    let changed = queue.clone();
    setup.informers.nodes.tell(move |change| {
        if change.new.as_ref().is_some_and(|node| shares(node).is_empty()) {
            changed.add(change.object().key());
        }
    });
    let controller = Arc::new(Controller {
        api: setup.client.api(),
        nodes: setup.caches.nodes.clone(),
        recorder: setup.recorder("cidrAllocator"),
        pools,
        reserved,
    });
    // One worker: two would give one share to two nodes.
    setup.run(NAME, 1, &queue, move |key| {
        let controller = controller.clone();
        async move { controller.sync(&key).await }
    });
}

fn shares(node: &Node) -> &[String] {
    node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_deref()).unwrap_or_default()
}

/// A share of each pool that no node has and that overlaps nothing `reserved`; `None` if a pool is used up.
fn plan(pools: &[Pool], reserved: &[IpNet], nodes: &[Arc<Node>]) -> Option<Vec<String>> {
    let mut taken: HashSet<IpNet> =
        nodes.iter().flat_map(|node| shares(node)).filter_map(|text| text.parse().ok()).collect();
    taken.extend(reserved);
    let free = |pool: &Pool| {
        // Shares given out when they had another size.
        let odd: Vec<_> = taken.iter().filter(|share| share.prefix_len() != pool.prefix).collect();
        let overlaps = |share: &IpNet| odd.iter().any(|odd| odd.contains(share) || share.contains(*odd));
        let mut shares = pool.range.subnets(pool.prefix).ok()?;
        shares.find(|share| !taken.contains(share) && !overlaps(share)).map(|share| share.to_string())
    };
    pools.iter().map(free).collect()
}

struct Controller {
    api: Api<Node>,
    nodes: Cache<Node>,
    recorder: Recorder,
    pools: Vec<Pool>,
    reserved: Vec<IpNet>,
}

impl Controller {
    async fn sync(&self, key: &Key) -> Result<Next, Error> {
        let Some(node) = self.nodes.get(key).filter(|node| shares(node).is_empty()) else {
            return Ok(Next::Wait);
        };
        let Some(shares) = plan(&self.pools, &self.reserved, &self.nodes.list()) else {
            let message = format!("Node {} status is now: CIDRNotAvailable", key.name);
            self.recorder.event(reference(&*node), EventType::Normal, "CIDRNotAvailable", message);
            return Err(Error::Config("--cluster-cidr has no addresses left for another node".to_owned()));
        };
        let patch = json!({"spec": {"podCIDR": shares[0], "podCIDRs": shares}});
        match self.api.patch(key, PatchKind::Merge, &patch).await {
            Ok(patched) => self.nodes.observe(&patched),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        Ok(Next::Wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_its_own_share_and_freed_ones_come_back() {
        let pool = Pool { range: "10.244.0.0/22".parse().unwrap(), prefix: 24 };
        let node = |share: &str| {
            let spec = json!({"spec": {"podCIDR": share, "podCIDRs": [share]}});
            Arc::new(serde_json::from_value::<Node>(spec).unwrap())
        };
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
}
