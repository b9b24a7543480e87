//! Reconciles the routes and tunnels to other nodes' pods, the sysctls that they need, and the routes to Services.

use std::collections::BTreeMap;
use std::io;

use ipnet::IpNet;
use tokio::sync::watch;
use tracing::warn;

use super::{Host, publish};
use crate::cluster::Cluster;
use crate::pods::fallback::{Path, Paths, Probes};
use crate::pods::topology::{Topology, Underlay};
use crate::pods::wireguard::{self, Mesh};
use crate::pods::{PodNetwork, cni, routes, vxlan};
use crate::rules::Rules;
use crate::{services, sysctl};

#[derive(Debug, Default)]
pub(super) struct RouteReconciler {
    pub topology: Topology,
    pub probes: watch::Sender<Probes>,
    pub paths: watch::Sender<Paths>,
    pub service_ranges: Vec<IpNet>,
}

impl RouteReconciler {
    /// Keeps the tunnels that an earlier run has agreed on with its peers, and removes an unused WireGuard device.
    pub(super) fn adopt(&mut self, host: &mut Host) {
        match vxlan::fallbacks(&mut host.socket) {
            Ok(remotes) => {
                publish(&self.paths, remotes.into_iter().map(|remote| (remote, Path::Tunnel)).collect())
            }
            Err(error) => warn!(%error, "cannot read the tunnels of the earlier run"),
        }
        if host.config.pod_network != PodNetwork::Wireguard
            && let Err(error) = wireguard::remove(&mut host.socket)
        {
            warn!(%error, "cannot remove the WireGuard device of an earlier run");
        }
    }

    /// Recomputes the topology, and returns whether it changed.
    pub(super) fn plan(&mut self, host: &mut Host, cluster: &Cluster, rules: &mut Rules) -> bool {
        let underlay = Underlay::read(&mut host.socket);
        let Ok(underlay) = underlay.inspect_err(|error| warn!(%error, "cannot read the node's interfaces"))
        else {
            return false;
        };
        let mut topology = if host.config.pod_network == PodNetwork::Wireguard {
            let mesh = self.plan_mesh(host, cluster);
            Topology::encrypted(&host.nodes, &underlay, mesh)
        } else {
            Topology::plan(&host.nodes, host.config.pod_network, &underlay, &self.paths.borrow())
        };
        topology.disables_checksum_offload = !host.config.has_checksum_offload;
        if let Some(limit) = host.config.pod_mtu {
            topology.limit_mtu(limit);
        }
        if topology == self.topology {
            return false;
        }

        if topology.pod_mtu != self.topology.pod_mtu
            && let Some(wanted) = host.config.pod_mtu.filter(|wanted| *wanted != topology.pod_mtu)
        {
            warn!(
                wanted,
                used = topology.pod_mtu,
                "--pod-mtu is above what the node's interface and tunnels carry, or below IPv6's minimum"
            );
        }
        rules.set_topology(&topology);
        publish(&self.probes, topology.probes.clone());
        self.topology = topology;
        true
    }

    fn plan_mesh(&mut self, host: &mut Host, cluster: &Cluster) -> Mesh {
        let earlier = self.topology.mesh.clone().unwrap_or_default();
        let Host { config, nodes, socket, .. } = host;
        let plan = |present: &_| {
            Mesh::plan(nodes, &config.cluster_ranges, &cluster.wireguard_peers(), present, &earlier)
        };
        wireguard::peers(socket).map(|present| plan(&present)).unwrap_or_else(|error| {
            warn!(%error, "cannot read the WireGuard device's peers");
            let mut mesh = plan(&BTreeMap::new());
            mesh.behind_nat.extend(&earlier.behind_nat);
            mesh
        })
    }

    /// Applies forwarding, tunnels and routes, and checks that new pods would use them.
    pub(super) fn apply(&mut self, host: &mut Host) -> io::Result<()> {
        let Host { config, nodes, socket, .. } = host;
        sysctl::forward_ipv4();
        if nodes.own_ranges().iter().chain(&config.cluster_ranges).any(|range| range.addr().is_ipv6()) {
            sysctl::forward_ipv6();
        }
        if config.pod_network != PodNetwork::None {
            match cni::overriding_file(&config.cni_directory) {
                None => config.cni_check.pass(),
                Some(file) => config.cni_check.fail(format!(
                    "the runtime attaches pods with {}, which sorts before the proxy's file; move it out of that \
                     directory and recreate this node's pods, or set --pod-network=none to keep that network",
                    file.display()
                )),
            }
        }
        let mut routed = routes::apply(socket, &self.topology);
        // Until the ServiceCIDRs are listed, the routes of an earlier run stay.
        if !self.service_ranges.is_empty() {
            routed = routed.and(services::routes::apply(socket, &self.service_ranges, nodes.own_addresses()));
        }
        let encrypted = wireguard::apply(socket, &self.topology, &config.wireguard_key_file);
        if self.topology.mesh.is_some() {
            // The main table routes nodes' addresses elsewhere. The allowed IPs filter sources instead.
            sysctl::loosen_reverse_path_filter(wireguard::DEVICE);
        }
        encrypted.map_err(|error| io::Error::new(error.kind(), format!("WireGuard: {error}"))).and(routed)
    }
}
