//! The cluster's configuration: the one optional YAML file of `wladm init`. See docs/install/configuration.md.

mod acme;
mod backup;
pub mod containerd;
pub mod default_ranges;
pub(crate) mod document;
mod duration;
pub mod hardened;
mod ingress;
pub mod kubernetes_version;
pub mod new_fields;
mod proxy;
mod registry;
mod restic;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ipnet::{IpAdd, IpNet};
use jiff::SignedDuration;
use serde::{Deserialize, Deserializer, Serialize};

pub(crate) use self::acme::Acme;
pub use self::backup::{BackupConfig, S3Config, S3Url};
pub(crate) use self::containerd::ContainerdConfig;
pub(crate) use self::duration::ConfigDuration;
pub(crate) use self::ingress::{GatewayAddresses, IngressConfig};
pub use self::proxy::HttpProxy;
pub(crate) use self::registry::DEFAULT_REGISTRY;
pub use self::registry::Registry;
pub use self::restic::ResticLocation;
use crate::text::Text;

const API_VERSION: &str = "wladm/v1";
const KIND: &str = "ClusterConfig";

/// What all hosts of a cluster agree on. It holds registry passwords, so it is kept as a secret.
///
/// A new field is not serialized while it is unset, and gets a row in `new_fields`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClusterConfig {
    pub api_version: String,
    pub kind: String,
    /// The cluster's name in kubeconfig files.
    pub name: String,
    /// The Kubernetes release to serve. [`ClusterConfig::release`] reads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes_version: Option<kubernetes_version::KubernetesVersion>,
    /// Not serialized when it is the default, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "is_default")]
    pub profile: Profile,
    /// The pod CIDRs: one, or one of each IP family.
    pub pod_ranges: Vec<Text<IpNet>>,
    /// Not serialized when it is the default, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "is_default")]
    pub pod_network: PodNetwork,
    /// The MTU of the pods' interfaces, if not the one that follows from the node's interface.
    #[serde(rename = "podMTU", skip_serializing_if = "Option::is_none")]
    pub pod_mtu: Option<u32>,
    /// The Service CIDRs: one, or one of each IP family with the primary family first.
    pub service_ranges: Vec<Text<IpNet>>,
    pub cluster_domain: String,
    /// The controller manager's `--load-balancer-range`.
    pub load_balancer_range: Option<String>,
    /// Whether Services of type LoadBalancer get the nodes' addresses. If unset, that depends on the cluster's age.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_load_balancer: Option<bool>,
    /// Not serialized when unset, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<IngressConfig>,
    /// The CA for the certificates of Ingresses. Not serialized when unset, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// Left out when unset, as a wladm that does not know the field rejects it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cloud_provider: Option<CloudProvider>,
    /// An address that one healthy control plane holds.
    #[serde(rename = "virtualIP")]
    pub virtual_ip: Option<IpAddr>,
    /// More names and addresses for the API servers' certificates.
    #[serde(rename = "extraSANs")]
    pub extra_sans: Vec<String>,
    /// The addresses that a provider maps to control planes, by node name. Not serialized when empty, as an earlier
    /// wladm rejects the field.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "without_nulls")]
    pub public_addresses: BTreeMap<String, IpAddr>,
    /// Whether control planes register with a NoSchedule taint.
    pub taint_control_planes: bool,
    /// Mirrors, CAs and credentials, by registry host.
    pub registries: BTreeMap<String, Registry>,
    /// How each host's containerd is set up. Not serialized when empty, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "is_default")]
    pub containerd: ContainerdConfig,
    /// The HTTP proxy for calls out of the cluster. Not serialized when unset, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<HttpProxy>,
    /// The CRI socket of a runtime that the user runs; without it each host runs its own containerd.
    pub container_runtime_endpoint: Option<String>,
    /// Flags as `--name=value`; one replaces wladm's of the same name.
    pub extra_flags: BTreeMap<Component, Vec<String>>,
    /// A KubeSchedulerConfiguration. Not serialized when unset, as an earlier wladm rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler_config: Option<serde_json::Value>,
    /// Read into `scheduler_config` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub scheduler_config_file: Option<PathBuf>,
    pub disable: BTreeSet<BuiltIn>,
    /// The lifetime of leaf certificates.
    pub certificate_lifetime: ConfigDuration,
    pub backup: BackupConfig,
}

/// A set of defaults for the components.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    #[default]
    Default,
    /// The settings of the CIS Kubernetes Benchmark.
    Hardened,
}

/// How pod traffic reaches other nodes: the proxy's `--pod-network`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PodNetwork {
    #[default]
    Auto,
    Direct,
    Vxlan,
    Wireguard,
}

/// What manages node addresses, routes and load balancers, if not Windlass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CloudProvider {
    /// A vendor's cloud controller manager.
    External,
}

/// A daemon that takes extra flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Component {
    Store,
    Apiserver,
    Scheduler,
    ControllerManager,
    Kubelet,
    Proxy,
    Ingress,
}

/// A built-in feature that `disable` can turn off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BuiltIn {
    Dns,
    PodNetwork,
    Proxy,
    SecretsEncryption,
    Backups,
    LocalStorage,
    Metrics,
    Ingress,
}

impl ClusterConfig {
    fn parse(text: &str, directory: &Path) -> Result<Self> {
        document::decode(text)?.resolve(directory)
    }

    /// Reads the files that the configuration names, relative to `directory`, and validates it.
    pub(crate) fn resolve(self, directory: &Path) -> Result<Self> {
        let mut config = self;
        for (host, registry) in &mut config.registries {
            registry
                .load(host, directory)
                .with_context(|| format!("registries.{}", without_userinfo(host)))?;
        }
        for (name, handler) in config.containerd.parts().flat_map(|part| &part.runtimes) {
            ensure!(
                !handler.options.iter().any(|(key, value)| value.is_null() && key.contains([':', '='])),
                "containerd: write runtimes.{name}.options as `name: value`, with a space"
            );
        }
        config.acme.iter_mut().try_for_each(|acme| acme.load(directory)).context("acme")?;
        config.backup.load(directory)?;
        if let Some(file) = config.scheduler_config_file.take() {
            ensure!(
                config.scheduler_config.is_none(),
                "give schedulerConfig or schedulerConfigFile, not both"
            );
            let path = directory.join(file);
            let document = only_document(&read_text(&path)?).with_context(|| path.display().to_string());
            config.scheduler_config = Some(document.context("schedulerConfigFile")?);
        }
        config.validate()?;
        Ok(config)
    }

    /// Serializes the configuration as YAML that [`Self::load_beside`] reads.
    pub fn to_yaml(&self) -> Result<String> {
        Ok(serde_yaml::to_string(self)?)
    }

    /// Removes the fields that may hold a password or a key; a URL may too.
    pub fn remove_secrets(&mut self) {
        self.registries.clear();
        self.proxy = None;
        self.containerd.remove_secrets();
    }

    /// Whether the cluster has `profile: hardened`.
    pub fn is_hardened(&self) -> bool {
        self.profile == Profile::Hardened
    }

    /// Whether the ingress has `--exclusive-hosts`.
    pub(crate) fn has_exclusive_hosts(&self) -> bool {
        self.extra_flag(Component::Ingress, "exclusive-hosts")
            .map_or(self.is_hardened(), |value| value != "false")
    }

    /// The ingress's HTTP and HTTPS ports, separated by a comma.
    pub fn ingress_ports(&self) -> String {
        let port = |(flag, default)| self.extra_flag(Component::Ingress, flag).unwrap_or(default);
        [("http-port", "80"), ("https-port", "443")].map(port).join(",")
    }

    /// The group of the administrators' certificates.
    pub fn admin_group(&self) -> &'static str {
        self.profile.admin_group()
    }

    /// Whether a built-in is on.
    pub fn has(&self, built_in: BuiltIn) -> bool {
        !self.disable.contains(&built_in)
    }

    /// Whether windlass-proxy provides the pod network.
    pub fn has_pod_network(&self) -> bool {
        self.has(BuiltIn::Proxy)
            && self.has(BuiltIn::PodNetwork)
            && self.extra_flag(Component::Proxy, "pod-network") != Some("none")
    }

    /// Whether the cluster has `podNetwork: wireguard`.
    pub fn has_wireguard(&self) -> bool {
        self.pod_network == PodNetwork::Wireguard
    }

    /// The proxy's `--pod-network`; `None` for its default.
    pub(crate) fn pod_network_flag(&self) -> Option<&str> {
        match self.pod_network {
            _ if !self.has_pod_network() => Some("none"),
            PodNetwork::Auto => self.extra_flag(Component::Proxy, "pod-network"),
            PodNetwork::Direct => Some("direct"),
            PodNetwork::Vxlan => Some("vxlan"),
            PodNetwork::Wireguard => Some("wireguard"),
        }
    }

    /// Whether the controller manager gives addresses from a range to Services of type LoadBalancer.
    pub(crate) fn has_load_balancer_range(&self) -> bool {
        let mut extra = self.extra_flags.get(&Component::ControllerManager).into_iter().flatten();
        self.load_balancer_range.is_some() || extra.any(|flag| flag.starts_with("--load-balancer-range"))
    }

    /// The value of a component's extra flag `--name`; empty if it is given without one.
    pub fn extra_flag(&self, component: Component, name: &str) -> Option<&str> {
        flag_value(self.extra_flags.get(&component)?, name)
    }

    /// The kubelet's `--root-dir`. For a service, a relative path starts at `/`.
    pub fn kubelet_root(&self) -> PathBuf {
        Path::new("/")
            .join(self.extra_flag(Component::Kubelet, "root-dir").unwrap_or(defaults::path::KUBELET_ROOT))
    }

    /// The kubelet's `--local-volume-dir`.
    pub(crate) fn volume_directory(&self) -> PathBuf {
        Path::new("/")
            .join(self.extra_flag(Component::Kubelet, "local-volume-dir").unwrap_or(defaults::path::VOLUMES))
    }

    /// The pod and Service ranges.
    pub fn ranges(&self) -> impl Iterator<Item = IpNet> {
        self.pod_ranges.iter().chain(&self.service_ranges).map(|range| range.0)
    }

    /// The address of the Service `kubernetes`.
    pub(crate) fn api_service_address(&self) -> IpAddr {
        self.service_address(1)
    }

    /// The address of the Service `kube-dns`.
    pub fn dns_address(&self) -> IpAddr {
        self.service_address(10)
    }

    fn service_address(&self, offset: u32) -> IpAddr {
        match self.service_ranges[0].0.network() {
            IpAddr::V4(first) => first.saturating_add(offset).into(),
            IpAddr::V6(first) => first.saturating_add(offset.into()).into(),
        }
    }

    /// How long a new leaf certificate is valid.
    pub fn lifetime(&self) -> Duration {
        self.certificate_lifetime.0.unsigned_abs()
    }
}

impl Profile {
    pub fn admin_group(self) -> &'static str {
        if self == Self::Hardened { "windlass:cluster-admins" } else { "system:masters" }
    }
}

/// The value of the last `--name` among `flags`; empty if it is given without one.
fn flag_value<'a>(flags: &'a [String], name: &str) -> Option<&'a str> {
    let flags = flags.iter().map(|flag| flag.split_once('=').unwrap_or((flag, "")));
    flags.rev().find(|(given, _)| given.strip_prefix("--") == Some(name)).map(|(_, value)| value)
}

/// Reads a file that a user has named. A key that was given in place of its path is kept out of the error.
pub fn read_text(path: &Path) -> Result<String> {
    let is_pem = ["-----BEGIN", "LS0tLS1CRUdJT"].iter().any(|start| path.to_string_lossy().contains(start));
    ensure!(!is_pem, "expected the path of a file, not its content");
    crate::files::read(path)
}

/// Cuts off all up to the `@` of a `USER:PASSWORD@HOST`, which users write for a registry's name.
fn without_userinfo(text: &str) -> String {
    text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("***@{host}"))
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A null stands for an absent address, as it does in a host's `publicAddress`.
fn without_nulls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, IpAddr>, D::Error> {
    let addresses = BTreeMap::<String, Option<IpAddr>>::deserialize(deserializer)?;
    Ok(addresses.into_iter().filter_map(|(name, address)| Some((name, address?))).collect())
}

/// Parses a file of one YAML document as the scheduler does.
fn only_document(text: &str) -> Result<serde_json::Value> {
    let mut documents = api::yaml::confidential::documents(text)?;
    if let (_, Some(duplicates)) = api::yaml::read(text.as_bytes())? {
        anyhow::bail!(duplicates);
    }
    ensure!(documents.len() == 1, "the file has {} YAML documents, not one", documents.len());
    Ok(documents.remove(0))
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            api_version: API_VERSION.to_owned(),
            kind: KIND.to_owned(),
            name: "windlass".to_owned(),
            kubernetes_version: None,
            profile: Profile::Default,
            pod_ranges: vec![Text(default_ranges::IPV4.pods)],
            pod_network: PodNetwork::Auto,
            pod_mtu: None,
            service_ranges: vec![Text(default_ranges::IPV4.services)],
            cluster_domain: "cluster.local".to_owned(),
            load_balancer_range: None,
            node_load_balancer: None,
            ingress: None,
            acme: None,
            cloud_provider: None,
            virtual_ip: None,
            extra_sans: Vec::new(),
            public_addresses: BTreeMap::new(),
            taint_control_planes: false,
            registries: BTreeMap::new(),
            containerd: ContainerdConfig::default(),
            proxy: None,
            container_runtime_endpoint: None,
            extra_flags: BTreeMap::new(),
            scheduler_config: None,
            scheduler_config_file: None,
            disable: BTreeSet::new(),
            certificate_lifetime: ConfigDuration(SignedDuration::from_hours(365 * 24)),
            backup: BackupConfig::default(),
        }
    }
}

impl Component {
    /// The components that every release has, in the order in which they start.
    pub const ALL: [Self; 6] =
        [Self::Store, Self::Apiserver, Self::Scheduler, Self::ControllerManager, Self::Kubelet, Self::Proxy];

    /// The name of the component's service; its binary is `windlass-NAME`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Apiserver => "apiserver",
            Self::Scheduler => "scheduler",
            Self::ControllerManager => "controller-manager",
            Self::Kubelet => "kubelet",
            Self::Proxy => "proxy",
            Self::Ingress => "ingress",
        }
    }
}

#[cfg(test)]
mod tests;
