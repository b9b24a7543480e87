//! A PersistentVolume, as the controller manager's local provisioner writes it.

use std::path::Path;

use anyhow::{Context, Result};
use api::local_volume::{FINALIZER, HELD_FOR, Hold, MOVING_TO, NODE, PROVISIONER};
use api::quantity::Quantity;
use client::{Client, Key, ListOptions, Object, PatchKind, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

pub use super::fields::Volume;
use super::fields::{Phase, ReclaimPolicy};
use super::history::History;

/// The label of a volume that has yet to be compared with the disks. The control planes' agents watch for it.
pub(crate) const UNVERIFIED: &str = "local.windlass.dev/unverified";
/// The annotation of a volume whose reclaim policy a restore has changed from `Delete` to `Retain`.
pub const REPRIEVED: &str = "local.windlass.dev/retained-by-restore";
/// The annotation that names the node whose copy the user has chosen over all others.
const CHOSEN: &str = "local.windlass.dev/chosen";
/// The annotation that names the lost host of a volume that is being recovered from a backup, or was. It stays until
/// that host's copy is set aside.
pub(crate) const RECOVERED_FROM: &str = "local.windlass.dev/recovered-from";
/// The annotation with the time of the backup from which a volume was recovered.
const RECOVERED_TO: &str = "local.windlass.dev/recovered-to";
/// The annotation of a volume that `wladm volume import` has created, and not filled yet.
pub const IMPORTING: &str = "local.windlass.dev/importing";
/// The annotation with the [`History`], as JSON.
const HISTORY: &str = "local.windlass.dev/history";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The reason of a released volume whose claim was gone before it could be bound.
const NEVER_BOUND: &str = "NeverBound";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// How many volumes a message names.
const MAX_NAMES: usize = 10;

impl Volume {
    pub(crate) fn from_json(json: Value) -> Result<Self> {
        let name = json["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        serde_json::from_value(json).with_context(|| format!("cannot decode the PersistentVolume {name}"))
    }

    /// The cluster's volumes in the order of their labels, without those that are being reclaimed.
    pub async fn list(client: &Client) -> Result<Vec<Self>> {
        let mut volumes = Self::list_all(client).await?;
        volumes.retain(|volume| !volume.is_being_reclaimed());
        Ok(volumes)
    }

    /// All volumes of the cluster, in the order of their labels.
    pub(crate) async fn list_all(client: &Client) -> Result<Vec<Self>> {
        let page = client.list(&Target::of::<PersistentVolume>(), &ListOptions::default()).await?;
        let mut volumes: Vec<Self> =
            page.items.iter().map(|json| Self::from_json(client::decode(json)?)).collect::<Result<_>>()?;
        volumes.sort_by_cached_key(Self::label);
        Ok(volumes)
    }

    /// A new volume of the built-in provisioner, which is yet to be [`relocated`](Self::relocated) to its node.
    pub fn provisioned(name: &str, spec: Value) -> Result<Self> {
        let metadata =
            json!({"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}, "finalizers": [FINALIZER]});
        Self::from_json(json!({"metadata": metadata, "spec": spec}))
    }

    /// Applies a merge patch, and returns the result. Fails if the object has been replaced.
    pub async fn patch(&self, client: &Client, mut patch: Value) -> Result<Self> {
        patch["metadata"]["uid"] = self.uid().into();
        let key = Key::new("", self.name());
        Self::from_json(json!(client.api::<PersistentVolume>().patch(&key, PatchKind::Merge, &patch).await?))
    }

    /// Creates the object, and returns the result.
    pub async fn create(&self, client: &Client) -> Result<Self> {
        Self::from_json(json!(client.api::<PersistentVolume>().create(&self.to_object()?).await?))
    }

    pub(super) fn to_object(&self) -> Result<PersistentVolume> {
        Ok(api::decode::from_value(&json!(self))?)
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

    /// Adds `history` to a merge patch.
    pub fn recording(mut patch: Value, history: &History) -> Value {
        if !history.is_empty() {
            patch["metadata"]["annotations"][HISTORY] = json!(history).to_string().into();
        }
        patch
    }

    /// Whether the volume was recovered from the backup of that time, to the precision of an archive's name.
    pub(crate) fn is_recovered_to(&self, backup: Timestamp) -> bool {
        self.annotation(RECOVERED_TO).is_some_and(|time| time == format!("{backup:.3}"))
    }

    /// The node to which an unfinished recovery may have sent the data.
    pub(crate) fn recovery_target(&self) -> Option<&str> {
        if self.annotation(RECOVERED_FROM)? == self.node()? { self.annotation(CHOSEN) } else { None }
    }

    /// The lost host whose copy a backup has replaced, and which may return with it.
    pub(crate) fn recovered_from(&self) -> Option<&str> {
        self.annotation(RECOVERED_FROM).filter(|lost| self.node() != Some(lost))
    }

    /// A history that cannot be read proves nothing.
    pub(crate) fn history(&self) -> History {
        self.annotation(HISTORY).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    pub fn with_history(mut self, history: &History) -> Self {
        if !history.is_empty() {
            self.metadata.annotations.insert(HISTORY, &json!(history).to_string());
        }
        self
    }

    /// The node on which the pods of a held volume will start.
    pub fn moving_to(&self) -> Option<&str> {
        self.annotation(MOVING_TO)
    }

    /// Whether new pods wait because a restore has made the volume's place uncertain.
    pub(crate) fn awaits_verification(&self) -> bool {
        self.moving_to().is_some() && self.annotation(HELD_FOR) == Some(Hold::Restore.reason())
    }

    pub(crate) fn is_unverified(&self) -> bool {
        self.metadata.labels.contains(UNVERIFIED)
    }

    pub(crate) fn is_chosen(&self) -> bool {
        self.node().is_some_and(|node| self.annotation(CHOSEN) == Some(node))
    }

    pub fn is_importing(&self) -> bool {
        self.metadata.annotations.contains(IMPORTING)
    }

    pub(crate) fn is_reprieved(&self) -> bool {
        self.metadata.annotations.contains(REPRIEVED)
    }

    /// The last part of the path, also of a volume that an administrator wrote for a retained directory.
    pub(crate) fn directory_name(&self) -> Option<&str> {
        let mut sources = self.spec.local.iter().chain(&self.spec.host_path);
        Path::new(sources.find_map(|source| source.path.as_deref())?).file_name()?.to_str()
    }

    /// The volume as one whose data is an image, or is not.
    pub(crate) fn with_image(mut self, has_image: bool) -> Self {
        self.spec.local.get_or_insert_default().fs_type = has_image.then(|| "ext4".to_owned());
        self
    }

    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// The node that has the data; `None` for a shared volume, or another provisioner's.
    pub fn node(&self) -> Option<&str> {
        if self.is_built_in() && self.spec.local.is_some() { self.annotation(NODE) } else { None }
    }

    pub fn is_built_in(&self) -> bool {
        self.annotation(PROVISIONED_BY) == Some(PROVISIONER)
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(self.spec.local.as_ref().and_then(|local| local.path.as_deref()).unwrap_or_default())
    }

    /// Whether the kubelet keeps the data in a filesystem image.
    pub fn is_sized(&self) -> bool {
        self.spec
            .local
            .as_ref()
            .and_then(|local| local.fs_type.as_deref())
            .is_some_and(|name| !name.is_empty())
    }

    /// The bytes of a sized volume. A larger request of its `claim` counts, as a lost volume cannot be expanded
    /// until it is restored.
    pub(crate) fn enforced_size(&self, claim: Option<&PersistentVolumeClaim>) -> Option<u64> {
        let requested = claim.and_then(requested_size).and_then(bytes);
        if self.is_sized() { self.capacity().max(requested) } else { None }
    }

    /// In bytes. Only a sized volume is held to it.
    pub(super) fn capacity(&self) -> Option<u64> {
        bytes(self.size()?)
    }

    /// The capacity as a quantity, such as `1Gi`.
    pub fn size(&self) -> Option<&str> {
        self.spec.capacity.get("storage")
    }

    /// The bound claim. That of a released volume is gone, and another may have its name.
    pub fn claim(&self) -> Option<Key> {
        if self.is_released() {
            return None;
        }

        let claim = self.spec.claim_ref.as_ref()?;
        Some(Key::new(claim.namespace.as_deref()?, claim.name.as_deref()?))
    }

    /// The UID of the claim, also after its deletion; `None` if the volume is at most reserved for one.
    pub(crate) fn claim_uid(&self) -> Option<&str> {
        self.spec.claim_ref.as_ref()?.uid.as_deref()
    }

    /// `NAMESPACE/CLAIM`, or the name of a volume without a claim.
    pub fn label(&self) -> String {
        self.claim()
            .map_or_else(|| self.name().to_owned(), |claim| format!("{}/{}", claim.namespace, claim.name))
    }

    /// Whether the provisioner is about to delete the data.
    pub fn is_being_reclaimed(&self) -> bool {
        self.is_released() && self.is_deleted_with_claim()
    }

    pub(crate) fn is_deleted_with_claim(&self) -> bool {
        self.spec.reclaim_policy == Some(ReclaimPolicy::Delete)
    }

    /// Whether the volume is bound, or was until its claim was deleted.
    pub(super) fn was_bound(&self) -> bool {
        self.phase() == Some(&Phase::Bound) || self.is_released() && !self.has_missed_claim()
    }

    /// Whether the claim was gone before the volume could be bound to it.
    pub(crate) fn has_missed_claim(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some(NEVER_BOUND))
    }

    /// A new object for the same claim, with the data at `path` on `node`.
    pub fn relocated(&self, node: &Node, path: &Path) -> Self {
        let mut new = self.renewed();
        let annotations = &mut new.metadata.annotations;
        if self.is_chosen() {
            annotations.insert(CHOSEN, node.name());
        }
        annotations.insert(NODE, node.name());
        annotations.remove(MOVING_TO);
        annotations.remove(HELD_FOR);

        let (selector, key, value) =
            match node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME)) {
                Some(hostname) => ("matchExpressions", HOSTNAME, hostname.as_str()),
                None => ("matchFields", "metadata.name", node.name()),
            };
        let term = json!({selector: [{"key": key, "operator": "In", "values": [value]}]});
        new.spec.node_affinity = Some(json!({"required": {"nodeSelectorTerms": [term]}}));
        new.spec.local.get_or_insert_default().path = Some(path.to_string_lossy().into_owned());
        new
    }

    pub(crate) fn phase(&self) -> Option<&Phase> {
        self.status.as_ref()?.phase.as_ref()
    }

    fn is_released(&self) -> bool {
        self.phase() == Some(&Phase::Released)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.get(key)
    }
}

/// The name of the PersistentVolume that a claim is bound to, or asks for.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

/// The storage that a claim requests, as a quantity.
pub fn requested_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    Some(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0)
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

fn bytes(quantity: &str) -> Option<u64> {
    u64::try_from(Quantity::parse(quantity).ok()?.value()).ok()
}

#[cfg(test)]
impl Volume {
    /// The volume `pvc-1` of the claim `default/data`, in `directory` on the node `w1`.
    pub(crate) fn example(directory: &Path) -> Self {
        let annotations = json!({NODE: "w1", "pv.kubernetes.io/provisioned-by": PROVISIONER});
        let spec = json!({"claimRef": {"namespace": "default", "name": "data"}, "local": {"path": directory.join("pvc-1")}});
        Self::from_json(json!({"metadata": {"name": "pvc-1", "annotations": annotations}, "spec": spec}))
            .unwrap()
    }

    /// Sets a field by its names in the API.
    pub(crate) fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        let mut json = json!(self);
        *path.iter().fold(&mut json, |parent, name| &mut parent[*name]) = value.into();
        *self = Self::from_json(json).unwrap();
    }
}
