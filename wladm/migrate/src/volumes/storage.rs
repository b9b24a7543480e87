//! Where a volume's data is: on which old node, or on which file server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use api::json::JsonExt;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use wladm_host::config::ClusterConfig;

use super::super::inventory::{Inventory, containers};
use super::super::metadata::Metadata;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS: usize = 8;
/// The directories of a host that hold its system, and no application's data.
const SYSTEM: [&str; 21] = [
    "/boot",
    "/dev",
    "/etc/cni",
    "/etc/kubernetes",
    "/etc/localtime",
    "/etc/ssl",
    "/etc/timezone",
    "/lib",
    "/opt/cni",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr/libexec",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/lib/kubelet",
    "/var/lib/rancher/k3s/agent",
    "/var/lib/rancher/k3s/server",
    "/var/log",
    "/var/run",
];
/// The directories that hold an application's data only if it may write there, as Pi-hole does in /etc/pihole.
const MOSTLY_SYSTEM: [&str; 3] = ["/etc", "/run/media", "/usr"];

/// Where a file server is.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Location {
    /// None of its addresses belongs to the old cluster.
    Outside,
    /// It is an old node, or runs in the old cluster.
    Inside,
    /// Its name does not resolve here.
    Unknown,
}

/// A directory on an NFS or SMB server.
pub(super) struct Share<'a> {
    pub server: &'a str,
    pub path: &'a str,
}

impl<'a> Share<'a> {
    /// The share of a PersistentVolume's spec, or of a pod's volume.
    pub(super) fn of(source: &'a Value) -> Option<Self> {
        let attributes = &source["csi"]["volumeAttributes"];
        let (server, path) = match source["csi"]["driver"].str() {
            "nfs.csi.k8s.io" => (attributes["server"].as_str()?, attributes["share"].str()),
            "smb.csi.k8s.io" => attributes["source"].as_str()?.trim_start_matches('/').split_once('/')?,
            _ => (source["nfs"]["server"].as_str()?, source["nfs"]["path"].str()),
        };
        Some(Self { server: server.trim_matches(['[', ']']), path })
    }

    pub(super) fn location(&self, inventory: &Inventory, config: &ClusterConfig) -> Location {
        let nodes = inventory.all("Node").iter().flat_map(|node| {
            let addresses =
                node["status"]["addresses"].items().iter().map(|address| address["address"].str());
            addresses.chain([node.name()])
        });
        let services = inventory.all("Service").iter().flat_map(|service| {
            let published =
                service["status"]["loadBalancer"]["ingress"].items().iter().map(|entry| entry["ip"].str());
            published.chain(service["spec"]["externalIPs"].items().iter().map(Value::str))
        });
        let own = BTreeSet::from_iter(nodes.chain(services));

        let addresses = match self.server.parse::<IpAddr>() {
            Ok(address) => vec![address],
            Err(_) => inventory.resolved.get(self.server).cloned().unwrap_or_default(),
        };
        let is_own = |address: &IpAddr| {
            address.is_loopback()
                || own.contains(address.to_string().as_str())
                || config.ranges().any(|range| range.contains(address))
        };
        let host = self.server.split('.').next().unwrap_or_default();

        if addresses.iter().any(is_own)
            || own.contains(self.server)
            || own.contains(host)
            || is_service(self.server)
        {
            Location::Inside
        } else if addresses.is_empty() {
            Location::Unknown
        } else {
            Location::Outside
        }
    }
}

/// Looks up the names of the file servers, since any name may be that of an old node.
pub(crate) async fn resolve_servers(inventory: &Inventory) -> BTreeMap<String, Vec<IpAddr>> {
    let servers = shares(inventory).map(|share| share.server);
    let names = BTreeSet::from_iter(
        servers.filter(|name| name.parse::<IpAddr>().is_err() && !is_service(name)).map(str::to_owned),
    );

    let results: Vec<_> =
        stream::iter(names).map(resolve).buffer_unordered(CONCURRENT_LOOKUPS).collect().await;
    results.into_iter().flatten().collect()
}

/// The shares of all PersistentVolumes and workloads.
pub(super) fn shares(inventory: &Inventory) -> impl Iterator<Item = Share<'_>> {
    let inline = inventory.workloads().flat_map(|(_, spec)| spec["volumes"].items());
    let sources = inventory.all("PersistentVolume").iter().map(|volume| &volume["spec"]).chain(inline);
    sources.filter_map(Share::of)
}

/// Whether the pods of a workload have the claim, by its name or from a template.
pub(crate) fn mounts(workload: &Value, spec: &Value, claim: &Value) -> bool {
    let is_named = |volume: &Value| volume["persistentVolumeClaim"]["claimName"] == claim.name();
    let is_made = |template: &Value| {
        let ordinal = claim.name().strip_prefix(&format!("{}-{}-", template.name(), workload.name()));
        ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    };

    workload.namespace() == claim.namespace()
        && (spec["volumes"].items().iter().any(is_named)
            || workload["spec"]["volumeClaimTemplates"].items().iter().any(is_made))
}

/// The `hostPath` directories in which a workload may keep data. Those of operators and of privileged DaemonSets, such as
/// a driver's, belong to each host.
pub(crate) fn data_directories<'a>(
    workload: &Value,
    spec: &'a Value,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let is_daemon = workload["kind"] == "DaemonSet";
    let is_privileged = containers(spec).any(|container| container["securityContext"]["privileged"] == true);
    let is_system = is_daemon && is_privileged || workload.owner().is_some();

    spec["volumes"].items().iter().filter_map(move |volume| {
        let path = volume["hostPath"]["path"].as_str().filter(|path| !is_system && *path != "/")?;
        let is_special = matches!(volume["hostPath"]["type"].str(), "Socket" | "CharDevice" | "BlockDevice");
        let mut mounts = containers(spec).flat_map(|container| container["volumeMounts"].items());
        let is_written = mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true);

        // The innermost of the known directories decides.
        let known =
            SYSTEM.iter().chain(&MOSTLY_SYSTEM).filter(|known| std::path::Path::new(path).starts_with(known));
        let has_data = match known.max_by_key(|known| known.len()) {
            Some(known) => is_written && MOSTLY_SYSTEM.contains(known),
            None => is_written || !is_daemon,
        };
        (has_data && !is_special).then_some(path)
    })
}

/// The node that has a volume's directory: the one that the volume names, or else that of its pods.
pub(super) fn home<'a>(inventory: &'a Inventory, volume: &Value, claim: Option<&Value>) -> Option<&'a Value> {
    let terms = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"].items();
    let requirements = terms
        .iter()
        .flat_map(|term| term["matchExpressions"].items().iter().chain(term["matchFields"].items()));
    let values = Vec::from_iter(
        requirements
            .filter(|requirement| requirement["operator"] == "In")
            .flat_map(|requirement| requirement["values"].items())
            .map(Value::str),
    );
    let is_named = |node: &&Value| {
        values.contains(&node.name()) || values.contains(&node.label("kubernetes.io/hostname"))
    };
    let named = Vec::from_iter(inventory.all("Node").iter().filter(is_named));

    let mounts = |source: &Value| {
        claim.is_some_and(|claim| source["persistentVolumeClaim"]["claimName"] == claim.name())
    };
    match named[..] {
        [node] => Some(node),
        _ => node_of_pods(inventory, claim.map_or("", Metadata::namespace), &mounts),
    }
}

/// The only node on which a namespace's pods mount such a volume, or else the cluster's only node.
pub(super) fn node_of_pods<'a>(
    inventory: &'a Inventory,
    namespace: &str,
    is_volume: &dyn Fn(&Value) -> bool,
) -> Option<&'a Value> {
    let pods = inventory.all("Pod").iter().filter(|pod| pod.namespace() == namespace);
    let users = pods.filter(|pod| pod["spec"]["volumes"].items().iter().any(is_volume));
    let names = Vec::from_iter(BTreeSet::from_iter(users.filter_map(|pod| pod["spec"]["nodeName"].as_str())));

    match (&names[..], inventory.all("Node")) {
        (_, [node]) => Some(node),
        ([name], _) => inventory.get("Node", "", name),
        _ => None,
    }
}

fn is_service(name: &str) -> bool {
    name.split('.').nth(2) == Some("svc")
}

async fn resolve(name: String) -> Option<(String, Vec<IpAddr>)> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(format!("{name}:0"))).await;
    let addresses = found.ok()?.ok()?.map(|address| address.ip()).collect();
    Some((name, addresses))
}
