//! Matches PersistentVolumes to claims and to nodes (upstream's `FindMatchingVolume` and `CheckNodeAffinity`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::quantity::Quantity;
use crate::selector::Labels;

/// The annotation in which the scheduler names the node that a claim's volume must be provisioned for.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The provisioner of storage classes without dynamic provisioning.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

fn annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}

/// The node that the scheduler has chosen for the claim's first pod.
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    annotation(&claim.metadata, SELECTED_NODE)
}

fn class_name<'a>(meta: &'a ObjectMeta, spec: Option<&'a String>) -> Option<&'a str> {
    let old = annotation(meta, "volume.beta.kubernetes.io/storage-class");
    old.or(spec.map(String::as_str)).filter(|name| !name.is_empty())
}

/// The claim's storage class; `None` for one that wants no class.
pub fn class(claim: &PersistentVolumeClaim) -> Option<&str> {
    class_name(&claim.metadata, claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref()))
}

fn class_of(volume: &PersistentVolume) -> Option<&str> {
    class_name(&volume.metadata, volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref()))
}

/// Whether the volume's `claimRef` names this claim, through binding or pre-binding.
pub fn is_bound_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let (owner, meta) = (volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()), &claim.metadata);
    owner.is_some_and(|owner| {
        owner.namespace.as_deref().unwrap_or_default() == meta.namespace.as_deref().unwrap_or_default()
            && owner.name == meta.name
            && (owner.uid.as_deref().is_none_or(str::is_empty) || owner.uid == meta.uid)
    })
}

fn capacity(volume: &PersistentVolumeSpec) -> Option<Quantity> {
    Quantity::parse(&volume.capacity.as_ref()?.get("storage")?.0).ok()
}

fn requested(claim: &PersistentVolumeClaimSpec) -> Quantity {
    let requests = claim.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.and_then(|requests| Quantity::parse(&requests.get("storage")?.0).ok()).unwrap_or_default()
}

/// Why the volume does not satisfy the claim, in upstream's words; `None` if it does.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    find_mismatch(volume, claim, class_of(volume) == class(claim))
}

fn find_mismatch(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    class_fits: bool,
) -> Option<&'static str> {
    let (Some(has), Some(wants)) = (volume.spec.as_ref(), claim.spec.as_ref()) else {
        return Some("no spec");
    };
    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".to_owned());
    let modes: BTreeSet<_> = has.access_modes.iter().flatten().collect();
    if capacity(has).is_none_or(|capacity| capacity < requested(wants)) {
        Some("requested PV is too small")
    } else if !class_fits {
        Some("storageClassName does not match")
    } else if mode(&has.volume_mode) != mode(&wants.volume_mode) {
        Some("incompatible volumeMode")
    } else if !wants.access_modes.iter().flatten().all(|mode| modes.contains(mode)) {
        Some("incompatible accessMode")
    } else {
        None
    }
}

/// The volume that is pre-bound to the claim, or else all available matching volumes, the smallest first.
pub fn candidates<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
) -> Vec<&'a Arc<PersistentVolume>> {
    // Pre-binding overrides class and selector, but not size, volume mode and access modes.
    let usable = |volume: &&Arc<PersistentVolume>| {
        is_bound_to(volume, claim) && find_mismatch(volume, claim, true).is_none()
    };
    if let Some(bound) = volumes.iter().find(usable) {
        return vec![bound];
    }
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref()).map(Labels::from_object);
    let selects = |volume: &PersistentVolume| match &selector {
        None => true,
        Some(Ok(selector)) => selector.matches(volume.metadata.labels.as_ref().unwrap_or(&BTreeMap::new())),
        Some(Err(_)) => false,
    };
    let is_free = |volume: &PersistentVolume| {
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
            && volume.metadata.deletion_timestamp.is_none()
            && matches!(phase, None | Some("Available" | "Pending"))
    };
    let mut fitting: Vec<_> = volumes
        .iter()
        .filter(|volume| is_free(volume) && selects(volume) && mismatch(volume, claim).is_none())
        .collect();
    fitting.sort_by_key(|volume| volume.spec.as_ref().and_then(capacity));
    fitting
}

/// Whether the node satisfies the volume's node affinity.
pub fn is_accessible_from(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let Some(required) = affinity.and_then(|affinity| affinity.required.as_ref()) else { return true };
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let none = BTreeMap::new();
    let labels = node.metadata.labels.as_ref().unwrap_or(&none);
    required.node_selector_terms.iter().any(|term| crate::node::selects(term, name, labels))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_smallest_matching_volume_comes_first() {
        let volume = |name: &str, size: &str, claim: Option<&str>| {
            let owner = claim.map(|name| json!({"namespace": "a", "name": name}));
            let spec =
                json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "claimRef": owner});
            let volume = json!({"metadata": {"name": name}, "spec": spec});
            Arc::new(crate::decode::from_value::<PersistentVolume>(&volume).unwrap())
        };
        let claim = |name: &str| {
            let spec =
                json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
            crate::decode::from_value(&json!({"metadata": {"name": name, "namespace": "a"}, "spec": spec}))
                .unwrap()
        };
        let volumes = [
            volume("large", "9Gi", None),
            volume("tiny", "1Gi", None),
            volume("fits", "2Gi", None),
            volume("taken", "2Gi", Some("other")),
        ];
        let names = |claim| {
            let found = candidates(&claim, &volumes);
            found.into_iter().map(|volume| volume.metadata.name.clone().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(names(claim("mine")), ["fits", "large"]);
        assert_eq!(names(claim("other")), ["taken"]);
    }

    #[test]
    fn a_pre_bound_volume_must_have_the_size_and_mode_but_not_the_class() {
        let claim =
            json!({"metadata": {"name": "c"}, "spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        let claim = crate::decode::from_value(&claim).unwrap();
        for (size, mode, found) in [("2Gi", "Filesystem", 1), ("1Gi", "Filesystem", 0), ("2Gi", "Block", 0)] {
            let volume = json!({"spec": {
                "claimRef": {"name": "c"}, "storageClassName": "other",
                "capacity": {"storage": size}, "volumeMode": mode,
            }});
            assert_eq!(candidates(&claim, &[crate::decode::from_value(&volume).unwrap()]).len(), found);
        }
    }
}
