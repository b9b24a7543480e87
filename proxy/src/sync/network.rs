//! The part of a sync that is not nftables: routes, tunnels, addresses, sysctls and the CNI configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use process::health::Check;
use tracing::warn;

use super::{NodeNetwork, publish};
use crate::balancer::{self, HeldAddresses, Snapshot};
use crate::cluster::{Cluster, Pending};
use crate::pods::fallback::Path;
use crate::pods::topology::{Topology, Underlay, gateway};
use crate::pods::wireguard::{self, Mesh};
use crate::pods::{PodNetwork, cni, routes, vxlan};
use crate::sysctl;

impl NodeNetwork {
    /// Keeps the tunnels that an earlier run has agreed on with its peers.
    pub(super) fn adopt_fallbacks(&mut self) {
        match vxlan::fallbacks(&mut self.socket) {
            Ok(remotes) => {
                publish(&self.paths, remotes.into_iter().map(|remote| (remote, Path::Tunnel)).collect())
            }
            Err(error) => warn!(%error, "cannot read the tunnels of the earlier run"),
        }
    }

    /// Removes the WireGuard device of an earlier run with another `--pod-network`.
    pub(super) fn remove_unused_wireguard(&mut self) {
        if self.pod_network != PodNetwork::Wireguard
            && let Err(error) = wireguard::remove(&mut self.socket)
        {
            warn!(%error, "cannot remove the WireGuard device of an earlier run");
        }
    }

    fn plan_mesh(&mut self, cluster: &Cluster) -> Mesh {
        let earlier = self.topology.mesh.clone().unwrap_or_default();
        let plan = |present: &_| {
            Mesh::plan(
                &self.nodes,
                &self.settings.cluster_ranges,
                &cluster.wireguard_peers(),
                present,
                &earlier,
            )
        };
        wireguard::peers(&mut self.socket).map(|present| plan(&present)).unwrap_or_else(|error| {
            warn!(%error, "cannot read the WireGuard device's peers");
            let mut mesh = plan(&BTreeMap::new());
            mesh.behind_nat.extend(&earlier.behind_nat);
            mesh
        })
    }

    /// Recomputes the topology, and returns whether it changed.
    pub(super) fn plan(&mut self, cluster: &Cluster) -> bool {
        let underlay = Underlay::read(&mut self.socket);
        let Ok(underlay) = underlay.inspect_err(|error| warn!(%error, "cannot read the node's interfaces"))
        else {
            return false;
        };
        let mut topology = if self.pod_network == PodNetwork::Wireguard {
            let mesh = self.plan_mesh(cluster);
            Topology::encrypted(&self.nodes, &underlay, mesh)
        } else {
            Topology::plan(&self.nodes, self.pod_network, &underlay, &self.paths.borrow())
        };
        topology.disables_checksum_offload = !self.has_checksum_offload;
        if topology == self.topology {
            return false;
        }
        self.rules.set_topology(&topology);
        publish(&self.probes, topology.probes.clone());
        self.topology = topology;
        true
    }

    /// Applies routes, addresses and the CNI configuration, if the Nodes or the load balancers changed.
    pub(super) fn update_network(&mut self, cluster: &Cluster, pending: &Pending) {
        let mut is_changed = pending.nodes;
        for key in &pending.services {
            let (service, slices) = cluster.service_with_slices(key);
            is_changed |= self.balancers.update(key, service.as_deref(), &slices);
        }
        if !is_changed {
            return;
        }
        match self.set_network(pending.nodes) {
            Err(error) => self.record_failure(&error),
            // A failure of the routes is cleared only by an attempt that includes them.
            Ok(()) if self.needs_retry && !pending.nodes => {}
            Ok(()) => {
                self.needs_retry = false;
                self.routes_check.iter().for_each(Check::pass);
            }
        }
    }

    pub(super) fn record_failure(&mut self, error: &io::Error) {
        let error = process::error_chain(error);
        warn!(%error, "cannot apply all routes, tunnels, addresses and the CNI configuration; retrying");
        self.needs_retry = true;
        match &self.routes_check {
            // With `--pod-network=direct`, routers carry the traffic that has no direct route.
            Some(check) if self.pod_network == PodNetwork::Direct => check.pass(),
            Some(check) => check.fail(error),
            None => {}
        }
    }

    /// Applies each part in turn; one that fails does not stop the others.
    fn set_network(&mut self, nodes: bool) -> io::Result<()> {
        let (ranges, settings) = (self.nodes.own_ranges(), &self.settings);
        let mut outcome = Ok(());
        if nodes && self.ready_for_pods && !self.topology.own_ranges.is_empty() {
            let link = cni::PodLink { mtu: self.topology.pod_mtu, is_shaped: self.shapes_traffic };
            outcome = cni::publish(&settings.cni_folder, ranges, &settings.cni_state, link);
        }
        if let Some(own) = self.nodes.local_node().address {
            let mut desired = self.balancers.held_by(&settings.node, &self.nodes);
            desired.retain(|address| self.holds_addresses && self.rules.may_hold(*address));
            self.held.send_replace(HeldAddresses { node: Some(own), addresses: desired });
            let mut ranks = self.balancers.ranks(&settings.node, &self.nodes);
            ranks.retain(|address, _| self.holds_addresses && self.rules.may_hold(*address));
            publish(&self.failover.ranks, ranks.clone());
            self.failover.end_adoption();
            self.save_ranks(Snapshot { node: Some(own), ranks });
        }
        if nodes {
            outcome = outcome.and(self.set_routes());
        }
        self.set_addresses().and(outcome)
    }

    /// Applies forwarding, tunnels and routes, and checks that new pods would use them.
    pub(super) fn set_routes(&mut self) -> io::Result<()> {
        sysctl::forward_ipv4();
        if self
            .nodes
            .own_ranges()
            .iter()
            .chain(&self.settings.cluster_ranges)
            .any(|range| range.addr().is_ipv6())
        {
            sysctl::forward_ipv6();
        }
        if let Some(check) = self.cni_check.as_ref().filter(|_| self.pod_network != PodNetwork::None) {
            match cni::overriding_file(&self.settings.cni_folder) {
                None => check.pass(),
                Some(file) => check.fail(format!(
                    "the runtime attaches pods with {}, which sorts before the proxy's file; move it out of that \
                     directory and recreate this node's pods, or set --pod-network=none to keep that network",
                    file.display()
                )),
            }
        }
        let routed = routes::apply(&mut self.socket, &self.topology);
        let encrypted = wireguard::apply(&mut self.socket, &self.topology, &self.wireguard_key_file);
        if self.topology.mesh.is_some() {
            // The main table routes nodes' addresses elsewhere. The allowed IPs filter sources instead.
            sysctl::loosen_reverse_path_filter(wireguard::DEVICE);
        }
        encrypted.map_err(|error| io::Error::new(error.kind(), format!("WireGuard: {error}"))).and(routed)
    }

    /// Applies the addresses of load balancers, of cluster DNS, and of the pods' gateway, which responds to probes
    /// even while the node has no pod.
    pub(super) fn set_addresses(&mut self) -> io::Result<()> {
        let HeldAddresses { node, addresses } = self.held.borrow().clone();
        let addresses = self.failover.desired(&addresses);
        let gateways = self.topology.own_ranges.iter().map(gateway);
        let local: BTreeSet<_> = self.settings.dns.iter().map(SocketAddr::ip).chain(gateways).collect();
        let outcome = balancer::set_loopback(&mut self.socket, &local, &addresses);
        match node.filter(|_| self.nodes.local_node().address.is_some()) {
            Some(node) => balancer::hold(&mut self.socket, node, &addresses).and(outcome),
            None => outcome,
        }
    }
}
