//! The owner references that implement `persistentVolumeClaimRetentionPolicy`. Upstream:
//! `updateClaimOwnerRefForSetAndPod`.

use std::collections::HashSet;
use std::sync::Arc;

use client::Object;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{identity, plan};
use crate::pods::Pod;

/// Whether the claim is owned by a deleted object of `owner`'s name, and so awaits garbage collection.
fn is_stale(claim: &PersistentVolumeClaim, owner: &OwnerReference) -> bool {
    let names = |it: &OwnerReference| {
        it.kind == owner.kind && it.api_version == owner.api_version && it.name == owner.name
    };
    references(claim).iter().any(|reference| names(reference) && reference.uid != owner.uid)
}

pub(super) fn references(claim: &PersistentVolumeClaim) -> &[OwnerReference] {
    claim.metadata.owner_references.as_deref().unwrap_or_default()
}

fn deletes(set: &StatefulSet) -> (bool, bool) {
    let policy = set.spec.as_ref().and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    let is_delete = |when: Option<&String>| when.is_some_and(|when| when == "Delete");
    policy.map_or((false, false), |policy| {
        (is_delete(policy.when_scaled.as_ref()), is_delete(policy.when_deleted.as_ref()))
    })
}

/// Whether the claim will be garbage collected with an earlier pod of this name, so that a new pod must wait.
pub(super) fn is_pending_deletion(
    set: &StatefulSet,
    pod: &OwnerReference,
    claim: &PersistentVolumeClaim,
) -> bool {
    let (when_scaled, _) = deletes(set);
    when_scaled && is_stale(claim, pod)
}

/// The owners that the claim should have; `None` if it has them. `in_range` tells whether the set
/// still wants the pod.
pub(super) fn owners(
    set: &StatefulSet,
    pod: &Pod,
    in_range: bool,
    claim: &PersistentVolumeClaim,
) -> Option<Vec<OwnerReference>> {
    if is_stale(claim, &set.controller_reference()) || is_stale(claim, &pod.controller_reference()) {
        return None;
    }
    let mut owners = references(claim).to_vec();
    owners.retain(|owner| owner.uid != set.uid() && owner.uid != pod.uid());
    let has_other_controller = owners.iter().any(|owner| owner.controller == Some(true));
    let (when_scaled, when_deleted) = deletes(set);
    if !has_other_controller {
        match (when_scaled && !in_range, when_deleted) {
            (true, _) => owners.push(pod.controller_reference()),
            (false, true) => owners.push(set.controller_reference()),
            (false, false) => {}
        }
    }
    (owners != references(claim)).then_some(owners)
}

/// Those of `claims` that the set or one of its `pods` owns against the policy, without these owners. A claim need not
/// have a pod: it may be scaled away, or its pod may be rejected.
pub(super) fn retained<'a>(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    claims: impl Iterator<Item = &'a Arc<PersistentVolumeClaim>>,
) -> Vec<PersistentVolumeClaim> {
    let (when_scaled, when_deleted) = deletes(set);
    let is_condemned =
        |pod: &Pod| identity::ordinal(set, pod).is_some_and(|ordinal| !plan::range(set).contains(&ordinal));
    let mut withdrawn: HashSet<_> =
        pods.iter().filter(|pod| !(when_scaled && is_condemned(pod))).map(|pod| pod.uid()).collect();
    withdrawn.extend((!when_deleted).then(|| set.uid()));

    // The pods also own the claims of their ephemeral volumes.
    let templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let prefixes: HashSet<_> =
        templates.map(|template| format!("{}-{}", template.name(), set.name())).collect();
    let retain = |claim: &Arc<PersistentVolumeClaim>| {
        let (prefix, ordinal) = claim.name().rsplit_once('-')?;
        let is_from_template = prefixes.contains(prefix) && ordinal.parse::<u32>().is_ok();
        let is_withdrawn = |owner: &OwnerReference| withdrawn.contains(owner.uid.as_str());
        if !is_from_template || !references(claim).iter().any(is_withdrawn) {
            return None;
        }

        let mut claim = PersistentVolumeClaim::clone(claim);
        claim.metadata.owner_references.as_mut()?.retain(|owner| !is_withdrawn(owner));
        Some(claim)
    };
    claims.filter_map(retain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_owners_that_the_policy_forbids_are_withdrawn() {
        use crate::tests::fixtures::parse;

        let pods =
            ["s-0", "s-1"].map(|name| Arc::new(parse(&json!({"metadata": {"name": name, "uid": name}}))));
        for (policy, name, owner, is_withdrawn) in [
            ("Retain", "data-s-7", "s", true),
            ("Retain", "data-s-1", "s-1", true),
            ("Retain", "data-s-0", "operator", false),
            ("Retain", "s-0-scratch", "s-0", false),
            ("Retain", "other-s-0", "s", false),
            ("Delete", "data-s-0", "s-0", true),
            ("Delete", "data-s-1", "s-1", false),
            ("Delete", "data-s-7", "s", false),
        ] {
            let set = parse(&json!({"metadata": {"name": "s", "uid": "s"}, "spec": {
                "replicas": 1,
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
                "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy, "whenDeleted": policy},
            }}));
            let claim =
                Arc::new(parse(&json!({"metadata": {"name": name, "ownerReferences": [{"uid": owner}]}})));
            let updated = retained(&set, &pods, [claim].iter());
            assert_eq!(
                updated.first().map(references),
                is_withdrawn.then_some(&[][..]),
                "{policy} {name} {owner}"
            );
        }
    }

    #[test]
    fn claim_owners_match_the_retention_policy() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "s-1", "uid": "pod"}})).unwrap();
        // From the table in the documentation of persistentVolumeClaimRetentionPolicy.
        for (when_scaled, when_deleted, in_range, expected) in [
            ("Retain", "Retain", false, None),
            ("Retain", "Delete", false, Some("set")),
            ("Delete", "Retain", true, None),
            ("Delete", "Retain", false, Some("pod")),
            ("Delete", "Delete", true, Some("set")),
            ("Delete", "Delete", false, Some("pod")),
        ] {
            let policy = json!({"whenScaled": when_scaled, "whenDeleted": when_deleted});
            let spec =
                json!({"selector": {}, "template": {}, "persistentVolumeClaimRetentionPolicy": policy});
            let set = serde_json::from_value(json!({"metadata": {"name": "s", "uid": "set"}, "spec": spec}))
                .unwrap();
            let mut claim = PersistentVolumeClaim::default();
            let owners = owners(&set, &pod, in_range, &claim);
            assert_eq!(
                owners.as_ref().and_then(|owners| owners.first()).map(|owner| owner.uid.as_str()),
                expected
            );
            claim.metadata.owner_references = owners;
            assert_eq!(super::owners(&set, &pod, in_range, &claim), None);
        }
    }
}
