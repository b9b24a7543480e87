//! Each volume of the old cluster, with the way in which its data reaches the new one.

use std::path::Path;

use api::json::JsonExt;
use process::terminal::{Argument, built, word};
use serde_json::{Value, json};

use super::cluster_file::address;
use super::inventory::{Inventory, Metadata};
use super::prerequisites;
use super::report::Report;

pub(super) const COPY_PODS: &str = "copy-pods.yaml";

#[derive(Default)]
struct Lists {
    imports: Vec<String>,
    host_copies: Vec<String>,
    pod_copies: Vec<String>,
    pods: Vec<Value>,
    shared: Vec<String>,
    others: Vec<String>,
}

/// Returns the pods through which the volumes of other provisioners are copied.
pub(super) fn describe(inventory: &Inventory, old: &str, report: &mut Report) -> Vec<Value> {
    let mut lists = Lists::default();
    for volume in inventory.all("PersistentVolume") {
        let reference = &volume["spec"]["claimRef"];
        let claim =
            inventory.get("PersistentVolumeClaim", reference["namespace"].str(), reference["name"].str());
        lists.add(inventory, old, volume, claim.filter(|claim| claim["spec"]["volumeName"] == volume.name()));
    }

    let text =
        "Stop the old pods first. Run each command on a new control plane, before you apply the manifests.";
    let left = lists.host_copies.len() / 2 + lists.pods.len() + lists.others.len();
    if left > 0 {
        let warning = format!("NOT IMPORTED: {left} other volumes, for which PLAN.md has other steps.");
        lists.imports.push(command!("echo {}", warning) + " >&2");
    }
    report.script("import-volumes.sh", "Volumes to import", text, lists.imports);
    let text = "Your manifests name these directories, and a new host would start them empty. \
                Stop the old pods, and run each command on the new host that it names. A reused host needs none of them.";
    report.commands("Directories of hosts", text, lists.host_copies);
    let text = format!(
        "Their provisioners give the new claims empty volumes. Stop the old pods. In the new cluster, install the provisioner and \
         create these claims, but not their workloads. Apply `{COPY_PODS}` to both clusters, run the commands, and delete those pods. \
         The pods run as root, so remove a namespace's label pod-security.kubernetes.io/enforce=restricted meanwhile."
    );
    report.commands("Volumes to copy", &text, lists.pod_copies);
    let text = "Both clusters would write to these, so stop the old pods before the new ones start.";
    report.section("Volumes that stay where they are", text, lists.shared);
    report.section("Volumes that need another way", "No command here brings their data.", lists.others);
    lists.pods
}

impl Lists {
    fn add(&mut self, inventory: &Inventory, old: &str, volume: &Value, claim: Option<&Value>) {
        let spec = &volume["spec"];
        let title = claim.map_or_else(|| volume.title(), Metadata::title);
        let is_static = volume.annotation("pv.kubernetes.io/provisioned-by").is_empty();
        let path = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str());
        let node = home(inventory, volume, claim);
        let class = inventory
            .get("StorageClass", "", spec["storageClassName"].str())
            .filter(|class| prerequisites::is_replaced(class));

        match (claim, path.zip(node)) {
            _ if spec["volumeMode"] == "Block" => self.others.push(format!("{title} is a block device.")),
            (_, Some((path, node))) if is_static => {
                self.host_copies.push(comment(&title, node.name()));
                self.host_copies.push(copy_directory(path, node));
            }
            (_, None) if is_static && path.is_some() => {
                self.others.push(format!(
                    "{title} is the directory {} of whichever node runs its pods.",
                    path.unwrap_or_default()
                ));
            }
            (_, None) if is_static => {
                let is_deleted = spec["persistentVolumeReclaimPolicy"] == "Delete";
                let warning = if is_deleted {
                    " Set its reclaim policy to Retain, or deleting the old claim deletes the data."
                } else {
                    ""
                };
                self.shared.push(format!("{title} is on {}.{warning}", storage(spec)));
            }
            (None, _) => self.others.push(format!(
                "{title} has no claim. Its data is on {}.",
                path.map_or_else(|| storage(spec), str::to_owned)
            )),
            (Some(claim), _) if claim.owner().is_some_and(|kind| kind != "StatefulSet") => {
                let owner = &claim["metadata"]["ownerReferences"][0];
                self.others.push(format!(
                    "{title} belongs to the {} {}. Use that operator's own backup and restore.",
                    owner["kind"].str(),
                    owner["name"].str()
                ));
            }
            (Some(claim), Some((path, node))) if class.is_some() => {
                self.imports.push(import(claim, path, node))
            }
            (Some(claim), _) => {
                let pod = copy_pod(claim);
                let tar = built(&command!("-n {} exec -i {} -- tar -C /data", claim.namespace(), pod.name()));
                self.pod_copies.push(comment(&title, &storage(spec)));
                self.pod_copies.push(command!("{} {} -c . | kubectl {} -x", built(old), tar, tar));
                self.pods.push(pod);
            }
        }
    }
}

/// The node that has a volume's directory: the one that the volume names, or else that of its pods.
fn home<'a>(inventory: &'a Inventory, volume: &Value, claim: Option<&Value>) -> Option<&'a Value> {
    let nodes = inventory.all("Node");
    let terms = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"].items();
    let requirements = terms
        .iter()
        .flat_map(|term| term["matchExpressions"].items().iter().chain(term["matchFields"].items()));
    let values = Vec::from_iter(
        requirements
            .filter(|one| one["operator"] == "In")
            .flat_map(|one| one["values"].items())
            .map(Value::str),
    );
    let named = nodes
        .iter()
        .find(|node| values.contains(&node.name()) || values.contains(&node.label("kubernetes.io/hostname")));

    let uses = |pod: &&Value| {
        let mut names =
            pod["spec"]["volumes"].items().iter().map(|volume| &volume["persistentVolumeClaim"]["claimName"]);
        claim.is_some_and(|claim| {
            pod.namespace() == claim.namespace() && names.any(|name| name == claim.name())
        })
    };
    let of_pod =
        || inventory.get("Node", "", inventory.all("Pod").iter().find(uses)?["spec"]["nodeName"].str());
    named.or_else(of_pod).or(nodes.first().filter(|_| nodes.len() == 1))
}

/// The line above a command. It is quoted, because an interactive zsh has no comments by default.
fn comment(title: &str, place: &str) -> String {
    format!("# {}", word(&format!("{title}, on {place}")))
}

/// A volume's directory as its node finds it. A relative path starts at the kubelet's working directory.
fn absolute(path: &str) -> String {
    Path::new("/").join(path).display().to_string()
}

/// The command that writes a directory of an old node as a tar archive.
fn read(node: &Value, path: &str) -> Argument {
    // One argument of ssh, so that it is quoted for both shells.
    let tar = command!("sudo tar --numeric-owner --xattrs -C {} -c .", absolute(path));
    built(&command!("ssh {} {}", address(node), tar))
}

fn copy_directory(path: &str, node: &Value) -> String {
    let directory = absolute(path);
    command!(
        "sudo mkdir -p {} && {} | sudo tar --numeric-owner --xattrs -C {} -x",
        directory,
        read(node, path),
        directory
    )
}

fn import(claim: &Value, path: &str, node: &Value) -> String {
    let spec = &claim["spec"];
    let is_exclusive = spec["accessModes"][0] == "ReadWriteOncePod";
    let access_mode = if is_exclusive { "--access-mode ReadWriteOncePod" } else { "" };

    command!(
        "{} | sudo wladm volume import {}/{} --from - --node {} --class {} --size {} {}",
        read(node, path),
        claim.namespace(),
        claim.name(),
        node.name(),
        spec["storageClassName"].str(),
        spec["resources"]["requests"]["storage"].str(),
        built(access_mode),
    )
}

fn storage(spec: &Value) -> String {
    match (spec["nfs"]["server"].as_str(), spec["csi"]["driver"].as_str()) {
        (Some(server), _) => format!("the NFS export {server}:{}", spec["nfs"]["path"].str()),
        (_, Some(driver)) => format!("storage of {driver}"),
        _ => format!("storage of the class {:?}", spec["storageClassName"].str()),
    }
}

fn copy_pod(claim: &Value) -> Value {
    let container = json!({
        "name": "copy",
        "image": "docker.io/library/busybox:1",
        "command": ["sleep", "86400"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": claim.name()}});
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("copy-{}", claim.name()), "namespace": claim.namespace()},
        "spec": {"containers": [container], "volumes": [volume], "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 1},
    })
}
