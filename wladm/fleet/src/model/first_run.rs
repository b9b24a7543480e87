//! Until `wladm apply` has succeeded once, any setting can change: a cluster that nobody has used is created anew.

use std::path::{Path, PathBuf};

use anyhow::Result;
use client::{Client, ListOptions, Target};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::api::networking::v1::Ingress;
use process::terminal::escape_line;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::config::{ClusterConfig, Component};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::node::host::Host;
use wladm_host::pki::keys::digest;

use super::kubeconfig::UserKubeconfig;
use super::observed::{HostState, Member, Observed};
use super::{Change, Difference, spec};

const PATH: &str = "/etc/windlass/first-run.json";
const FORMAT: Format = Format { name: "first run marker", version: 1 };

/// What the host that created the cluster knows of the first run. On all others it is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum FirstRun {
    #[default]
    Over,
    Open,
    /// Hosts are being reset, so the API may no longer say whether the cluster is unused.
    Abandoned,
}

/// Whether a new cluster has the object of this namespace and name by itself.
type IsOwn = fn(&str, &str) -> bool;

#[derive(Serialize, Deserialize)]
struct Marker {
    /// A digest, so that a marker which a killed reset has left condemns no later cluster.
    abandoned_ca: Option<String>,
}

impl FirstRun {
    pub(crate) fn of(host: &Host) -> Result<Self> {
        Ok(match FORMAT.read(&host.path(PATH))?.filter(|_| !host.joined) {
            Some(Marker { abandoned_ca: None }) => Self::Open,
            Some(Marker { abandoned_ca: Some(ca) }) if ca == digest(&host.cluster.ca) => Self::Abandoned,
            _ => Self::Over,
        })
    }

    pub(crate) fn save(self) -> Result<()> {
        let abandoned_ca = match self {
            Self::Over => return files::remove(Path::new(PATH)).map(drop),
            Self::Open => None,
            Self::Abandoned => Some(digest(&Host::open()?.cluster.ca)),
        };
        files::write_public(Path::new(PATH), FORMAT.encode(&Marker { abandoned_ca })?).map(drop)
    }
}

/// Whether the cluster has no volume, workload, namespace or configuration of a user's.
pub(crate) async fn is_unused(client: &Client) -> Result<bool> {
    let kinds: [(Target, IsOwn); _] = [
        (Target::of::<PersistentVolume>(), |_, _| false),
        (Target::of::<PersistentVolumeClaim>(), |_, _| false),
        // Windlass itself runs no pods, so a workload is a user's even in kube-system.
        (Target::of::<Pod>(), |_, _| false),
        (Target::of::<Deployment>(), |_, _| false),
        (Target::of::<StatefulSet>(), |_, _| false),
        (Target::of::<DaemonSet>(), |_, _| false),
        (Target::of::<Job>(), |_, _| false),
        (Target::of::<CronJob>(), |_, _| false),
        (Target::of::<Ingress>(), |_, _| false),
        (Target::of::<Namespace>(), |_, name| is_system(name) || name == "default"),
        (Target::of::<Service>(), |namespace, name| is_system(namespace) || name == "kubernetes"),
        (Target::of::<Secret>(), |namespace, _| is_system(namespace)),
        (Target::of::<ConfigMap>(), |namespace, name| is_system(namespace) || name == "kube-root-ca.crt"),
    ];

    for (target, is_own) in kinds {
        for item in client.list(&target, &ListOptions::default()).await?.items {
            let metadata = &serde_json::from_slice::<Value>(&item)?["metadata"];
            let text = |field: &str| metadata[field].as_str().unwrap_or_default();
            if !is_own(text("namespace"), text("name")) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn is_system(namespace: &str) -> bool {
    matches!(namespace, "kube-system" | "kube-public" | "kube-node-lease")
        || namespace.starts_with("windlass-")
}

/// The hosts that may be part of a cluster that the run cannot see.
pub(crate) fn doubts(file: &ClusterFile, observed: &Observed) -> Vec<String> {
    let doubt = |host: &HostSpec| match (host.state, observed.hosts.get(&host.name)) {
        (_, Some(HostState::Skipped(failure))) => Some(escape_line(&failure.cause)),
        (State::Lost, _) => Some(format!("the file lists {} as lost", host.name)),
        _ => observed.is_unreachable(&host.name).then(|| format!("{} cannot be inspected", host.name)),
    };
    file.hosts.iter().filter_map(doubt).collect()
}

/// Where an earlier cluster's data outlasts a reset of `host`, or a new operating system on it.
pub(crate) fn data_directories(config: &ClusterConfig, host: &HostSpec) -> Vec<PathBuf> {
    let volumes =
        config.extra_flag(Component::Kubelet, "local-volume-dir").unwrap_or(defaults::path::VOLUMES);
    let mut directories =
        vec![wladm_host::machine::STORE_DATA.into(), volumes.into(), config.backup.directory.clone()];
    if let Some(directory) = host.settings().data_dir {
        directories.extend(["store", "volumes", "backups"].map(|name| directory.join(name)));
    }
    directories
}

/// The host that created the cluster, while the first run lasts.
pub(crate) fn founder<'a>(file: &'a ClusterFile, observed: &Observed) -> Option<&'a HostSpec> {
    file.hosts.iter().find(|host| {
        observed
            .member(&host.name)
            .is_some_and(|member| member.first_run != FirstRun::Over && member.fence.is_none())
    })
}

/// A reset of each host, if the file cannot be applied otherwise and nothing is lost by it.
pub(super) fn start_over(file: &ClusterFile, observed: &Observed) -> Option<Vec<Difference>> {
    let entry = founder(file, observed)?;
    let founder = observed.member(&entry.name)?;
    let view = observed.cluster.as_ref()?;
    let members =
        Vec::from_iter(file.hosts.iter().filter_map(|host| Some((host, observed.member(&host.name)?))));
    let stored = &view.record.config;
    let wanted =
        ClusterConfig { public_addresses: stored.public_addresses.clone(), ..file.config_beside(stored) };
    let cannot_follow = |(host, member): &(&HostSpec, &Member)| {
        member.name != host.name
            || !host.addresses().all(|address| member.addresses.contains(&address))
            || member.is_unfinished
                && (wanted != *stored
                    || member.settings != host.settings()
                    || member.control_plane != host.has_store())
    };
    let is_needed = view.record.validate_change(&wanted).is_err() || members.iter().any(cannot_follow);
    let is_whole = view
        .nodes
        .keys()
        .chain(view.record.store_members().map(|machine| &machine.name))
        .all(|name| file.host(name).is_some() || members.iter().any(|(_, one)| one.name == *name));
    // A mistyped address may lead to somebody else's first run.
    let is_foreign = founder.name != entry.name && stored.name != wanted.name
        || matches!(observed.kubeconfig, Some(UserKubeconfig::OtherCluster(_)));
    let is_one_cluster = !is_foreign && members.iter().all(|(_, one)| one.cas == founder.cas);
    let is_abandoned = founder.first_run == FirstRun::Abandoned;
    // Once a host has joined, the API has worked, and its silence says nothing.
    let has_never_run = founder.is_unfinished && members.len() == 1;
    let is_unused = if view.error.is_some() { is_abandoned || has_never_run } else { view.is_unused };
    let reset = |(host, _): &(&HostSpec, _)| {
        spec::step("FirstRunDiffers", "the first run began with other settings", Change::StartOver)
            .on(&host.name)
    };
    (is_unused && is_one_cluster && (is_abandoned || is_needed && is_whole))
        .then(|| members.iter().map(reset).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_counts_only_for_its_own_cluster() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        for (text, expected) in [
            (include_str!("../../../testdata/first-run-v1.json"), FirstRun::Open),
            (r#"{"abandoned_ca": "other"}"#, FirstRun::Over),
        ] {
            files::write_public(&host.path(PATH), text).unwrap();
            assert_eq!(FirstRun::of(&host).unwrap(), expected);
        }
    }
}
