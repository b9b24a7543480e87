//! Which other nodes a round tries to reach. A round costs the same in a cluster of any size.

use std::net::IpAddr;

use client::{Client, Key, ListOptions, Object, Target};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::causes::{ALL_PEERS_UNREACHABLE, SOME_PEERS_UNREACHABLE};
use super::{Check, conditions};
use crate::cluster;

/// The nodes that a round reads, beside those that the round before found fault with.
const PAGE_SIZE: usize = 4;
/// How many pages a round reads while they hold no peer.
const MAX_PAGES: usize = 3;

/// A node whose agent should accept a connection in each of its pod ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub name: String,
    pub address: IpAddr,
    pub ranges: Vec<IpNet>,
}

/// Walks through the cluster's nodes, a page in each round.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    continue_token: String,
    /// Tried again in each round, so that a failure does not come and go with the pages.
    unreachable: Vec<String>,
    /// The peer with the narrowest path, which is tried again for the same reason.
    pub narrowest: Option<String>,
}

impl Sampler {
    /// The peers for this round, sorted by name.
    pub(super) async fn next(&mut self, client: &Client, own: &str) -> Result<Vec<Peer>, client::Error> {
        let mut nodes = Vec::new();
        for _ in 0..MAX_PAGES {
            let is_first = self.continue_token.is_empty();
            nodes = self.next_page(client).await?;
            let is_all = is_first && self.continue_token.is_empty();
            if is_all || nodes.iter().any(|node| node.name() != own && Peer::of(node).is_some()) {
                break;
            }
        }
        for name in self.unreachable.iter().chain(&self.narrowest) {
            if nodes.iter().all(|node| node.name() != name) {
                nodes.extend(client.api::<Node>().get(&Key::new("", name)).await?);
            }
        }
        nodes.sort_by(|one, other| one.name().cmp(other.name()));
        Ok(nodes.iter().filter(|node| node.name() != own).filter_map(Peer::of).collect())
    }

    async fn next_page(&mut self, client: &Client) -> Result<Vec<Node>, client::Error> {
        // After an error, such as an expired token, the walk begins anew.
        let continue_token = std::mem::take(&mut self.continue_token);
        let first = ListOptions { limit: PAGE_SIZE as i64, ..ListOptions::default() };
        let (target, next) = (Target::of::<Node>(), ListOptions { continue_token, ..first.clone() });
        let page = match client.list(&target, &next).await {
            Err(error) if error.is_gone() => client.list(&target, &first).await?,
            page => page?,
        };
        self.continue_token = page.continue_token;
        Ok(page.items.iter().filter_map(|item| client::decode(item).ok()).collect())
    }

    pub(super) fn set_unreachable(&mut self, names: impl Iterator<Item = String>) {
        self.unreachable = names.take(PAGE_SIZE).collect();
    }
}

impl Peer {
    /// `None` for a node that is down, runs no checks, as with an earlier release, or reports a fault of its own.
    fn of(node: &Node) -> Option<Self> {
        let condition = conditions::find(node, Check::PodNetwork)?;
        let blames_the_path = [ALL_PEERS_UNREACHABLE, SOME_PEERS_UNREACHABLE]
            .contains(&condition.reason.as_deref().unwrap_or_default());
        let address = address(node)?;
        (cluster::is_ready(node) && (condition.status == "False" || blames_the_path)).then(|| Self {
            name: node.name().to_owned(),
            address,
            ranges: pod_ranges(node),
        })
    }
}

/// The node's first IP address.
pub(super) fn address(node: &Node) -> Option<IpAddr> {
    cluster::addresses(node).find_map(|text| text.parse().ok())
}

/// The node's pod ranges: at most one of each family.
pub(super) fn pod_ranges(node: &Node) -> Vec<IpNet> {
    let ranges = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
    ranges.filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_node_that_should_respond_is_a_peer() {
        for (ready, condition, status, reason, is_peer) in [
            ("True", "PodNetworkProblem", "False", "CheckPassed", true),
            ("True", "PodNetworkProblem", "True", "NodesUnreachable", true),
            ("True", "PodNetworkProblem", "True", "FirewallDropsPodTraffic", false),
            ("True", "PodNetworkProblem", "Unknown", "AgentStopped", false),
            ("True", "MemoryPressure", "False", "OfAnEarlierRelease", false),
            ("Unknown", "PodNetworkProblem", "False", "CheckPassed", false),
        ] {
            let node = json!({
                "metadata": {"name": "w1"},
                "spec": {"podCIDRs": ["10.244.1.0/24"]},
                "status": {
                    "addresses": [{"type": "Hostname", "address": "w1"}, {"type": "InternalIP", "address": "192.0.2.2"}],
                    "conditions": [{"type": "Ready", "status": ready}, {"type": condition, "status": status, "reason": reason}],
                },
            });
            let ranges = vec!["10.244.1.0/24".parse().unwrap()];
            let peer = Peer { name: "w1".to_owned(), address: [192, 0, 2, 2].into(), ranges };
            assert_eq!(
                Peer::of(&api::decode::from_value(&node).unwrap()),
                is_peer.then_some(peer),
                "{reason}"
            );
        }
    }
}
