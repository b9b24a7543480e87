//! The objects that the manifests take for granted: namespaces, k3s's StorageClass, and k3s's own kinds.

use api::json::JsonExt;
use api::local_volume::PROVISIONER;
use serde_json::{Value, json};

use super::inventory::Inventory;
use super::metadata::{Metadata, portable};
use super::report::Report;

const LOCAL_PATH: &str = "rancher.io/local-path";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
const LONGHORN: &str = "driver.longhorn.io";
/// The kinds that k3s itself defines and that manifests use, with their resources.
const K3S_KINDS: [(&str, &str); 2] = [("HelmChart", "helmcharts"), ("HelmChartConfig", "helmchartconfigs")];

pub(crate) fn objects(inventory: &Inventory, report: &mut Report) -> Vec<Value> {
    let namespaces =
        inventory.all("Namespace").iter().filter(|old| old["metadata"]["deletionTimestamp"].is_null());
    let mut objects = Vec::from_iter(
        namespaces.map(|old| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": portable(old)})),
    );
    objects.extend(classes(inventory, report));

    let mut unread = Vec::new();
    for (kind, resource) in K3S_KINDS {
        let own =
            inventory.all(&format!("{kind}.helm.cattle.io")).iter().filter(|object| !object.is_bundled());
        let titles = Vec::from_iter(own.map(Metadata::title));
        objects.extend((!titles.is_empty()).then(|| inert_definition(kind, resource)));
        unread.extend(titles);
    }
    let text = "`prerequisites.yaml` defines these kinds, so your manifests apply, with a warning. Nothing acts on them: \
                install each chart with Helm or as an add-on, with the same values.";
    report.section("Objects that only k3s reads", text, unread);
    objects
}

/// Whether the built-in provisioner takes the place of the class's.
pub(crate) fn is_replaced(class: &Value) -> bool {
    class["provisioner"] == LOCAL_PATH && class.is_bundled()
}

fn classes(inventory: &Inventory, report: &mut Report) -> Vec<Value> {
    let all = inventory.all("StorageClass");
    let defaults = Vec::from_iter(all.iter().filter(|class| class.annotation(DEFAULT_CLASS) == "true"));
    // As the API server chooses among several: the newest, and of those the first by name.
    let default = defaults
        .iter()
        .rev()
        .max_by_key(|class| class["metadata"]["creationTimestamp"].str())
        .map(|class| class.name());

    let mut objects = Vec::new();
    let mut lines = Vec::new();
    for class in all {
        let (name, provisioner, policy) =
            (class.name(), class["provisioner"].str(), class["reclaimPolicy"].str());
        lines.push(if is_replaced(class) {
            objects.push(local_class(name, policy, default == Some(name)));
            format!("{name} gets the built-in provisioner. Its volumes are then under /var/lib/windlass/volumes.")
        } else if provisioner == LOCAL_PATH && inventory.running(&["local-path-provisioner"]).is_empty() {
            format!("{name} needs k3s's provisioner. Install that yourself, or change the class's provisioner to {PROVISIONER}.")
        } else if provisioner == api::volume::NO_PROVISIONER {
            format!("{name} has only the volumes that your manifests define.")
        } else if provisioner.starts_with("kubernetes.io/") {
            format!("{name} needs the in-tree provisioner {provisioner}, which is absent. Give it a CSI driver.")
        } else {
            let needs = match provisioner {
                LONGHORN => " Each new host needs open-iscsi, an NFS client, and the disks of its Longhorn node.",
                _ => "",
            };
            format!("{name} needs {provisioner}, which you keep. Its replicas, snapshots and backups do not move. Its reclaim policy is {policy}.{needs}")
        });
    }

    // Otherwise a claim that relies on a replicated default would get a local volume.
    objects.push(local_class("windlass-local", "Delete", false));
    lines.push(match (default, defaults.len()) {
        (None, _) => "No class is the default, as before.".to_owned(),
        (Some(name), 1) => format!("{name} stays the default class."),
        (Some(name), _) => {
            let names = Vec::from_iter(defaults.iter().map(|class| class.name())).join(", ");
            format!("{names} are all marked as the default, and the newest wins. That was {name}. Unmark the others, or the one that you create last takes its place.")
        }
    });
    report.section("StorageClasses", "`prerequisites.yaml` has the classes that k3s supplied.", lines);
    objects
}

fn local_class(name: &str, policy: &str, is_default: bool) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name, "annotations": {DEFAULT_CLASS: is_default.to_string()}},
        "provisioner": PROVISIONER,
        "reclaimPolicy": policy,
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

fn inert_definition(kind: &str, resource: &str) -> Value {
    let version = json!({
        "name": "v1",
        "served": true,
        "storage": true,
        "deprecated": true,
        "deprecationWarning": format!("only k3s acts on a {kind}: install the chart with Helm or as an add-on"),
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{resource}.helm.cattle.io")},
        "spec": {"group": "helm.cattle.io", "scope": "Namespaced", "names": {"kind": kind, "plural": resource}, "versions": [version]},
    })
}
