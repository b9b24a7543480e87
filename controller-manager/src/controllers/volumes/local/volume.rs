//! Which claims a directory can serve, and the PersistentVolume that stands for one.

use std::collections::BTreeMap;
use std::path::Path;

pub(super) use api::local_volume::{FINALIZER, NODE, PROVISIONER};
use api::quantity::{Notation, Quantity};
use client::{Object, reference};
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::annotations;
use crate::controllers::volumes::{expand, plan, volume_of};

/// The prefix of a volume's name, followed by its claim's UID.
pub(super) const NAME_PREFIX: &str = "pvc-";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The StorageClass parameter that gives each volume a filesystem of its own.
const ENFORCE_SIZE: &str = "enforceSize";
/// The StorageClass parameter with the mount point of a filesystem that all nodes share.
const SHARED_PATH: &str = "sharedPath";
/// The `local.fsType` of a volume with an enforced size.
const SIZED_FS_TYPE: &str = "ext4";
/// The smallest enforced size in bytes. The journal takes a quarter of it.
const MIN_SIZE: i64 = 16 << 20;

pub(super) fn enforces_size(class: &StorageClass) -> bool {
    class.parameters.as_ref().and_then(|all| all.get(ENFORCE_SIZE)).is_some_and(|value| value == "true")
}

pub(super) fn shared_path(class: &StorageClass) -> Option<&str> {
    class.parameters.as_ref()?.get(SHARED_PATH).map(String::as_str)
}

pub(super) fn is_shared(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.host_path.is_some())
}

pub(super) fn is_sized(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.local.as_ref()?.fs_type.as_deref()) == Some(SIZED_FS_TYPE)
}

/// The size to enforce for a claim.
pub(super) fn size(claim: &PersistentVolumeClaim) -> Quantity {
    expand::requested(claim).unwrap_or_default().max(Quantity::from_value(MIN_SIZE))
}

pub(super) fn name(claim: &PersistentVolumeClaim) -> String {
    format!("{NAME_PREFIX}{}", claim.uid())
}

/// The node that has the directory, or that is to delete a shared one; `None` if the volume is another provisioner's.
pub(in crate::controllers::volumes) fn node(volume: &PersistentVolume) -> Option<&str> {
    let is_local = annotations::get(volume, plan::PROVISIONED_BY) == Some(PROVISIONER);
    annotations::get(volume, NODE).filter(|_| is_local)
}

/// Whether the binder has asked this provisioner for a volume, and the claim still needs one.
pub(super) fn is_requested(claim: &PersistentVolumeClaim) -> bool {
    annotations::get(claim, plan::PROVISIONER) == Some(PROVISIONER)
        && volume_of(claim).is_none()
        && !claim.is_terminating()
}

/// The class, or why the claim cannot have a local volume.
pub(super) fn check<'a>(
    claim: &PersistentVolumeClaim,
    class: Option<&'a StorageClass>,
) -> Result<&'a StorageClass, String> {
    let name = api::volume::class(claim).unwrap_or_default();
    let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else {
        return Err(format!("there is no StorageClass {name:?} with the provisioner {PROVISIONER}"));
    };
    let spec = claim.spec.clone().unwrap_or_default();
    let is_invalid = |(name, value): &(&String, &String)| match name.as_str() {
        ENFORCE_SIZE => value.parse::<bool>().is_err(),
        SHARED_PATH => !value.starts_with('/') || value.contains("..") || Path::new(value).parent().is_none(),
        _ => true,
    };
    let unsupported = if let Some((parameter, value)) = class.parameters.iter().flatten().find(is_invalid) {
        format!(
            "the StorageClass parameter {parameter:?}: {value:?}; it has only {ENFORCE_SIZE}, true or false, and \
             {SHARED_PATH}, the absolute path of a mount point"
        )
    } else if enforces_size(class) && shared_path(class).is_some() {
        format!("{ENFORCE_SIZE} together with {SHARED_PATH}")
    } else if spec.volume_mode.as_deref() == Some("Block") {
        "volumeMode Block: its volumes are directories".to_owned()
    } else if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        "data sources: only a volume populator can fill the claim".to_owned()
    } else if spec.selector.is_some() {
        "claims with a selector".to_owned()
    } else if spec.volume_attributes_class_name.is_some_and(|name| !name.is_empty()) {
        "volumeAttributesClassName".to_owned()
    } else if class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer")
        && api::volume::selected_node(claim).is_none_or(str::is_empty)
    {
        "Immediate binding: the StorageClass needs volumeBindingMode WaitForFirstConsumer".to_owned()
    } else {
        return Ok(class);
    };
    Err(format!("{PROVISIONER} does not support {unsupported}"))
}

/// The volume for the directory at `path` on `node`, reserved for the claim.
pub(super) fn new(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    path: &str,
) -> PersistentVolume {
    let annotations = [(plan::PROVISIONED_BY, PROVISIONER), (NODE, node.name())];
    let metadata = ObjectMeta {
        name: Some(name(claim)),
        annotations: Some(BTreeMap::from(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())))),
        finalizers: Some(vec![FINALIZER.to_owned()]),
        ..Default::default()
    };
    let mut capacity = expand::requests(claim).cloned();
    if enforces_size(class) && expand::requested(claim) < Some(size(claim)) {
        capacity = Some([("storage".to_owned(), Text(size(claim).text(Notation::Binary)))].into());
    }
    let fs_type = enforces_size(class).then(|| SIZED_FS_TYPE.to_owned());
    let mut spec = PersistentVolumeSpec {
        access_modes: claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()),
        capacity,
        claim_ref: Some(reference(claim)),
        local: Some(LocalVolumeSource { path: path.to_owned(), fs_type }),
        mount_options: class.mount_options.clone(),
        node_affinity: Some(affinity(node)),
        persistent_volume_reclaim_policy: Some(
            class.reclaim_policy.as_deref().unwrap_or("Delete").to_owned(),
        ),
        storage_class_name: class.metadata.name.clone(),
        volume_mode: Some("Filesystem".to_owned()),
        ..Default::default()
    };
    if let Some(mount_point) = shared_path(class) {
        // Not the node's `path`, since other nodes mount it too. No kubelet creates a missing `Directory`.
        let path = Path::new(mount_point).join(name(claim)).display().to_string();
        spec.host_path = Some(HostPathVolumeSource { path, type_: Some("Directory".to_owned()) });
        spec.local = None;
        spec.node_affinity = allowed_topologies(class);
    }
    PersistentVolume { metadata, spec: Some(spec), status: None }
}

fn allowed_topologies(class: &StorageClass) -> Option<VolumeNodeAffinity> {
    let terms = class.allowed_topologies.clone().filter(|terms| !terms.is_empty())?.into_iter().map(|term| {
        let labels = term.match_label_expressions.into_iter().flatten().map(|label| {
            NodeSelectorRequirement { key: label.key, operator: "In".to_owned(), values: Some(label.values) }
        });
        NodeSelectorTerm { match_expressions: Some(labels.collect()), match_fields: None }
    });
    Some(VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: terms.collect() }) })
}

/// Pins a volume to a node, by hostname label if it has one: upstream ignores `matchFields` in a volume's affinity.
fn affinity(node: &Node) -> VolumeNodeAffinity {
    let only = |key: &str, value: &str| {
        let values = Some(vec![value.to_owned()]);
        Some(vec![NodeSelectorRequirement { key: key.to_owned(), operator: "In".to_owned(), values }])
    };
    let term = match node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME)) {
        Some(hostname) => {
            NodeSelectorTerm { match_expressions: only(HOSTNAME, hostname), match_fields: None }
        }
        None => {
            NodeSelectorTerm { match_expressions: None, match_fields: only("metadata.name", node.name()) }
        }
    };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}
