//! The optional settings of a [`NodeNetwork`].

use std::path::{Path, PathBuf};

use client::Recorder;
use process::health::Check;

use super::NodeNetwork;
use crate::conntrack::ConntrackArgs;
use crate::pods::PodNetwork;
use crate::pods::links::Links;
use crate::reserved::ReservedArgs;
use crate::rules::Rules;

impl NodeNetwork {
    /// Learns the addresses of new pods from the runtime's CNI cache, and not only from their statuses.
    pub fn with_cni_cache(mut self, directory: &Path) -> Self {
        self.links = Some(Links::new(directory.join("results")));
        self
    }

    /// Chooses the pod network; call it before the first sync.
    pub fn with_pod_network(mut self, mode: PodNetwork) -> Self {
        if mode == PodNetwork::None {
            self.rules = Rules::services_only(self.settings.cluster_ranges.clone(), &self.settings.dns);
        } else if mode == PodNetwork::Wireguard {
            self.rules = Rules::wireguard(self.settings.cluster_ranges.clone(), &self.settings.dns);
        }
        Self { pod_network: mode, ..self }
    }

    /// Names the private key of [`PodNetwork::Wireguard`]. The file is read again at each check for drift.
    pub fn with_wireguard_key_file(self, wireguard_key_file: PathBuf) -> Self {
        Self { wireguard_key_file, ..self }
    }

    /// Sizes the conntrack table once the first rules are installed.
    pub fn with_conntrack(self, conntrack: ConntrackArgs) -> Self {
        Self { conntrack, ..self }
    }

    /// Adds the CNI plugin `bandwidth` to the pod network, or not.
    pub fn with_bandwidth_plugin(self, shapes_traffic: bool) -> Self {
        Self { shapes_traffic, ..self }
    }

    /// Sets whether this node holds its share of the load-balancer addresses, as it does by default.
    pub fn holding_addresses(self, holds_addresses: bool) -> Self {
        Self { holds_addresses, ..self }
    }

    /// Saves this node's load-balancer ranks in a directory, so that failover continues across a restart.
    pub fn with_state_directory(self, directory: PathBuf) -> Self {
        Self { state_directory: Some(directory), ..self }
    }

    /// Fails the check while routes, tunnels, addresses or the CNI configuration cannot be set.
    pub fn with_routes_check(self, check: Check) -> Self {
        Self { routes_check: Some(check), ..self }
    }

    /// Fails the check while another pod network's CNI configuration overrides the proxy's.
    pub fn with_cni_check(self, check: Check) -> Self {
        check.pass();
        Self { cni_check: Some(check), ..self }
    }

    /// Translates the addresses of cluster DNS to [`LISTEN_PORT`](crate::dns::LISTEN_PORT); call it before the first sync.
    pub fn with_dns_translation(self) -> Self {
        Self { translates_dns: true, ..self }
    }

    /// Sets whether VXLAN devices keep their checksum offload, as they do by default.
    pub fn with_vxlan_checksum_offload(self, has_checksum_offload: bool) -> Self {
        Self { has_checksum_offload, ..self }
    }

    /// Has [`Self::run`] keep accept rules in the host's firewall, and fail the check while it cannot. For `None`, it
    /// removes those of an earlier run.
    pub fn with_firewall(self, check: Option<Check>) -> Self {
        Self { firewall: Some(check), ..self }
    }

    /// Sets the addresses and ports that Services and host ports may not use. Call it before the first sync.
    pub fn with_reserved(self, reserved: ReservedArgs) -> Self {
        Self { reserved, ..self }
    }

    /// Writes Warning events about objects that are not served as written.
    pub fn with_recorder(self, recorder: Recorder) -> Self {
        Self { recorder: Some(recorder), ..self }
    }
}
