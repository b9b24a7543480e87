//! What a configuration must satisfy, and what may change in a running cluster.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ipnet::IpNet;
use jiff::SignedDuration;
use serde_json::json;

use super::{BuiltIn, ClusterConfig, Component, PodNetwork, without_userinfo};
use crate::network::{is_dns_name, overlap};
use crate::text::Text;

/// What every IPv4 host must accept (RFC 791).
const MIN_IPV4_MTU: u32 = 576;
/// What every IPv6 link must carry (RFC 8200). Below it, the kernel turns IPv6 off.
const MIN_IPV6_MTU: u32 = 1280;
const MAX_MTU: u32 = 65_535;

impl ClusterConfig {
    /// Validates the configuration. The error names the first invalid field.
    pub fn validate(&self) -> Result<()> {
        ensure!(is_dns_name(&self.name), "name {:?} is not a lower-case DNS name", self.name);
        ensure!(is_dns_name(&self.cluster_domain), "clusterDomain is not a lower-case DNS name");
        self.validate_ranges()?;
        self.validate_release_flags()?;
        self.validate_pod_network()?;
        self.validate_pod_mtu()?;
        self.validate_scheduler_config()?;
        ensure!(
            self.cloud_provider.is_none() || self.load_balancer_range.is_none(),
            "loadBalancerRange has no effect with cloudProvider, which assigns those addresses"
        );
        ensure!(
            self.node_load_balancer != Some(true) || !self.has_load_balancer_range(),
            "give nodeLoadBalancer: true or loadBalancerRange, not both"
        );
        if let Some(ingress) = &self.ingress {
            ingress.validate().context("ingress")?;
            ensure!(
                self.has_pod_network() || ingress.wants_policy_identity() != Some(true),
                "ingress: networkPolicyIdentity and networkPolicyAliases need the built-in pod network"
            );
            ensure!(
                self.has(BuiltIn::Ingress),
                "the section ingress has no effect while the ingress is disabled"
            );
        }
        if let Some(acme) = &self.acme {
            acme.validate(self.has_exclusive_hosts()).context("acme")?;
            ensure!(
                acme.default_certificate.is_empty()
                    || self.extra_flag(Component::Ingress, "default-ssl-certificate").is_none(),
                "give acme.defaultCertificate or the ingress's --default-ssl-certificate, not both"
            );
            ensure!(
                self.has(BuiltIn::Ingress),
                "acme needs the built-in ingress, which serves its challenges"
            );
        }
        for (name, address) in &self.public_addresses {
            ensure!(is_dns_name(name), "publicAddresses: {name:?} is not a node's name");
            let is_special = address.is_loopback() || address.is_unspecified() || address.is_multicast();
            let is_internal = is_special || self.ranges().any(|range| range.contains(address));
            ensure!(!is_internal, "the public address of {name} cannot be {address}");
        }
        for name in &self.extra_sans {
            let is_valid = name.parse::<IpAddr>().is_ok() || is_dns_name(name.trim_start_matches("*."));
            ensure!(is_valid, "extraSANs: {name:?} is neither an IP address nor a lower-case DNS name");
        }
        for (host, registry) in &self.registries {
            registry.validate(host).with_context(|| format!("registries.{}", without_userinfo(host)))?;
        }
        self.containerd.validate().context("containerd")?;
        ensure!(
            self.has_pod_network()
                || self.containerd.parts().all(|one| one.shared_cni_directory != Some(false)),
            "containerd.sharedCNIDirectory cannot be false without the built-in pod network"
        );
        self.proxy.iter().try_for_each(super::HttpProxy::validate)?;
        if let Some(endpoint) = &self.container_runtime_endpoint {
            ensure!(endpoint.starts_with("unix:///"), "containerRuntimeEndpoint must be unix:///PATH");
            for (field, is_unset) in [
                ("registries", self.registries.is_empty()),
                ("containerd", super::is_default(&self.containerd)),
            ] {
                ensure!(
                    is_unset,
                    "{field} has no effect with containerRuntimeEndpoint: configure that runtime"
                );
            }
        }
        for (component, flags) in &self.extra_flags {
            for (index, flag) in flags.iter().enumerate() {
                let is_valid = flag.starts_with("--") && !flag.contains(char::is_control);
                ensure!(is_valid, "extraFlags.{}[{index}]: write it as --name=value", component.name());
                ensure!(
                    flag.split('=').next() != Some("--etcd-servers-overrides"),
                    "extraFlags.{}: remove --etcd-servers-overrides: wladm runs, backs up and restores only one store",
                    component.name()
                );
                let (name, value) = flag[2..].split_once('=').unwrap_or((&flag[2..], ""));
                ensure!(
                    !is_reserved(*component, name),
                    "extraFlags.{}: wladm depends on its own --{name}",
                    component.name()
                );
                ensure!(
                    name != "enable-admission-plugins"
                        || value.split(',').any(|one| one == "NodeRestriction"),
                    "extraFlags.apiserver: --{name} must include NodeRestriction, or any node could read any Secret"
                );
            }
        }
        ensure!(
            (SignedDuration::from_mins(1)..=SignedDuration::from_hours(87_600))
                .contains(&self.certificate_lifetime.0),
            "certificateLifetime must be between 1m and 87600h"
        );
        self.backup.validate()
    }

    /// Fails if going from `running` to this configuration would break the cluster.
    pub(crate) fn validate_change(&self, running: &Self) -> Result<()> {
        for ((field, new), (_, old)) in self.fixed().into_iter().zip(running.fixed()) {
            ensure!(new == old, "{field} cannot change in a running cluster: set it back to {old}");
        }
        Ok(())
    }

    /// Whether pod traffic between nodes takes another way than with `running`.
    pub fn changes_backend(&self, running: &Self) -> bool {
        self.pod_network_flag() != running.pod_network_flag()
    }

    fn fixed(&self) -> [(&str, serde_json::Value); 6] {
        let encryption = if self.has(BuiltIn::SecretsEncryption) { "not listed" } else { "listed" };
        [
            ("name", json!(self.name)),
            ("podRanges", json!(self.pod_ranges)),
            ("serviceRanges", json!(self.service_ranges)),
            ("clusterDomain", json!(self.cluster_domain)),
            ("containerRuntimeEndpoint", json!(self.container_runtime_endpoint)),
            ("secrets-encryption in disable", json!(encryption)),
        ]
    }

    fn validate_pod_network(&self) -> Result<()> {
        let flag = self.extra_flag(Component::Proxy, "pod-network");
        ensure!(
            flag != Some("wireguard"),
            "extraFlags.proxy: write `podNetwork: wireguard`, which also distributes the keys"
        );
        if self.pod_network != PodNetwork::Auto {
            ensure!(flag.is_none(), "give podNetwork or the proxy's --pod-network, not both");
            ensure!(
                self.has_pod_network(),
                "podNetwork has no effect while the pod network or the proxy is disabled"
            );
        }
        Ok(())
    }

    fn validate_pod_mtu(&self) -> Result<()> {
        let Some(mtu) = self.pod_mtu else { return Ok(()) };
        ensure!(
            self.has_pod_network(),
            "podMTU has no effect while the pod network or the proxy is disabled"
        );
        ensure!(
            self.extra_flag(Component::Proxy, "pod-mtu").is_none(),
            "give podMTU or the proxy's --pod-mtu, not both"
        );

        let has_ipv6 = self.pod_ranges.iter().any(|range| range.0.addr().is_ipv6());
        let least = if has_ipv6 { MIN_IPV6_MTU } else { MIN_IPV4_MTU };
        ensure!((least..=MAX_MTU).contains(&mtu), "podMTU must be between {least} and {MAX_MTU}");
        Ok(())
    }

    /// Checks the fields that concern wladm. The scheduler itself checks the rest, in the preflight.
    fn validate_scheduler_config(&self) -> Result<()> {
        let Some(config) = &self.scheduler_config else { return Ok(()) };
        ensure!(
            config.is_object(),
            "schedulerConfig must be a KubeSchedulerConfiguration; schedulerConfigFile takes a path"
        );
        ensure!(
            self.extra_flag(Component::Scheduler, "config").is_none(),
            "extraFlags.scheduler: --config would replace schedulerConfig"
        );
        let is_set = |value: &serde_json::Value| value.as_str().is_some_and(|text| !text.is_empty());
        ensure!(
            !is_set(&config["clientConnection"]["kubeconfig"]),
            "schedulerConfig.clientConnection.kubeconfig: remove it; wladm gives the scheduler its kubeconfig"
        );
        for (index, extender) in config["extenders"].as_array().into_iter().flatten().enumerate() {
            ensure!(
                !is_set(&extender["tlsConfig"]["keyData"]),
                "schedulerConfig.extenders[{index}].tlsConfig.keyData: every node could read this key; use keyFile"
            );
        }
        Ok(())
    }

    fn validate_ranges(&self) -> Result<()> {
        let families =
            |ranges: &[Text<IpNet>]| ranges.iter().map(|range| range.0.addr().is_ipv4()).collect::<Vec<_>>();
        for (field, ranges, longest) in
            [("podRanges", &self.pod_ranges, (24, 64)), ("serviceRanges", &self.service_ranges, (28, 124))]
        {
            let is_valid = matches!(families(ranges)[..], [_] | [true, false] | [false, true]);
            ensure!(is_valid, "{field} takes one CIDR, or one of each IP family");
            for Text(range) in ranges {
                ensure!(
                    *range == range.trunc(),
                    "{field}: {range} has host bits set; write {}",
                    range.trunc()
                );
                let longest = if range.addr().is_ipv4() { longest.0 } else { longest.1 };
                ensure!(
                    range.prefix_len() <= longest,
                    "{field}: {range} is too small; the least is a /{longest}"
                );
            }
        }
        ensure!(
            families(&self.pod_ranges) == families(&self.service_ranges),
            "podRanges and serviceRanges must have the same IP families in the same order"
        );
        for (Text(pods), Text(services)) in self.pod_ranges.iter().zip(&self.service_ranges) {
            ensure!(!overlap(pods, services), "podRanges {pods} overlaps serviceRanges {services}");
        }
        if let Some(address) = self.virtual_ip {
            let is_special = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()
                || v6.is_multicast()
                || v6.is_loopback()
                || v6.is_unspecified()
                || v6.to_ipv4_mapped().is_some());
            ensure!(!is_special, "virtualIP {address} is not a global or unique local address");
            let is_free = !self.ranges().any(|range| range.contains(&address));
            ensure!(is_free, "virtualIP {address} is in podRanges or serviceRanges");
        }
        Ok(())
    }
}

/// Whether a flag says where a host's data, identity or ports are, so that `extraFlags` may not set it.
fn is_reserved(component: Component, name: &str) -> bool {
    match component {
        Component::Store | Component::Ingress if name == "run-as-user" => true,
        Component::Ingress if matches!(name, "role" | "gateway-addresses") => true,
        Component::Store => {
            matches!(name, "name" | "data-dir" | "wal-dir" | "listen-client-urls" | "listen-peer-urls")
                || name.starts_with("initial-") && name != "initial-corrupt-check"
        }
        Component::Apiserver => {
            matches!(name, "etcd-servers" | "etcd-prefix" | "secure-port" | "advertise-address")
        }

        _ => matches!(name, "kubeconfig" | "hostname-override" | "node-ip" | "wireguard-key-file"),
    }
}
