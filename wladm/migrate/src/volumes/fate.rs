//! Decides how the data of each volume reaches the new cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::json::JsonExt;
use kubelet_config::{PERSISTENT_VOLUME_SOURCES, POD_VOLUME_SOURCES};
use serde_json::Value;
use wladm_host::config::ClusterConfig;

use super::super::inventory::Inventory;
use super::super::metadata::Metadata;
use super::super::prerequisites;
use super::storage::{Location, Share, data_directories, home, node_of_pods};

/// The fields of a PersistentVolume's spec that are objects, and no source.
const NO_SOURCES: [&str; 3] = ["capacity", "claimRef", "nodeAffinity"];

pub(super) enum Fate<'a> {
    /// A directory of k3s's provisioner becomes a volume of the built-in one.
    Import { claim: &'a Value, volume: &'a Value, node: &'a Value, path: String },
    /// A pod in each cluster mounts the claim, whatever its driver.
    Copy { claim: &'a Value, volume: &'a Value, node: Option<&'a Value> },
    /// A directory that a manifest names goes to the same path of the new host. `volume` is its PersistentVolume, if
    /// that has a claim.
    Directory { node: &'a Value, path: String, volume: Option<&'a Value> },
    /// The storage is outside the old cluster. `volume` is the PersistentVolume, unless a pod names the share itself.
    Stays { place: String, volume: Option<&'a Value> },
    /// There is nothing to move, for this reason.
    Empty(&'static str),
    /// No step brings the data, for this reason.
    Left(String),
}

/// The fate of each volume, by the name that the scripts know it by.
pub(super) fn decide<'a>(inventory: &'a Inventory, config: &ClusterConfig) -> BTreeMap<String, Fate<'a>> {
    let mut fates = BTreeMap::new();
    for volume in inventory.all("PersistentVolume") {
        let reference = &volume["spec"]["claimRef"];
        let claim = inventory
            .get("PersistentVolumeClaim", reference["namespace"].str(), reference["name"].str())
            .filter(|claim| claim["spec"]["volumeName"] == volume.name());
        let name = claim.map_or_else(|| format!("volume:{}", volume.name()), Metadata::key);
        fates.insert(name, of_volume(inventory, config, volume, claim));
    }

    for claim in inventory.all("PersistentVolumeClaim") {
        fates.entry(claim.key()).or_insert_with(|| match claim["spec"]["volumeName"].str() {
            "" => Fate::Empty("is not bound to a volume"),
            name => {
                Fate::Left(format!("names the PersistentVolume {name}, which is missing or not bound to it"))
            }
        });
    }
    for (workload, spec) in inventory.workloads() {
        fates.extend(of_pod_spec(inventory, config, workload, spec));
    }
    fates.extend(without_volumes(inventory));
    for resource in
        ["persistentvolumes", "persistentvolumeclaims"].into_iter().filter(|name| inventory.lacks(name))
    {
        fates.insert(
            resource.to_owned(),
            Fate::Left("could not be listed, so any volume may be missing here".to_owned()),
        );
    }
    fates
}

/// The kind of the claim's owner, if that creates and fills the claim by itself.
pub(crate) fn operator(claim: &Value) -> Option<&str> {
    claim.owner().filter(|kind| *kind != "StatefulSet")
}

fn of_volume<'a>(
    inventory: &'a Inventory,
    config: &ClusterConfig,
    volume: &'a Value,
    claim: Option<&'a Value>,
) -> Fate<'a> {
    let spec = &volume["spec"];
    if !PERSISTENT_VOLUME_SOURCES.iter().any(|source| spec[*source].is_object()) {
        let source =
            spec.members().find(|(field, value)| value.is_object() && !NO_SOURCES.contains(&field.as_str()));
        return unsupported(source.map_or("unknown", |(field, _)| field.as_str()));
    }
    match claim.and_then(operator) {
        Some("Pod") => return Fate::Empty("lasts only as long as its pod"),
        Some(kind) => {
            return Fate::Left(format!("belongs to a {kind}. Use that operator's own backup and restore"));
        }
        None => {}
    }

    let is_provisioned = !volume.annotation("pv.kubernetes.io/provisioned-by").is_empty();
    if let Some(share) = Share::of(spec) {
        let fate = of_share(&share, share.location(inventory, config), Some(volume));
        // Its provisioner gives the new claim a directory to copy into.
        if matches!(fate, Fate::Stays { .. }) || !is_provisioned || claim.is_none() {
            return fate;
        }
    }

    let node = home(inventory, volume, claim);
    let class = inventory.get("StorageClass", "", spec["storageClassName"].str());
    let Some(path) = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str()).map(absolute)
    else {
        return match claim {
            Some(claim) => Fate::Copy { claim, volume, node },
            None => Fate::Left(format!("has no claim. Its data is in {}", driver(volume))),
        };
    };

    let host = node.map_or("a node that the plan cannot tell", Metadata::name);
    match (claim, node) {
        _ if spec["volumeMode"] == "Block" || Path::new(&path).starts_with("/dev") => {
            Fate::Left(format!("is the device {path} of {host}. Move that disk, or copy it"))
        }
        (_, Some(node)) if !is_provisioned => Fate::Directory { node, path, volume: claim.map(|_| volume) },
        (Some(claim), Some(node)) if class.is_some_and(prerequisites::is_replaced) => {
            Fate::Import { claim, volume, node, path }
        }
        (Some(claim), _) if is_provisioned => Fate::Copy { claim, volume, node },
        (None, _) if is_provisioned => Fate::Left(format!("has no claim. Its data is in {path} of {host}")),
        _ => Fate::Left(format!("is the directory {path} of {host}")),
    }
}

/// The data that a storage system keeps on the old nodes, and that no PersistentVolume names.
fn without_volumes(inventory: &Inventory) -> Vec<(String, Fate<'static>)> {
    let volumes = inventory.all("PersistentVolume").iter();
    let handles = BTreeSet::from_iter(volumes.map(|volume| volume["spec"]["csi"]["volumeHandle"].str()));

    let mut fates = Vec::new();
    for (kind, reason) in [
        ("Volume.longhorn.io", "is a volume of Longhorn without a PersistentVolume"),
        ("ObjectBucketClaim.objectbucket.io", "is a bucket, which may be on the old nodes"),
        ("CephObjectStore.ceph.rook.io", "has its buckets on the old nodes"),
    ] {
        for object in inventory.all(kind).iter().filter(|object| !handles.contains(object.name())) {
            fates.push((format!("{}:{}", object["kind"].str(), object.key()), Fate::Left(reason.to_owned())));
        }
    }
    fates
}

fn of_pod_spec<'a>(
    inventory: &'a Inventory,
    config: &ClusterConfig,
    workload: &Value,
    spec: &Value,
) -> Vec<(String, Fate<'a>)> {
    let mut fates = Vec::new();
    for volume in spec["volumes"].items() {
        let source = volume.members().map(|(field, _)| field.as_str()).find(|field| *field != "name");
        if let Some(source) = source.filter(|source| !POD_VOLUME_SOURCES.contains(source)) {
            fates.push((format!("{}:{}", workload.key(), volume["name"].str()), unsupported(source)));
        } else if let Some(share) = Share::of(volume) {
            let fate = of_share(&share, share.location(inventory, config), None);
            fates.push((format!("{}:{}", share.server, share.path), fate));
        }
    }

    for path in data_directories(workload, spec) {
        let pinned = spec["nodeName"].as_str().or(spec["nodeSelector"]["kubernetes.io/hostname"].as_str());
        let node = pinned.and_then(|name| inventory.get("Node", "", name)).or_else(|| {
            node_of_pods(inventory, workload.namespace(), &|volume| volume["hostPath"]["path"] == path)
        });
        let is_file = |volume: &Value| {
            volume["hostPath"]["path"] == path && volume["hostPath"]["type"].str().starts_with("File")
        };

        fates.push(match node.filter(|_| !spec["volumes"].items().iter().any(is_file)) {
            Some(node) => (
                format!("{}:{path}", node.name()),
                Fate::Directory { node, path: absolute(path), volume: None },
            ),
            None => (
                format!("host:{path}"),
                Fate::Left(format!("is on each node that has run {}", workload.title())),
            ),
        });
    }
    fates
}

fn of_share<'a>(share: &Share<'_>, location: Location, volume: Option<&'a Value>) -> Fate<'a> {
    let place = format!("{}:{}", share.server, share.path);
    match location {
        Location::Outside => Fate::Stays { place, volume },
        Location::Inside => {
            Fate::Left(format!("is on {place}, which is a part of the old cluster. Move that server's data"))
        }
        Location::Unknown => Fate::Left(format!(
            "is on {place}, whose name does not resolve here. Check that it is no old node"
        )),
    }
}

fn unsupported(source: &str) -> Fate<'static> {
    Fate::Left(format!(
        "is of the type {source}, which the new kubelet cannot mount. Use a CSI driver for that storage"
    ))
}

/// The CSI driver or the provisioner of a volume.
pub(super) fn driver(volume: &Value) -> &str {
    volume["spec"]["csi"]["driver"].as_str().unwrap_or(volume.annotation("pv.kubernetes.io/provisioned-by"))
}

/// A volume's directory as its node finds it. A relative path starts at the kubelet's working directory.
fn absolute(path: &str) -> String {
    Path::new("/").join(path).display().to_string()
}
