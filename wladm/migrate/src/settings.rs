//! How the old cluster was started: k3s's flags from its nodes, or kubeadm's configuration.

use std::collections::{BTreeMap, BTreeSet};

use api::json::JsonExt;
use serde_json::Value;

use super::inventory::Inventory;
use super::metadata::Metadata;

pub(crate) const K3S_ARGUMENTS: &str = "k3s.io/node-args";
const SHORT_FLAGS: [(&str, &str); 8] = [
    ("-c", "config"),
    ("-d", "data-dir"),
    ("-i", "node-ip"),
    ("-l", "log"),
    ("-o", "write-kubeconfig"),
    ("-s", "server"),
    ("-t", "token"),
    ("-v", "v"),
];

/// The starts of the flags that only a server reads, and from which the plan makes the new cluster's configuration.
const SERVER_FLAGS: [&str; 6] =
    ["cluster-", "disable", "flannel-backend", "kube-apiserver-arg", "service-", "tls-san"];

#[derive(Default)]
pub(crate) struct Settings {
    pub is_k3s: bool,
    /// The values of each of k3s's flags, on any node. One without a value has `true`.
    pub flags: BTreeMap<String, Vec<String>>,
    /// The names of k3s's environment variables, on any node.
    pub variables: BTreeSet<String>,
    /// kubeadm's ClusterConfiguration, or null.
    pub kubeadm: Value,
}

impl Settings {
    pub(crate) fn of(inventory: &Inventory) -> Self {
        let mut settings = Self::default();
        let has_roles = inventory.all("Node").iter().any(is_control_plane);
        for node in inventory.all("Node") {
            let Some(arguments) = arguments(node) else { continue };
            settings.is_k3s = true;
            let variables: Value =
                serde_json::from_str(node.annotation("k3s.io/node-env")).unwrap_or_default();
            settings.variables.extend(variables.members().map(|(name, _)| name.clone()));

            // A worker writes its own annotations, but cannot give itself a role.
            let is_server = is_control_plane(node) || !has_roles;
            let counts = |name: &str| is_server || !SERVER_FLAGS.iter().any(|start| name.starts_with(start));
            for (name, value) in arguments.into_iter().filter(|(name, _)| counts(name)) {
                let values = settings.flags.entry(name).or_default();
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }

        let text = inventory
            .get("ConfigMap", "kube-system", "kubeadm-config")
            .map(|map| map["data"]["ClusterConfiguration"].str());
        settings.kubeadm = text.and_then(|text| serde_yaml::from_str(text).ok()).unwrap_or_default();
        settings
    }

    /// The items of a flag that can be repeated, or takes a list with commas.
    pub(crate) fn list(&self, flag: &str) -> Vec<&str> {
        self.flags.get(flag).into_iter().flatten().flat_map(|value| value.split(',')).map(str::trim).collect()
    }

    pub(crate) fn is_set(&self, flag: &str) -> bool {
        self.list(flag).contains(&"true")
    }

    pub(crate) fn disables(&self, component: &str) -> bool {
        self.list("disable").contains(&component)
    }

    /// A list from k3s's flag, from kubeadm's field of `networking`, or from k3s's default. Empty if it is unknown.
    pub(crate) fn network<'a>(&'a self, flag: &str, field: &str, default: &'a str) -> Vec<&'a str> {
        match (self.list(flag), self.kubeadm["networking"][field].as_str()) {
            (given, _) if !given.is_empty() => given,
            (_, Some(text)) => text.split(',').collect(),
            _ => Vec::from_iter(self.is_k3s.then_some(default)),
        }
    }
}

pub(crate) fn is_control_plane(node: &Value) -> bool {
    let has_role =
        |role: &&str| node["metadata"]["labels"][format!("node-role.kubernetes.io/{role}")].is_string();
    ["control-plane", "master", "etcd"].iter().any(has_role)
}

/// The names and values of the flags with which k3s runs on a node, including those of its configuration file.
pub(crate) fn arguments(node: &Value) -> Option<Vec<(String, String)>> {
    let words: Vec<String> = serde_json::from_str(node.annotation(K3S_ARGUMENTS)).ok()?;
    let mut words = words.iter().map(String::as_str).peekable();
    let mut arguments = Vec::new();

    while let Some(word) = words.next() {
        let short = SHORT_FLAGS.iter().find(|(short, _)| *short == word).map(|(_, long)| *long);
        let Some(flag) = word.strip_prefix("--").or(short) else { continue };
        if let Some((name, value)) = flag.split_once('=') {
            arguments.push((name.to_owned(), value.to_owned()));
            continue;
        }

        let value = words.next_if(|next| !next.starts_with('-') || flag.ends_with("-arg")).unwrap_or("true");
        // k3s records `--kubelet-arg --max-pods=9` as three words.
        let rest = words.next_if(|next| value.starts_with("--") && !next.starts_with('-'));
        arguments.push((flag.to_owned(), rest.map_or(value.to_owned(), |rest| format!("{value}={rest}"))));
    }
    Some(arguments)
}
