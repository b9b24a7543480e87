//! Plans the binding of a claim, and computes a volume's phase. Upstream: `syncUnboundClaim` and `syncBoundClaim`.

use std::cmp::Reverse;
use std::sync::Arc;

use api::volume::{self, is_bound_to, mismatch, selected_node};
use client::{EventType, Object, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::annotations::get as annotation;
use crate::pods;

/// Says on a claim that its binding is complete.
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Names the provisioner that is to make a volume for the claim.
pub(super) const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const OLD_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// Names the provisioner that made a volume, and that deletes it.
pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The size of a volume's file system while a node still has to expand it.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const DEFAULT_MARKS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

pub(super) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    annotation(claim, BIND_COMPLETED).is_some()
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The volume with its `claimRef` set, if that changes it.
    pub(super) volume: Option<PersistentVolume>,
    /// The updated claim, if more than its status changes.
    pub(super) claim: Option<PersistentVolumeClaim>,
    pub(super) status: PersistentVolumeClaimStatus,
    pub(super) event: Option<(EventType, &'static str, String)>,
    /// Whether the claim stays pending.
    pub(super) waits: bool,
}

/// Plans one sync of a claim. `class` is its StorageClass, if that exists. `is_reachable` says whether the node that
/// the scheduler selected, if any, can use a volume.
pub(super) fn claim(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    class: Option<&StorageClass>,
    is_reachable: &dyn Fn(&PersistentVolume) -> bool,
) -> Plan {
    let named =
        claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).filter(|name| !name.is_empty());
    let volume = named.and_then(|name| volumes.iter().find(|volume| volume.name() == name));
    match (named, volume) {
        (None, _) if is_bound(claim) => lost(
            claim,
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        (None, _) => unbound(claim, volumes, class, is_reachable),
        (Some(_), None) if is_bound(claim) => {
            lost(claim, "ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!")
        }
        (Some(_), None) => pending(claim, None),
        (Some(_), Some(volume)) if is_bound_to(volume, claim) => bind(volume, claim),
        (Some(_), Some(volume)) if volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none()) => {
            let attributes =
                (!has_attributes(volume, claim)).then_some("volumeAttributesClassName does not match");
            let deletion = volume
                .is_terminating()
                .then(|| format!("the volume is marked for deletion {:?}", volume.name()));
            match deletion.as_deref().or(mismatch(volume, claim)).or(attributes) {
                Some(why) if !is_bound(claim) => {
                    let message = format!("Cannot bind to requested volume \"{}\": {why}", volume.name());
                    pending(claim, Some((EventType::Warning, "VolumeMismatch", message)))
                }
                _ => bind(volume, claim),
            }
        }
        (Some(_), Some(_)) if is_bound(claim) => lost(
            claim,
            "ClaimMisbound",
            "Two claims are bound to the same volume, this one is bound incorrectly",
        ),
        (Some(_), Some(volume)) => {
            let message = format!("volume \"{}\" already bound to a different claim.", volume.name());
            pending(claim, Some((EventType::Warning, "FailedBinding", message)))
        }
    }
}

fn has_attributes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let has = volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let wants = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    has.unwrap_or_default() == wants.unwrap_or_default()
}

/// The volume's StorageClass; empty if it has none.
pub(super) fn class_of_volume(volume: &PersistentVolume) -> &str {
    let named = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(volume, OLD_CLASS).or_else(named).unwrap_or_default()
}

pub(super) fn is_default(class: &StorageClass) -> bool {
    DEFAULT_MARKS.iter().any(|mark| annotation(class, mark) == Some("true"))
}

/// Whether the claim leaves the choice of its class to the cluster.
pub(super) fn wants_default_class(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_none())
        && annotation(claim, OLD_CLASS).is_none()
        && super::volume_of(claim).is_none()
}

/// The claim with the newest default class, if it was created while there was none (KEP-3333).
pub(super) fn with_default_class(
    claim: &PersistentVolumeClaim,
    classes: &[Arc<StorageClass>],
) -> Option<PersistentVolumeClaim> {
    if !wants_default_class(claim) {
        return None;
    }

    let defaults = classes.iter().map(|class| &**class).filter(|class| is_default(class));
    let (_, name) = defaults.map(|class| (Reverse(pods::created(class)), class.name())).min()?;
    let mut claim = claim.clone();
    claim.spec.as_mut()?.storage_class_name = Some(name.to_owned());
    Some(claim)
}

fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Plan {
    let before = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    let event = (before != Some("Lost")).then(|| (EventType::Warning, reason, message.to_owned()));
    let status = PersistentVolumeClaimStatus { phase: Some("Lost".to_owned()), ..Default::default() };
    Plan { status, event, ..Plan::default() }
}

fn pending(claim: &PersistentVolumeClaim, event: Option<(EventType, &'static str, String)>) -> Plan {
    let mut status = claim.status.clone().unwrap_or_default();
    status.phase = Some("Pending".to_owned());
    Plan { status, event, waits: true, ..Plan::default() }
}

/// Whether the claim takes no free volume until the scheduler has selected a node.
pub(super) fn waits_for_consumer(claim: &PersistentVolumeClaim, class: Option<&StorageClass>) -> bool {
    class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"))
        && selected_node(claim).is_none()
}

/// The volume to bind to a claim that names none.
pub(super) fn best_volume<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    class: Option<&StorageClass>,
    is_reachable: &dyn Fn(&PersistentVolume) -> bool,
) -> Option<&'a Arc<PersistentVolume>> {
    let waits = waits_for_consumer(claim, class);
    let may_have = |volume: &&Arc<PersistentVolume>| {
        is_bound_to(volume, claim) || !waits && is_reachable(volume) && has_attributes(volume, claim)
    };

    // A volume with more access modes is left for the claims that need them, even if it is smaller.
    let modes = |volume: &&Arc<PersistentVolume>| volume.spec.as_ref()?.access_modes.as_ref().map(Vec::len);
    volume::candidates(claim, volumes).into_iter().filter(may_have).min_by_key(modes)
}

fn unbound(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    class: Option<&StorageClass>,
    is_reachable: &dyn Fn(&PersistentVolume) -> bool,
) -> Plan {
    if let Some(volume) = best_volume(claim, volumes, class, is_reachable) {
        return bind(volume, claim);
    }

    let Some(name) = volume::class(claim) else {
        let message = "no persistent volumes available for this claim and no storage class is set";
        return pending(claim, Some((EventType::Normal, "FailedBinding", message.to_owned())));
    };
    let Some(class) = class else {
        let message = format!("storageclass.storage.k8s.io \"{name}\" not found");
        return pending(claim, Some((EventType::Warning, "ProvisioningFailed", message)));
    };
    if waits_for_consumer(claim, Some(class)) {
        let message = "waiting for first consumer to be created before binding";
        return pending(claim, Some((EventType::Normal, "WaitForFirstConsumer", message.to_owned())));
    }
    let provisioner = class.provisioner.as_str();
    if provisioner == volume::NO_PROVISIONER {
        let message = "no volume plugin matched name: kubernetes.io/no-provisioner";
        return pending(claim, Some((EventType::Warning, "ProvisioningFailed", message.to_owned())));
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    let mut plan = pending(claim, Some((EventType::Normal, "ExternalProvisioning", message)));
    if annotation(claim, PROVISIONER) != Some(provisioner) {
        let mut asked = claim.clone();
        let annotations = asked.metadata.annotations.get_or_insert_default();
        for name in [PROVISIONER, OLD_PROVISIONER] {
            annotations.insert(name.to_owned(), provisioner.to_owned());
        }
        plan.claim = Some(asked);
    }
    plan
}

/// Binds the volume and the claim to each other, changing only what is missing.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    let mut claimed = volume.clone();
    let spec = claimed.spec.get_or_insert_default();
    let is_unreserved = spec.claim_ref.is_none();
    if spec.claim_ref.as_ref().is_none_or(|owner| owner.uid.as_deref() != Some(claim.uid())) {
        spec.claim_ref = Some(reference(claim));
    }
    if is_unreserved {
        claimed
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    }
    let mut bound = claim.clone();
    let spec = bound.spec.get_or_insert_default();
    let annotations = bound.metadata.annotations.get_or_insert_default();
    if spec.volume_name.as_deref() != Some(volume.name()) {
        spec.volume_name = Some(volume.name().to_owned());
        annotations.insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    }
    annotations.insert(BIND_COMPLETED.to_owned(), "yes".to_owned());
    let has = volume.spec.clone().unwrap_or_default();
    let before = claim.status.clone().unwrap_or_default();
    // After an expansion the claim knows its size better than the volume did when it was bound.
    let was_bound = before.phase.as_deref() == Some("Bound");
    let unexpanded =
        annotation(volume, PRE_RESIZE_CAPACITY).filter(|size| api::quantity::canonical(size).is_ok());
    let unexpanded = unexpanded.map(|size| [("storage".to_owned(), Quantity(size.to_owned()))].into());
    let capacity = before.capacity.clone().filter(|_| was_bound).or(unexpanded).or(has.capacity);
    // Once the claim is bound, the resizer maintains this field.
    let current_volume_attributes_class_name = if was_bound {
        before.current_volume_attributes_class_name.clone()
    } else {
        has.volume_attributes_class_name
    };
    let status = PersistentVolumeClaimStatus {
        phase: Some("Bound".to_owned()),
        access_modes: has.access_modes,
        capacity,
        current_volume_attributes_class_name,
        ..before
    };
    Plan {
        volume: (claimed != *volume).then_some(claimed),
        claim: (bound.spec != claim.spec
            || Some(annotations_of(&bound)) != claim.metadata.annotations.as_ref())
        .then_some(bound),
        status,
        ..Plan::default()
    }
}

fn annotations_of(claim: &PersistentVolumeClaim) -> &std::collections::BTreeMap<String, String> {
    claim.metadata.annotations.as_ref().expect("binding has just written some")
}

/// The volume without its reservation, if its claim is bound to another volume. A reservation that a user made keeps
/// the claim's name. A claim's `volumeName` is immutable once set, so a cached claim is evidence enough.
pub(super) fn unreserved(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<PersistentVolume> {
    let is_elsewhere = super::volume_of(claim)? != volume.key() && phase(volume, Some(claim)) == "Bound";
    let mut free = is_elsewhere.then(|| volume.clone())?;
    let spec = free.spec.as_mut()?;
    match free.metadata.annotations.as_mut().and_then(|annotations| annotations.remove(BOUND_BY_CONTROLLER)) {
        Some(_) => spec.claim_ref = None,
        None => spec.claim_ref.as_mut()?.uid = None,
    }
    Some(free)
}

pub(super) fn reclaim_policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or("Retain")
}

/// Whether the volume was provisioned for a claim that has found another one meanwhile, and is to be deleted.
fn is_surplus(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    annotation(volume, PROVISIONED_BY).is_some()
        && reclaim_policy(volume) == "Delete"
        && super::volume_of(claim).is_some_and(|other| other != volume.key())
}

/// The phase that the volume should have. `claim` is the one that its `claimRef` names.
pub(super) fn phase(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> &'static str {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    match owner.and_then(|owner| owner.uid.as_deref()).filter(|uid| !uid.is_empty()) {
        None => "Available",
        Some(uid) if claim.is_none_or(|claim| claim.uid() != uid || is_surplus(volume, claim)) => "Released",
        Some(_) => "Bound",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::parse;
    use api::volume::SELECTED_NODE;
    use serde_json::json;

    #[test]
    fn a_claim_gets_the_fewest_access_modes_and_no_volume_that_is_being_deleted() {
        let volume = |metadata, size: &str, modes: &[&str]| {
            Arc::new(parse(
                &json!({"metadata": metadata, "spec": {"capacity": {"storage": size}, "accessModes": modes}}),
            ))
        };
        let volumes = [
            volume(json!({"name": "shared"}), "1Gi", &["ReadWriteOnce", "ReadWriteMany"]),
            volume(json!({"name": "large"}), "3Gi", &["ReadWriteOnce"]),
            volume(json!({"name": "small"}), "2Gi", &["ReadWriteOnce"]),
            volume(
                json!({"name": "deleted", "deletionTimestamp": "2020-01-01T00:00:00Z"}),
                "1Gi",
                &["ReadWriteOnce"],
            ),
        ];

        for (named, expected) in [("", Some("small")), ("shared", Some("shared")), ("deleted", None)] {
            let wanted = parse(&json!({"spec": {"accessModes": ["ReadWriteOnce"], "volumeName": named}}));
            let plan = claim(&wanted, &volumes, None, &|_| true);
            assert_eq!(plan.volume.as_ref().map(|volume| volume.name()), expected);
        }
    }

    #[test]
    fn a_class_with_a_provisioner_is_asked_for_a_volume() {
        let class = |mode: &str| {
            serde_json::from_value::<StorageClass>(
                json!({"provisioner": "csi.example.com", "volumeBindingMode": mode}),
            )
            .unwrap()
        };
        let mut wanted: PersistentVolumeClaim =
            serde_json::from_value(json!({"spec": {"storageClassName": "fast"}})).unwrap();
        let waiting = claim(&wanted, &[], Some(&class("WaitForFirstConsumer")), &|_| true);
        assert!(waiting.claim.is_none() && waiting.event.unwrap().1 == "WaitForFirstConsumer");
        wanted.metadata.annotations = Some([(SELECTED_NODE.to_owned(), "n1".to_owned())].into());
        let class = class("WaitForFirstConsumer");
        let asked = claim(&wanted, &[], Some(&class), &|_| true).claim.unwrap();
        assert_eq!(annotation(&asked, PROVISIONER), Some("csi.example.com"));

        let volume = |name: &str| {
            let spec = json!({"capacity": {"storage": "1Gi"}, "storageClassName": "fast"});
            let volume = json!({"metadata": {"name": name}, "spec": spec});
            Arc::new(serde_json::from_value::<PersistentVolume>(volume).unwrap())
        };
        let volumes = ["far", "near"].map(volume);
        let bound = claim(&wanted, &volumes, Some(&class), &|volume| volume.name() == "near");
        assert_eq!(bound.volume.unwrap().name(), "near");
    }

    #[test]
    fn binding_ties_both_sides_and_frees_a_second_reservation() {
        let wanted =
            serde_json::from_value(json!({"metadata": {"name": "c", "uid": "c"}, "spec": {}})).unwrap();
        let [first, second] = ["a", "b"].map(|name| {
            let volume = json!({"metadata": {"name": name}, "spec": {"capacity": {"storage": "1Gi"}}});
            claim(&wanted, &[serde_json::from_value(volume).unwrap()], None, &|_| true)
        });
        assert_eq!(json!(first.status), json!({"phase": "Bound", "capacity": {"storage": "1Gi"}}));
        let (bound, volume) = (first.claim.unwrap(), first.volume.unwrap());
        assert!(is_bound(&bound) && unreserved(&volume, &bound).is_none());
        assert_eq!((phase(&volume, Some(&bound)), phase(&volume, None)), ("Bound", "Released"));
        assert_eq!(phase(&unreserved(&second.volume.unwrap(), &bound).unwrap(), None), "Available");
    }

    #[test]
    fn a_provisioned_volume_whose_claim_found_another_is_released_or_freed() {
        let bound = parse(&json!({"metadata": {"name": "c", "uid": "c"}, "spec": {"volumeName": "other"}}));
        let volume = |policy: &str| -> PersistentVolume {
            parse(&json!({
                "metadata": {"name": "v", "annotations": {PROVISIONED_BY: "csi.example.com"}},
                "spec": {"claimRef": {"name": "c", "uid": "c"}, "persistentVolumeReclaimPolicy": policy},
            }))
        };
        assert_eq!(phase(&volume("Delete"), Some(&bound)), "Released");
        assert_eq!(unreserved(&volume("Delete"), &bound), None);
        assert_eq!(json!(unreserved(&volume("Retain"), &bound))["spec"]["claimRef"], json!({"name": "c"}));
    }

    #[test]
    fn only_a_claim_without_a_class_gets_the_newest_default() {
        let class = |name: &str, year: u32, mark: &str| -> Arc<StorageClass> {
            let created = format!("{year}-01-01T00:00:00Z");
            parse(
                &json!({"metadata": {"name": name, "creationTimestamp": created, "annotations": {DEFAULT_MARKS[0]: mark}}}),
            )
        };
        let classes = [class("a", 2024, "true"), class("b", 2025, "true"), class("c", 2026, "false")];
        for (wanted, expected) in [
            (json!({"spec": {}}), Some("b")),
            (json!({"spec": {"storageClassName": ""}}), None),
            (json!({"spec": {"volumeName": "v"}}), None),
            (json!({"metadata": {"annotations": {OLD_CLASS: ""}}, "spec": {}}), None),
        ] {
            let found = with_default_class(&parse(&wanted), &classes);
            assert_eq!(found.as_ref().and_then(volume::class), expected, "{wanted}");
        }
    }

    #[test]
    fn binding_respects_the_attributes_class_and_an_unfinished_expansion() {
        let volumes = [parse(&json!({
            "metadata": {"name": "v", "annotations": {PRE_RESIZE_CAPACITY: "1Gi"}},
            "spec": {"capacity": {"storage": "2Gi"}, "volumeAttributesClassName": "gold"},
        }))];
        let plan = |spec| claim(&parse(&json!({"spec": spec})), &volumes, None, &|_| true);
        assert_eq!(plan(json!({})).event.unwrap().1, "FailedBinding");
        assert_eq!(plan(json!({"volumeName": "v"})).event.unwrap().1, "VolumeMismatch");
        assert_eq!(
            json!(plan(json!({"volumeAttributesClassName": "gold"})).status),
            json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "currentVolumeAttributesClassName": "gold"})
        );
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn a_claim_is_bound_as_recorded() {
            let recording = Recording::read("pvc-pending-and-bound");
            let versions = recording.versions::<PersistentVolumeClaim>();
            let of = |name: &str| {
                versions
                    .iter()
                    .filter(|(_, claim)| claim.name() == name)
                    .map(|(_, claim)| claim.clone())
                    .collect::<Vec<_>>()
            };
            let volume = json!({
                "metadata": {"name": "beh-pv"},
                "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "manual", "volumeMode": "Filesystem"},
            });
            let volumes = [Arc::new(serde_json::from_value::<PersistentVolume>(volume).unwrap())];
            let (ok, wait) = (of("ok"), of("wait"));
            let plan = claim(&ok[0], &volumes, None, &|_| true);
            let made = plan.claim.unwrap();
            assert_eq!((&made.spec, &made.metadata.annotations), (&ok[1].spec, &ok[1].metadata.annotations));
            assert_eq!(Some(&plan.status), ok[2].status.as_ref());
            let claimed = Arc::new(plan.volume.unwrap());
            assert_eq!(phase(&claimed, Some(&ok[0])), "Bound");
            assert_eq!(phase(&claimed, None), "Released");
            let again = claim(&ok[2], &[claimed], None, &|_| true);
            assert!(
                again.volume.is_none()
                    && again.claim.is_none()
                    && Some(&again.status) == ok[2].status.as_ref()
            );
            let event = claim(&wait[0], &volumes, None, &|_| true).event.unwrap();
            assert!(
                recording
                    .component_events("persistentvolume-controller")
                    .contains(&format!("{}: {}", event.1, event.2))
            );
        }
    }
}
