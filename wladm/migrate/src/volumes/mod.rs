//! The plan's text, script and manifests for each volume of the old cluster.

mod fate;
mod servers;
mod storage;

use std::collections::BTreeSet;

use api::json::JsonExt;
use api::quantity::Quantity;
use process::terminal::{built, word};
use serde_json::{Value, json};
use wladm_host::config::ClusterConfig;

use self::fate::Fate;
pub(super) use self::fate::operator;
pub(super) use self::servers::Servers;
pub(super) use self::storage::{data_directories, mounts, resolve_servers};
use super::Old;
use super::inventory::Inventory;
use super::metadata::{Metadata, pick, portable};
use super::report::{Report, documents, list};
use crate::metadata::address;

const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";

#[derive(Default)]
struct Lists {
    steps: Vec<String>,
    imported: Vec<String>,
    copied: Vec<String>,
    edits: Vec<String>,
    directories: Vec<String>,
    staying: Vec<String>,
    empty: Vec<String>,
    left: Vec<String>,
    /// The claims that the script creates.
    claims: Vec<Value>,
    /// The PersistentVolumes that keep their share or their path.
    volumes: Vec<Value>,
}

/// Returns the PersistentVolumes by which the new claims find their old share or path.
pub(crate) fn describe(
    inventory: &Inventory,
    config: &ClusterConfig,
    old: &Old,
    report: &mut Report,
) -> Vec<Value> {
    let mut lists = Lists::default();
    for (name, fate) in fate::decide(inventory, config) {
        lists.add(inventory, &name, fate);
    }
    let known = inventory.all("PersistentVolume").iter().map(|volume| format!(" {}", word(volume.name())));
    lists.steps.push(format!("known_volumes{}", String::from_iter(known)));

    let parts = [include_str!("../scripts/transfer.sh"), include_str!("../scripts/volumes.sh")];
    report.script("import-volumes.sh", &parts, old, lists.steps);
    if !lists.claims.is_empty() {
        report.files.push(("claims.yaml", documents(&lists.claims)));
    }

    let text =
        "`import-volumes.sh` reads each over SSH, and imports it into a volume of the built-in provisioner.";
    report.section("Volumes to import", text, lists.imported);
    let text = "Install their provisioners in the new cluster first, but no workload. For each, `import-volumes.sh` creates \
                the claim, copies its data and verifies it. That CHANGES THE OLD CLUSTER by one temporary pod, which mounts \
                the volume read-only.";
    report.section("Volumes to copy", text, lists.copied);
    describe_pod_security(inventory, &lists.claims, old, report);
    let text = "A claim's spec cannot change, so edit these before you apply them.";
    report.section("Claims whose manifests need an edit", text, lists.edits);

    let text = "Your manifests name these, and a new host would start them empty. To copy one, put this plan's directory on \
                the new host of that name, and run `import-volumes.sh` there with the volume's name. A reused host and a \
                mounted share need no copy. Either way, then add the name to `handled.txt`.";
    report.section("Directories of hosts", text, lists.directories);
    let text = "No step brings their data. `import-volumes.sh` fails until you have added each name to `handled.txt`.";
    report.section("Volumes that need another way", text, lists.left);
    let text = "Their servers have no address of the old cluster, and must admit the new hosts, which need an NFS client \
                or the CSI driver. `prerequisites.yaml` reserves each PersistentVolume for its claim. Stop the old pods before the new ones start.";
    report.section("Volumes that stay where they are", text, lists.staying);
    report.section("Claims without data", "These need no step.", lists.empty);
    lists.volumes
}

impl Lists {
    fn add(&mut self, inventory: &Inventory, name: &str, fate: Fate<'_>) {
        match fate {
            Fate::Import { claim, volume, node, path } => {
                let notes = format!("{}{}", policy_note(volume), group_note(inventory, claim, volume));
                self.imported.push(format!("{name} is {path} on {}. {notes}", node.name()));
                let import = import(claim, volume, node);
                self.steps.push(format!(
                    "local_volume {} {} {} {import}",
                    word(name),
                    word(address(node)),
                    word(&path)
                ));
                if kept_name(claim).is_none() {
                    self.add_edits(claim, &["volumeName"]);
                }
            }
            Fate::Copy { claim, volume, node } => {
                self.copied.push(format!("{name} is in {}. {}", fate::driver(volume), policy_note(volume)));
                let node = node.map_or("", Metadata::name);
                self.steps.push(format!("claim_volume {} {} {}", word(name), policy(volume), word(node)));
                self.add_edits(claim, &["volumeName", "selector", "dataSource", "dataSourceRef"]);
                let successor = self.successor(inventory, claim, volume);
                self.claims.push(successor);
            }
            Fate::Directory { node, path, volume } => {
                // Claims that name no volume could otherwise get each other's directories.
                self.volumes.extend(volume.map(reserved));
                self.directories.push(format!("{name} is {path} on {}.", node.name()));
                self.steps.push(format!(
                    "host_directory {} {} {}",
                    word(name),
                    word(address(node)),
                    word(&path)
                ));
            }
            Fate::Stays { place, volume } => {
                let warning = match volume.map(policy) {
                    Some("Delete") => {
                        " Its reclaim policy is Delete, so deleting its claim in either cluster can delete the data."
                    }
                    _ => "",
                };
                self.staying.push(format!("{name} is on {place}.{warning}"));
                self.volumes.extend(volume.filter(|_| !name.starts_with("volume:")).map(reserved));
            }
            Fate::Empty(reason) => self.empty.push(format!("{name} {reason}.")),
            Fate::Left(reason) => {
                self.left.push(format!("{name} {reason}."));
                self.steps.push(format!("left {} {}", word(name), word(&reason)));
            }
        }
    }

    /// Notes those of the fields that the claim's manifest sets, and that its new volume contradicts.
    fn add_edits(&mut self, claim: &Value, fields: &[&str]) {
        let set = fields.iter().filter(|field| {
            !claim["spec"][**field].is_null() && (**field != "volumeName" || is_pinned(claim))
        });

        let set = list(set);
        if !set.is_empty() {
            self.edits.push(format!(
                "{} sets {set}, but gets a new volume. Remove that, and any PersistentVolume that you wrote for it.",
                claim.key()
            ));
        }
    }

    /// The new claim. If nothing provisions the old class, as after a restore by Longhorn, it gets a class of its driver.
    fn successor(&mut self, inventory: &Inventory, claim: &Value, volume: &Value) -> Value {
        let mut spec =
            pick(&claim["spec"], &["accessModes", "resources", "volumeMode", "volumeAttributesClassName"]);
        let old = volume["spec"]["storageClassName"].str();
        let classes = Vec::from_iter(
            inventory
                .all("StorageClass")
                .iter()
                .filter(|class| class["provisioner"] == fate::driver(volume))
                .map(Metadata::name),
        );

        let class = if classes.contains(&old) { old } else { classes.first().copied().unwrap_or(old) };
        if class != old {
            self.edits.push(format!(
                "{} gets the storageClassName {class}, since nothing provisions {old:?}.",
                claim.key()
            ));
        } else if classes.is_empty() {
            self.edits.push(format!(
                "{} has no class that provisions it. Create the claim and its volume yourself, and the script fills it.",
                claim.key()
            ));
        }

        let request = spec["resources"]["requests"]["storage"].str();
        let capacity = volume["spec"]["capacity"]["storage"].str();
        let bytes = |text: &str| Quantity::parse(text).ok().map(|size| size.value());
        if bytes(capacity) > bytes(request) {
            self.edits.push(format!(
                "{} requests {request}, but its volume had {capacity}. If its data needs more, raise that in its manifest and in `claims.yaml`.",
                claim.key()
            ));
        }

        spec["storageClassName"] = class.into();
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": portable(claim), "spec": spec})
    }
}

/// The pods that copy run as root, which the level `restricted` forbids.
fn describe_pod_security(inventory: &Inventory, claims: &[Value], old: &Old, report: &mut Report) {
    let mut namespaces = BTreeSet::from_iter(claims.iter().map(Metadata::namespace));
    namespaces.retain(|name| {
        inventory
            .get("Namespace", "", name)
            .is_some_and(|namespace| namespace.label(POD_SECURITY) == "restricted")
    });

    for (title, level, text) in [
        (
            "Before the copy",
            "baseline",
            "The pods that copy run as root. These commands admit them, and CHANGE THE OLD CLUSTER too.",
        ),
        ("After the copy", "restricted", "These commands restore the namespaces' level of Pod Security."),
    ] {
        let commands = namespaces.iter().flat_map(|name| {
            [old.kubectl.as_str(), "kubectl"].map(|kubectl| {
                command!("{} label namespace {} {}={} --overwrite", built(kubectl), name, POD_SECURITY, level)
            })
        });
        report.commands(title, text, commands);
    }
}

fn import(claim: &Value, volume: &Value, node: &Value) -> String {
    let is_exclusive = claim["spec"]["accessModes"][0] == "ReadWriteOncePod";
    let access_mode = if is_exclusive { "--access-mode ReadWriteOncePod" } else { "" };
    let name = kept_name(claim).map(|name| command!("--volume-name {}", name)).unwrap_or_default();

    command!(
        "wladm volume import {} --from - --node {} --class {} --size {} --reclaim-policy {} {} {}",
        claim.key(),
        node.name(),
        volume["spec"]["storageClassName"].str(),
        claim["spec"]["resources"]["requests"]["storage"].str(),
        policy(volume),
        built(access_mode),
        built(&name),
    )
}

/// Whether the claim's manifest names its volume.
fn is_pinned(claim: &Value) -> bool {
    claim.annotation("pv.kubernetes.io/bound-by-controller").is_empty()
}

/// The name that an imported volume must have for its claim, if an import can give it that name.
fn kept_name(claim: &Value) -> Option<&str> {
    claim["spec"]["volumeName"].as_str().filter(|name| is_pinned(claim) && name.starts_with("pvc-"))
}

/// The volume's own reclaim policy, which may differ from its class's. `Recycle` is absent.
fn policy(volume: &Value) -> &'static str {
    if volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" { "Delete" } else { "Retain" }
}

fn policy_note(volume: &Value) -> String {
    match volume["spec"]["persistentVolumeReclaimPolicy"].str() {
        "Recycle" => "Its reclaim policy changes from Recycle to Retain.".to_owned(),
        _ => format!("Its reclaim policy stays {}.", policy(volume)),
    }
}

/// A kubelet applies `fsGroup` to a `local` volume, but not to the `hostPath` volumes that k3s made earlier.
fn group_note(inventory: &Inventory, claim: &Value, volume: &Value) -> String {
    let mut users = inventory.workloads().filter(|(workload, spec)| mounts(workload, spec, claim));
    match users.find_map(|(_, spec)| spec["securityContext"]["fsGroup"].as_i64()) {
        Some(group) if volume["spec"]["hostPath"].is_object() => format!(
            " Its pods' fsGroup {group} had no effect, and will now make all files writable for that group. Remove it if they must stay private."
        ),
        _ => String::new(),
    }
}

/// A copy of the PersistentVolume, for the new claim of the same name.
fn reserved(volume: &Value) -> Value {
    let mut spec = volume["spec"].clone();
    spec["claimRef"] = pick(&volume["spec"]["claimRef"], &["namespace", "name"]);
    spec["persistentVolumeReclaimPolicy"] = policy(volume).into();
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": portable(volume), "spec": spec})
}
