//! The part of a sync that is not nftables: tunnels, routes, addresses and the CNI configuration.

use std::io;

use tracing::warn;

use super::NodeNetwork;
use crate::balancer::{self, Held};
use crate::cluster::{Cluster, Pending};
use crate::pods::topology::{Topology, Underlay};
use crate::pods::{cni, routes};
use crate::sysctl;

impl NodeNetwork {
    /// Plans the topology anew. Returns whether it changed.
    pub(super) fn plan(&mut self) -> bool {
        let underlay = Underlay::read(&mut self.socket);
        let Ok(underlay) = underlay.inspect_err(|error| warn!(%error, "cannot read the node's interfaces"))
        else {
            return false;
        };
        let topology = Topology::plan(&self.nodes, self.pod_network, &underlay);
        if topology == self.topology {
            return false;
        }
        self.rules.set_topology(&topology);
        self.topology = topology;
        true
    }

    /// Routes, addresses and the runtime's configuration: they follow the nodes, and load balancers.
    pub(super) fn update_network(&mut self, cluster: &Cluster, pending: &Pending) {
        let mut moved = pending.nodes;
        for key in &pending.services {
            let service = cluster.services.get(key);
            moved |= self.balancers.update(key, service.as_deref(), &cluster.slices_of(key));
        }
        if !moved {
            return;
        }
        let network = self.set_network(pending.nodes);
        // What failed for the nodes is finished only by another try for the nodes.
        self.unfinished = network.is_err() || (self.unfinished && !pending.nodes);
        if let Err(error) = network {
            warn!(%error, "the node's network is not complete");
        }
    }

    fn set_network(&mut self, nodes: bool) -> io::Result<()> {
        let ranges = self.nodes.own_ranges();
        if nodes && ranges.iter().chain(&self.settings.cluster_ranges).any(|one| one.addr().is_ipv6()) {
            sysctl::forward_ipv6();
        }
        if nodes && self.ready_for_pods && !self.topology.own_ranges.is_empty() {
            cni::publish(&self.settings.cni_folder, ranges, &self.settings.cni_state, self.topology.pod_mtu)?;
        }
        let routes = if nodes { routes::apply(&mut self.socket, &self.topology) } else { Ok(()) };
        if let Some(own) = self.nodes.place().address {
            let wanted = self.balancers.held_by(&self.settings.node, &self.nodes);
            balancer::hold(&mut self.socket, own, &wanted)?;
            self.held.send_replace(Held { node: Some(own), addresses: wanted });
        }
        routes
    }
}
