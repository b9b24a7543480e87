//! `Config` and `Backup` as release 0.4.0 has them, and their conversion from and to [`ClusterConfig`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use ipnet::IpNet;
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use crate::config::{
    Acme, BackupConfig, BuiltIn, CloudProvider, ClusterConfig, Component, ContainerdConfig, HttpProxy,
    IngressConfig, PodNetwork, Profile, Registry, S3Config, VolumeSchedule, is_default, new_fields,
};
use crate::text::Text;

/// The fields of [`ClusterConfig`] that release 0.4.0 has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Config {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub profile: Profile,
    pub pod_ranges: Vec<Text<IpNet>>,
    #[serde(skip_serializing_if = "is_default")]
    pub pod_network: PodNetwork,
    pub service_ranges: Vec<Text<IpNet>>,
    pub cluster_domain: String,
    pub load_balancer_range: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_load_balancer: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<IngressConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cloud_provider: Option<CloudProvider>,
    #[serde(rename = "virtualIP")]
    pub virtual_ip: Option<Ipv4Addr>,
    #[serde(rename = "extraSANs")]
    pub extra_sans: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub public_addresses: BTreeMap<String, IpAddr>,
    pub taint_control_planes: bool,
    pub registries: BTreeMap<String, Registry>,
    #[serde(skip_serializing_if = "is_default")]
    pub containerd: ContainerdConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<HttpProxy>,
    pub container_runtime_endpoint: Option<String>,
    pub extra_flags: BTreeMap<Component, Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler_config: Option<serde_json::Value>,
    #[serde(skip_serializing)]
    pub scheduler_config_file: Option<PathBuf>,
    pub disable: BTreeSet<BuiltIn>,
    pub certificate_lifetime: Text<SignedDuration>,
    pub backup: Backup,
}

/// The fields of [`BackupConfig`] that release 0.4.0 has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Backup {
    pub interval: Text<SignedDuration>,
    pub keep: usize,
    pub directory: PathBuf,
    #[serde(skip_serializing_if = "is_default")]
    pub recipients: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub s3: Option<S3Config>,
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Option<VolumeSchedule>,
    #[serde(skip_serializing_if = "is_default")]
    pub node_timeout: Option<Text<SignedDuration>>,
}

impl Config {
    /// As [`ClusterConfig::load`], but fails for a file with a field that this type would drop.
    pub fn load(path: &Path) -> Result<Self> {
        let config = ClusterConfig::load(path)?;
        let lacking = new_fields::names(config.new_fields());
        ensure!(lacking.is_empty(), "cannot use {}: only ClusterConfig has {lacking}", path.display());
        Ok(Self::view(config))
    }

    /// Serializes the configuration as YAML that [`Config::load`] reads.
    pub fn to_yaml(&self) -> Result<String> {
        Ok(serde_yaml::to_string(self)?)
    }

    /// The group of the administrators' certificates.
    pub fn admin_group(&self) -> &'static str {
        self.profile.admin_group()
    }

    /// The value of a component's extra flag `--name`; empty if it is given without one.
    pub fn extra_flag(&self, component: Component, name: &str) -> Option<&str> {
        crate::config::flag_value(self.extra_flags.get(&component)?, name)
    }

    pub(super) fn view(config: ClusterConfig) -> Self {
        Self {
            api_version: config.api_version,
            kind: config.kind,
            name: config.name,
            profile: config.profile,
            pod_ranges: config.pod_ranges,
            pod_network: config.pod_network,
            service_ranges: config.service_ranges,
            cluster_domain: config.cluster_domain,
            load_balancer_range: config.load_balancer_range,
            node_load_balancer: config.node_load_balancer,
            ingress: config.ingress,
            acme: config.acme,
            cloud_provider: config.cloud_provider,
            virtual_ip: match config.virtual_ip {
                Some(IpAddr::V4(address)) => Some(address),
                _ => None,
            },
            extra_sans: config.extra_sans,
            public_addresses: config.public_addresses,
            taint_control_planes: config.taint_control_planes,
            registries: config.registries,
            containerd: config.containerd,
            proxy: config.proxy,
            container_runtime_endpoint: config.container_runtime_endpoint,
            extra_flags: config.extra_flags,
            scheduler_config: config.scheduler_config,
            scheduler_config_file: config.scheduler_config_file,
            disable: config.disable,
            certificate_lifetime: config.certificate_lifetime,
            backup: Backup::view(config.backup),
        }
    }

    /// Completes the view with the fields of `stored` that it lacks.
    pub(super) fn over(self, stored: ClusterConfig) -> ClusterConfig {
        ClusterConfig {
            api_version: self.api_version,
            kind: self.kind,
            name: self.name,
            profile: self.profile,
            pod_ranges: self.pod_ranges,
            pod_network: self.pod_network,
            service_ranges: self.service_ranges,
            cluster_domain: self.cluster_domain,
            load_balancer_range: self.load_balancer_range,
            node_load_balancer: self.node_load_balancer,
            ingress: self.ingress,
            acme: self.acme,
            cloud_provider: self.cloud_provider,
            virtual_ip: self.virtual_ip.map(IpAddr::V4).or(stored.virtual_ip.filter(IpAddr::is_ipv6)),
            extra_sans: self.extra_sans,
            public_addresses: self.public_addresses,
            taint_control_planes: self.taint_control_planes,
            registries: self.registries,
            containerd: self.containerd,
            proxy: self.proxy,
            container_runtime_endpoint: self.container_runtime_endpoint,
            extra_flags: self.extra_flags,
            scheduler_config: self.scheduler_config,
            scheduler_config_file: self.scheduler_config_file,
            disable: self.disable,
            certificate_lifetime: self.certificate_lifetime,
            backup: self.backup.over(stored.backup),
            ..stored
        }
    }
}

impl Backup {
    fn view(backup: BackupConfig) -> Self {
        Self {
            interval: backup.interval,
            keep: backup.keep,
            directory: backup.directory,
            recipients: backup.recipients,
            s3: backup.s3,
            volumes: backup.volumes,
            node_timeout: backup.node_timeout,
        }
    }

    fn over(self, stored: BackupConfig) -> BackupConfig {
        BackupConfig {
            interval: self.interval,
            keep: self.keep,
            directory: self.directory,
            recipients: self.recipients,
            s3: self.s3,
            volumes: self.volumes,
            node_timeout: self.node_timeout,
            ..stored
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::view(ClusterConfig::default())
    }
}

impl Default for Backup {
    fn default() -> Self {
        Self::view(BackupConfig::default())
    }
}
