//! The cluster file: a configuration and the hosts that run it. See docs/install/cluster-file.md.

pub mod labels;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;

use self::labels::NodeMetadata;
use crate::config::{self, ClusterConfig};
use crate::network::is_dns_name;
use crate::node::settings::{HostSettings, Label, Taint};
use crate::text::Text;

const KIND: &str = "Cluster";
const MAX_HOSTS: usize = 1000;

/// A validated cluster file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterFile {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    #[serde(default)]
    pub config: ClusterConfig,
    pub hosts: Vec<HostSpec>,
    /// Whether `config` leaves the pod and Service ranges to the first control plane.
    #[serde(skip)]
    pub omits_ranges: bool,
}

/// An entry of `hosts`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HostSpec {
    pub name: String,
    pub role: Role,
    pub state: State,
    ssh: Option<String>,
    address: Option<IpAddr>,
    secondary_address: Option<IpAddr>,
    public_address: Option<IpAddr>,
    labels: BTreeMap<String, String>,
    taints: Vec<Text<Taint>>,
    data_dir: Option<PathBuf>,
    snapshotter: Option<String>,
    default_runtime: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    #[default]
    Worker,
    /// Runs only a store member.
    Witness,
}

/// Whether a host is to be part of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    #[default]
    Present,
    /// To be drained, removed and reset.
    Absent,
    /// To be removed without contacting it.
    Lost,
}

impl ClusterFile {
    pub fn load(path: &Path) -> Result<Self> {
        let directory = path.parent().unwrap_or(Path::new(""));
        Self::parse(&config::read_text(path)?, directory)
            .with_context(|| format!("cannot use {}", path.display()))
    }

    /// The file's configuration, with the release and the default ranges of `stored` in place of omitted ones.
    pub fn config_beside(&self, stored: &ClusterConfig) -> ClusterConfig {
        let mut config = self.config.clone();
        if self.omits_ranges {
            config.adopt_default_ranges(stored);
        }
        config.keep_release_of(stored);
        config
    }

    pub fn host(&self, name: &str) -> Option<&HostSpec> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// A warning if the hosts look redundant and are not.
    pub fn redundancy_warning(&self) -> Option<&'static str> {
        let count =
            |role| self.hosts.iter().filter(|host| host.role == role && host.state == State::Present).count();
        match (count(Role::ControlPlane), count(Role::Witness)) {
            (2, 0) => {
                Some("two control planes stop when either is lost: add a small host with `role: witness`")
            }
            (1, 1..) => Some("a witness does not help a single control plane: add a second control plane"),
            _ => None,
        }
    }

    pub fn parse(text: &str, directory: &Path) -> Result<Self> {
        let mut file: Self = config::document::decode_kind(text, KIND)?;
        file.omits_ranges = !config::default_ranges::gives_ranges(text, "/config");
        let default = ClusterConfig::default();
        let has_header = file.config.api_version == default.api_version && file.config.kind == default.kind;
        ensure!(has_header, "config has another apiVersion or kind than a ClusterConfig: leave both out");
        for host in file.hosts.iter().filter(|host| host.is_control_plane()) {
            file.config
                .public_addresses
                .extend(host.public_address.map(|address| (host.name.clone(), address)));
        }
        file.config = file.config.resolve(directory).context("config")?;
        ensure!(file.hosts.len() <= MAX_HOSTS, "there are more than {MAX_HOSTS} hosts");
        let mut taken = BTreeSet::new();
        for (index, host) in file.hosts.iter().enumerate() {
            host.validate(&file.config).with_context(|| format!("hosts[{index}]"))?;
            let mut unique = vec![format!("the name {}", host.name)];
            // A replacement may have the address of a lost host.
            if host.state != State::Lost {
                unique.extend(host.addresses().map(|address| format!("the address {address}")));
                unique.push(format!("the SSH destination {}", host.destination()));
            }
            for value in unique {
                ensure!(taken.insert(value.clone()), "hosts[{index}]: {value} is given twice");
            }
        }
        let has_control_plane =
            file.hosts.iter().any(|host| host.is_control_plane() && host.state == State::Present);
        ensure!(has_control_plane, "at least one host that stays needs `role: control-plane`");
        Ok(file)
    }
}

impl HostSpec {
    pub fn is_control_plane(&self) -> bool {
        self.role == Role::ControlPlane
    }

    pub fn has_store(&self) -> bool {
        self.role != Role::Worker
    }

    /// The destination argument of ssh.
    pub fn destination(&self) -> String {
        self.ssh
            .clone()
            .or(self.public_address.or(self.address).map(|address| address.to_string()))
            .unwrap_or_else(|| self.name.clone())
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.address.into_iter().chain(self.secondary_address)
    }

    /// All labels and taints of the host's Node.
    pub fn metadata(&self) -> NodeMetadata {
        NodeMetadata {
            labels: self.labels.clone(),
            taints: self.taints.iter().map(|one| one.0.clone()).collect(),
        }
    }

    /// What the host itself is given. A control plane sets the labels that a kubelet may not.
    pub fn settings(&self) -> HostSettings {
        let NodeMetadata { labels, taints } = self.metadata();
        HostSettings {
            labels: labels
                .into_iter()
                .map(|(key, value)| Label { key, value })
                .filter(Label::is_for_kubelet)
                .collect(),
            taints,
            data_dir: self.data_dir.clone(),
            snapshotter: self.snapshotter.clone(),
            default_runtime: self.default_runtime.clone(),
            witness: self.role == Role::Witness,
        }
    }

    /// The address in `ssh`, if `extraSANs` has it too: the user then reaches the API server there.
    pub fn implied_public_address(&self, config: &ClusterConfig) -> Option<IpAddr> {
        let host = self.ssh.as_ref()?.trim_start_matches("ssh://").rsplit('@').next()?;
        let address = host
            .parse::<SocketAddr>()
            .map(|one| one.ip())
            .or_else(|_| host.trim_matches(['[', ']']).parse())
            .ok()?;
        let is_certified = config.extra_sans.iter().any(|name| name.parse() == Ok(address));
        (is_certified && !address.is_loopback() && self.addresses().all(|own| own != address))
            .then_some(address)
    }

    fn validate(&self, config: &ClusterConfig) -> Result<()> {
        ensure!(is_dns_name(&self.name), "name {:?} is not a lower-case DNS name", self.name);
        let ssh = self.destination();
        let is_word = !ssh.is_empty() && !ssh.starts_with('-') && ssh.chars().all(|c| c.is_ascii_graphic());
        let has_bare_port = !ssh.starts_with("ssh://") && ssh.matches(':').count() == 1;
        let user = ssh.trim_start_matches("ssh://").rsplit_once('@').unwrap_or_default().0;
        ensure!(!user.contains(':'), "ssh: a password cannot be given here; log in with a key");
        ensure!(is_word && !has_bare_port, "ssh: write it as [USER@]HOST or ssh://[USER@]HOST:PORT");
        for (key, value) in &self.labels {
            Label::new(key, value).map_err(anyhow::Error::msg).context("labels")?;
        }
        let serves_ingress =
            config.ingress.as_ref().is_some_and(|ingress| ingress.nodes.contains(&self.name));
        ensure!(
            self.role != Role::Witness || self.labels.is_empty() && !serves_ingress,
            "a witness has no Node, so it takes no labels and cannot be in ingress.nodes"
        );
        self.settings().validate(config)
    }
}
