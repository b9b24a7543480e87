//! What differs between the hosts of a cluster: flags of `init` and `join`, and fields of a host for `wladm apply`.

use std::fmt;
use std::path::{Component as PathComponent, PathBuf};
use std::str::FromStr;

use anyhow::{Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::config::ClusterConfig;
use crate::network::is_dns_name;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
/// The labels whose values the kubelet determines.
const KUBELET_LABELS: [&str; 3] = ["kubernetes.io/hostname", "kubernetes.io/os", "kubernetes.io/arch"];

/// A host's own settings, in `/etc/windlass/settings.json`.
#[derive(Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostSettings {
    /// A label that the node registers with; may be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_delimiter = ',')]
    pub labels: Vec<Label>,
    /// A taint that the node registers with; may be repeated.
    #[arg(long = "taint", value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',')]
    pub taints: Vec<Taint>,
    /// Keep the store, images, local volumes and backups here instead of in /var/lib/windlass.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// containerd's snapshotter on this host [default: that of the cluster's configuration]
    #[arg(long, value_name = "NAME")]
    pub snapshotter: Option<String>,
    /// This host's runtime handler for pods without a RuntimeClass [default: that of the cluster's configuration]
    #[arg(long, value_name = "NAME")]
    pub default_runtime: Option<String>,
    /// Whether the host runs only a store member.
    #[arg(skip)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

/// A valid label of a Node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    pub key: String,
    pub value: String,
}

/// A valid taint of a Node. Its key and effect identify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

impl HostSettings {
    /// Fails unless a host of a cluster with `config` can have these settings.
    pub(crate) fn validate(&self, config: &ClusterConfig) -> Result<()> {
        ensure!(
            !self.witness
                || *self == Self { witness: true, data_dir: self.data_dir.clone(), ..Self::default() },
            "a witness runs no pods, so it takes no labels, taints, snapshotter or default runtime"
        );
        for (index, label @ Label { key, .. }) in self.labels.iter().enumerate() {
            ensure!(
                label.is_for_kubelet(),
                "a node may not give itself the label {key}: set it with `wlctl label node` or `wladm apply`"
            );
            ensure!(self.labels[..index].iter().all(|one| one.key != *key), "the label {key} is given twice");
        }
        for (index, Taint { key, effect, .. }) in self.taints.iter().enumerate() {
            let is_repeated = self.taints[..index].iter().any(|one| one.key == *key && one.effect == *effect);
            ensure!(!is_repeated, "the taint {key}:{effect} is given twice");
        }
        if let Some(path) = &self.data_dir {
            let is_plain = path.is_absolute() && path.components().all(|one| one != PathComponent::ParentDir);
            ensure!(is_plain, "the data directory {} must be an absolute path without `..`", path.display());
            ensure!(
                !path.starts_with(super::data_links::DEFAULT),
                "the data directory {} is within the default one: leave it out",
                path.display()
            );
        }
        for (what, name) in [("snapshotter", &self.snapshotter), ("default runtime", &self.default_runtime)] {
            ensure!(name.as_deref().is_none_or(is_dns_name), "the {what} is not a lower-case name");
            ensure!(
                name.is_none() || config.container_runtime_endpoint.is_none(),
                "a {what} has no effect with containerRuntimeEndpoint: configure that runtime"
            );
        }
        Ok(())
    }

    /// Whether a change to `other` needs the host's pods stopped.
    pub fn differs_in_storage(&self, other: &Self) -> bool {
        self.data_dir != other.data_dir || self.snapshotter != other.snapshotter
    }

    /// These settings, with those of `wanted` that can change while pods run.
    pub fn converged_to(&self, wanted: Self) -> Self {
        Self {
            labels: wanted.labels,
            taints: wanted.taints,
            default_runtime: wanted.default_runtime,
            ..self.clone()
        }
    }

    /// Renders the settings as flags of `init` and `join`.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = Vec::from_iter(self.labels.iter().map(|label| format!("--label={label}")));
        flags.extend(self.taints.iter().map(|taint| format!("--taint={taint}")));
        flags.extend(self.data_dir.iter().map(|path| format!("--data-dir={}", path.display())));
        flags.extend(self.snapshotter.iter().map(|name| format!("--snapshotter={name}")));
        flags.extend(self.default_runtime.iter().map(|name| format!("--default-runtime={name}")));
        flags.extend(self.witness.then(|| "--witness".to_owned()));
        flags
    }

    /// Adds the labels and taints to the kubelet's `arguments`. They replace those of the same key that all hosts have.
    pub(crate) fn add_to_kubelet(&self, arguments: &mut Vec<String>) {
        merge_flag(arguments, "--node-labels=", &self.labels, |a, b| a.key == b.key);
        merge_flag(arguments, "--register-with-taints=", &self.taints, |a, b| {
            a.key == b.key && a.effect == b.effect
        });
    }
}

fn merge_flag<T: FromStr + ToString>(
    arguments: &mut Vec<String>,
    flag: &str,
    own: &[T],
    is_same: fn(&T, &T) -> bool,
) {
    if own.is_empty() {
        return;
    }
    let is_replaced = |text: &str| text.parse().is_ok_and(|item| own.iter().any(|one| is_same(one, &item)));
    let shared = arguments.iter().filter_map(|one| one.strip_prefix(flag)).flat_map(|list| list.split(','));
    let kept = shared.filter(|text| !is_replaced(text)).map(str::to_owned);
    let merged = crate::text::comma_separated(kept.chain(own.iter().map(T::to_string)));
    arguments.retain(|one| !one.starts_with(flag));
    arguments.push(format!("{flag}{merged}"));
}

impl Label {
    pub(crate) fn new(key: &str, value: &str) -> Result<Self, String> {
        if KUBELET_LABELS.contains(&key.trim_start_matches("beta.")) {
            return Err(format!("the kubelet sets {key} itself"));
        }
        validate_pair(key, value).map(|()| Self { key: key.to_owned(), value: value.to_owned() })
    }

    /// Whether NodeRestriction lets a kubelet set this label.
    pub(crate) fn is_for_kubelet(&self) -> bool {
        let prefix = format!(".{}", self.key.split_once('/').unwrap_or_default().0);
        let is_below = |domains: [&str; 2]| domains.iter().any(|domain| prefix.ends_with(domain));
        !is_below([".kubernetes.io", ".k8s.io"])
            || is_below([".node.kubernetes.io", ".kubelet.kubernetes.io"])
            || matches!(&*self.key, "topology.kubernetes.io/zone" | "topology.kubernetes.io/region")
    }
}

fn validate_pair(key: &str, value: &str) -> Result<(), String> {
    let of_key = api::validation::qualified_name(key).pop().map(|error| format!("the key {key:?}: {error}"));
    let of_value =
        api::validation::label_value(value).pop().map(|error| format!("the value {value:?}: {error}"));
    of_key.or(of_value).map_or(Ok(()), Err)
}

impl FromStr for Label {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').ok_or("write a label as KEY=VALUE")?;
        Self::new(key, value)
    }
}

impl FromStr for Taint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (pair, effect) =
            text.rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect)).ok_or_else(|| {
                format!("write a taint as KEY[=VALUE]:EFFECT, with one of {}", EFFECTS.join(", "))
            })?;
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        validate_pair(key, value)?;
        Ok(Self { key: key.to_owned(), value: value.to_owned(), effect: effect.to_owned() })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.key, self.value)
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}:{}", self.key, self.value, self.effect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_labels_and_taints_join_those_of_all_hosts() {
        let settings = HostSettings {
            labels: vec!["disk=ssd".parse().unwrap()],
            taints: vec!["a=own:NoSchedule".parse().unwrap()],
            ..HostSettings::default()
        };
        let shared = ["--register-with-taints=a:NoSchedule,a:NoExecute", "--node-labels=disk=hdd,b=c"];
        let mut arguments = shared.map(str::to_owned).to_vec();
        settings.add_to_kubelet(&mut arguments);
        assert_eq!(
            arguments,
            ["--node-labels=b=c,disk=ssd", "--register-with-taints=a:NoExecute,a=own:NoSchedule"]
        );
    }

    #[test]
    fn a_kubelet_gets_only_labels_that_node_restriction_admits() {
        for (key, expected) in [
            ("notkubernetes.io/a", true),
            ("a.node.kubernetes.io/b", true),
            ("topology.kubernetes.io/zone", true),
            ("node-role.kubernetes.io/edge", false),
            ("a.node-restriction.kubernetes.io/b", false),
            ("k8s.io/a", false),
        ] {
            assert_eq!(Label::new(key, "").unwrap().is_for_kubelet(), expected, "{key}");
        }
    }
}
