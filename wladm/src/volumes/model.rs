//! A PersistentVolume, as the controller manager's local provisioner writes it.

use std::path::Path;

use anyhow::Result;
use api::local_volume::{FINALIZER, HELD_FOR, Hold, MOVING_TO, NODE, PROVISIONER};
use api::quantity::Quantity;
use client::{Client, Key, ListOptions, Object, PatchKind, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::history::History;

/// The label of a volume that has yet to be compared with the disks. The control planes' agents watch for it.
pub(crate) const UNVERIFIED: &str = "local.windlass.dev/unverified";
/// The annotation of a volume whose reclaim policy a restore has changed from `Delete` to `Retain`.
pub(crate) const REPRIEVED: &str = "local.windlass.dev/retained-by-restore";
/// The annotation that names the node whose copy the user has chosen over all others.
const CHOSEN: &str = "local.windlass.dev/chosen";
/// The annotation that names the lost host of a volume that is being recovered from a backup, or was. It stays until
/// that host's copy is set aside.
pub(crate) const RECOVERED_FROM: &str = "local.windlass.dev/recovered-from";
/// The annotation with the time of the backup from which a volume was recovered.
const RECOVERED_TO: &str = "local.windlass.dev/recovered-to";
/// The annotation of a volume that `wladm volume import` has created, and not filled yet.
pub(crate) const IMPORTING: &str = "local.windlass.dev/importing";
/// The annotation with the [`History`], as JSON.
const HISTORY: &str = "local.windlass.dev/history";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// How many volumes a message names.
const MAX_NAMES: usize = 10;

/// The object's JSON, so that a moved volume keeps all its fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Volume(pub Value);

impl Volume {
    /// The cluster's volumes in the order of their labels, without those that are being reclaimed.
    pub(crate) async fn list(client: &Client) -> Result<Vec<Self>> {
        let mut volumes = Self::list_all(client).await?;
        volumes.retain(|volume| !volume.is_being_reclaimed());
        Ok(volumes)
    }

    /// All volumes of the cluster, in the order of their labels.
    pub(crate) async fn list_all(client: &Client) -> Result<Vec<Self>> {
        let page = client.list(&Target::of::<PersistentVolume>(), &ListOptions::default()).await?;
        let mut volumes: Vec<Self> =
            page.items.iter().map(|json| client::decode(json)).collect::<Result<_, _>>()?;
        volumes.sort_by_cached_key(Self::label);
        Ok(volumes)
    }

    /// A new volume of the built-in provisioner, which is yet to be [`relocated`](Self::relocated) to its node.
    pub(crate) fn provisioned(name: &str, spec: Value) -> Self {
        let annotations = json!({"pv.kubernetes.io/provisioned-by": PROVISIONER});
        Self(
            json!({"metadata": {"name": name, "annotations": annotations, "finalizers": [FINALIZER]}, "spec": spec}),
        )
    }

    /// Applies a merge patch, and returns the result. Fails if the object has been replaced.
    pub(crate) async fn patch(&self, client: &Client, mut patch: Value) -> Result<Self> {
        patch["metadata"]["uid"] = self.uid().into();
        let key = Key::new("", self.name());
        Ok(Self(json!(client.api::<PersistentVolume>().patch(&key, PatchKind::Merge, &patch).await?)))
    }

    /// The patch that makes new pods wait until they may start on `node`.
    pub(crate) fn held(hold: Hold, node: &str) -> Value {
        json!({"metadata": {"annotations": {MOVING_TO: node, HELD_FOR: hold.reason()}}})
    }

    /// The patch that lets new pods start.
    pub(crate) fn unheld() -> Value {
        json!({"metadata": {"annotations": {MOVING_TO: null, HELD_FOR: null}}})
    }

    /// The patch that has a volume compared with the disks, with the node that the user has `chosen`, if any.
    pub(crate) fn unverified(chosen: Option<&str>) -> Value {
        json!({"metadata": {"labels": {UNVERIFIED: "true"}, "annotations": {CHOSEN: chosen, RECOVERED_FROM: null}}})
    }

    /// The patch that says that the backup which `target` is about to get replaces the data of the lost host.
    pub(crate) fn recovering(&self, target: &str, backup: Timestamp) -> Value {
        let annotations =
            json!({CHOSEN: target, RECOVERED_FROM: self.node(), RECOVERED_TO: format!("{backup:.3}")});
        json!({"metadata": {"annotations": annotations}})
    }

    /// Whether the volume was recovered from the backup of that time, to the precision of an archive's name.
    pub(crate) fn is_recovered_to(&self, backup: Timestamp) -> bool {
        self.0["metadata"]["annotations"][RECOVERED_TO] == format!("{backup:.3}")
    }

    /// The node to which an unfinished recovery may have sent the data.
    pub(crate) fn recovery_target(&self) -> Option<&str> {
        let annotations = &self.0["metadata"]["annotations"];
        annotations[CHOSEN]
            .as_str()
            .filter(|_| self.node().is_some_and(|node| annotations[RECOVERED_FROM] == node))
    }

    /// The lost host whose copy a backup has replaced, and which may return with it.
    pub(crate) fn recovered_from(&self) -> Option<&str> {
        self.0["metadata"]["annotations"][RECOVERED_FROM].as_str().filter(|lost| self.node() != Some(lost))
    }

    /// A history that cannot be read proves nothing.
    pub(crate) fn history(&self) -> History {
        let json = self.0["metadata"]["annotations"][HISTORY].as_str();
        json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// The object, or a merge patch for it, with this history.
    pub(crate) fn with_history(mut self, history: &History) -> Self {
        if !history.is_empty() {
            self.0["metadata"]["annotations"][HISTORY] = json!(history).to_string().into();
        }
        self
    }

    /// Whether new pods wait because a restore has made the volume's place uncertain.
    pub(crate) fn awaits_verification(&self) -> bool {
        let annotations = &self.0["metadata"]["annotations"];
        annotations[MOVING_TO].is_string() && annotations[HELD_FOR] == Hold::Restore.reason()
    }

    pub(crate) fn is_unverified(&self) -> bool {
        self.0["metadata"]["labels"][UNVERIFIED].is_string()
    }

    pub(crate) fn is_chosen(&self) -> bool {
        self.node().is_some_and(|node| self.0["metadata"]["annotations"][CHOSEN] == node)
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.0["metadata"]["annotations"][IMPORTING].is_string()
    }

    pub(crate) fn is_reprieved(&self) -> bool {
        self.0["metadata"]["annotations"][REPRIEVED].is_string()
    }

    /// The last part of the path, also of a volume that an administrator wrote for a retained directory.
    pub(crate) fn directory_name(&self) -> Option<&str> {
        let path = ["local", "hostPath"].iter().find_map(|source| self.0["spec"][source]["path"].as_str())?;
        Path::new(path).file_name()?.to_str()
    }

    /// The volume as one whose data is an image, or is not.
    pub(crate) fn with_image(mut self, has_image: bool) -> Self {
        self.0["spec"]["local"]["fsType"] = has_image.then_some("ext4").into();
        self
    }

    pub(crate) fn uid(&self) -> &str {
        self.0["metadata"]["uid"].as_str().unwrap_or_default()
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.0["metadata"]["deletionTimestamp"].is_string()
    }

    pub(crate) fn name(&self) -> &str {
        self.0["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// The node that has the data; `None` for a shared volume, or another provisioner's.
    pub(crate) fn node(&self) -> Option<&str> {
        let annotations = &self.0["metadata"]["annotations"];
        annotations[NODE].as_str().filter(|_| self.is_built_in() && self.0["spec"]["local"].is_object())
    }

    pub(crate) fn is_built_in(&self) -> bool {
        self.0["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] == PROVISIONER
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(self.0["spec"]["local"]["path"].as_str().unwrap_or_default())
    }

    /// Whether the kubelet keeps the data in a filesystem image.
    pub(crate) fn is_sized(&self) -> bool {
        self.0["spec"]["local"]["fsType"].as_str().is_some_and(|name| !name.is_empty())
    }

    /// The bytes of a sized volume. A larger request of its `claim` counts, as a lost volume cannot be expanded
    /// until it is restored.
    pub(super) fn enforced_size(&self, claim: &Value) -> Option<u64> {
        let requested = storage(&claim["spec"]["resources"]["requests"]);
        self.capacity().max(requested).filter(|_| self.is_sized())
    }

    /// In bytes. Only a sized volume is held to it.
    pub(super) fn capacity(&self) -> Option<u64> {
        storage(&self.0["spec"]["capacity"])
    }

    /// The bound claim. That of a released volume is gone, and another may have its name.
    pub(crate) fn claim(&self) -> Option<Key> {
        let claim = (!self.is_released()).then(|| &self.0["spec"]["claimRef"])?;
        Some(Key::new(claim["namespace"].as_str()?, claim["name"].as_str()?))
    }

    /// `NAMESPACE/CLAIM`, or the name of a volume without a claim.
    pub(crate) fn label(&self) -> String {
        self.claim()
            .map_or_else(|| self.name().to_owned(), |claim| format!("{}/{}", claim.namespace, claim.name))
    }

    /// Whether the provisioner is about to delete the data.
    pub(crate) fn is_being_reclaimed(&self) -> bool {
        self.is_released() && self.0["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
    }

    /// The object without what the API server has set, so that it can be created again.
    pub(crate) fn renewed(&self) -> Self {
        let mut new = json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": self.0["spec"]});
        for field in ["name", "labels", "annotations", "finalizers"] {
            new["metadata"][field] = self.0["metadata"][field].clone();
        }
        Self(new)
    }

    /// A new object for the same claim, with the data at `path` on `node`.
    pub(crate) fn relocated(&self, node: &Node, path: &Path) -> Self {
        let mut new = self.renewed().0;
        if self.is_chosen() {
            new["metadata"]["annotations"][CHOSEN] = node.name().into();
        }

        let (selector, key, value) =
            match node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME)) {
                Some(hostname) => ("matchExpressions", HOSTNAME, hostname.as_str()),
                None => ("matchFields", "metadata.name", node.name()),
            };
        let term = json!({selector: [{"key": key, "operator": "In", "values": [value]}]});
        new["metadata"]["annotations"][NODE] = node.name().into();
        if let Some(annotations) = new["metadata"]["annotations"].as_object_mut() {
            annotations.remove(MOVING_TO);
            annotations.remove(HELD_FOR);
        }
        new["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        new["spec"]["local"]["path"] = path.to_string_lossy().into();
        Self(new)
    }

    fn is_released(&self) -> bool {
        self.0["status"]["phase"] == "Released"
    }
}

/// The labels of the first few volumes, for a message.
pub(crate) fn names<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> String {
    let mut volumes = volumes.into_iter();
    let first = Vec::from_iter(volumes.by_ref().take(MAX_NAMES).map(Volume::label)).join(", ");
    match volumes.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn storage(resources: &Value) -> Option<u64> {
    u64::try_from(Quantity::parse(resources["storage"].as_str()?).ok()?.value()).ok()
}

#[cfg(test)]
impl Volume {
    /// The volume `pvc-1` of the claim `default/data`, in `directory` on the node `w1`.
    pub(crate) fn example(directory: &Path) -> Self {
        let annotations = json!({NODE: "w1", "pv.kubernetes.io/provisioned-by": PROVISIONER});
        let spec = json!({"claimRef": {"namespace": "default", "name": "data"}, "local": {"path": directory.join("pvc-1")}});
        Self(json!({"metadata": {"name": "pvc-1", "annotations": annotations}, "spec": spec}))
    }
}
