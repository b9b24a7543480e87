//! Which ResourceClaims a pod needs, and what becomes of a claim whose pods are done.

use client::{Key, Object};
use k8s_openapi::api::core::v1::PodResourceClaim;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::pods::Pod;
use crate::{annotations, pods, unknown_fields};

/// The finalizer that the scheduler adds with an allocation.
pub(super) const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Names the entry of `spec.resourceClaims` that a claim was generated for.
const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// The API's limit for `status.reservedFor`.
const MAX_CONSUMERS: usize = 256;
/// Leaves room for the server's suffix in a name of 63 characters.
const MAX_PREFIX_LENGTH: usize = 57;

/// Whether the pod will never use a device again.
pub(super) fn is_done(pod: &Pod) -> bool {
    pods::is_finished(pod) || pod.is_terminating() && pods::node_name(pod).is_empty()
}

/// The pod that the claim was generated for.
pub(super) fn owner(claim: &ResourceClaim) -> Option<&OwnerReference> {
    claim.controller().filter(|owner| owner.api_version == Pod::API_VERSION && owner.kind == Pod::KIND)
}

pub(super) fn is_owned_by(claim: &ResourceClaim, pod: &Pod) -> bool {
    owner(claim).is_some_and(|owner| owner.uid == pod.uid())
}

/// The entry of the pod that the claim was generated for.
pub(super) fn generated_for<'a>(claim: &'a ResourceClaim, pod: &Pod) -> Option<&'a str> {
    annotations::get(claim, POD_CLAIM_NAME).filter(|_| is_owned_by(claim, pod))
}

pub(super) fn generate(
    pod: &Pod,
    entry: &PodResourceClaim,
    template: &ResourceClaimTemplate,
) -> ResourceClaim {
    let mut prefix = format!("{}-{}-", pod.name(), entry.name);
    if prefix.len() > MAX_PREFIX_LENGTH {
        let cut = |name: &str| {
            name[..name.len() * MAX_PREFIX_LENGTH / prefix.len()].trim_end_matches('.').to_owned()
        };
        prefix = format!("{}-{}", cut(pod.name()), cut(&entry.name));
    }
    let meta = template.spec.metadata.clone().unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME.to_owned(), entry.name.clone());
    let metadata = ObjectMeta {
        generate_name: Some(prefix),
        namespace: Some(pod.namespace().to_owned()),
        labels: meta.labels,
        annotations: Some(annotations),
        // A foreground deletion of the pod must not wait for a claim that waits for the pod.
        owner_references: Some(vec![OwnerReference {
            block_owner_deletion: None,
            ..pod.controller_reference()
        }]),
        ..Default::default()
    };
    let mut claim = ResourceClaim { metadata, spec: template.spec.spec.clone(), status: None };
    unknown_fields::inherit(&mut claim, "/spec", template, "/spec/spec");
    claim
}

pub(super) fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

fn is_pod(consumer: &ResourceClaimConsumerReference) -> bool {
    consumer.api_group.as_deref().is_none_or(str::is_empty) && consumer.resource == "pods"
}

/// The pods that the claim is reserved for.
pub(in crate::controllers) fn reserving_pods(claim: &ResourceClaim) -> impl Iterator<Item = (Key, &str)> {
    let pods = consumers(claim).iter().filter(|consumer| is_pod(consumer));
    pods.map(|pod| (Key::new(claim.namespace(), &*pod.name), pod.uid.as_str()))
}

pub(super) fn is_allocated(claim: &ResourceClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.allocation.is_some())
}

/// The claim, reserved for a pod that was given its node without the scheduler; `None` if that is not due.
pub(super) fn reserve(claim: &ResourceClaim, pod: &Pod) -> Option<ResourceClaim> {
    let is_due = is_allocated(claim)
        && !claim.is_terminating()
        && !pods::node_name(pod).is_empty()
        && consumers(claim).len() < MAX_CONSUMERS
        && consumers(claim).iter().all(|consumer| consumer.uid != pod.uid());
    let mut claim = is_due.then(|| claim.clone())?;
    claim.status.as_mut()?.reserved_for.get_or_insert_default().push(ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".to_owned(),
        name: pod.name().to_owned(),
        uid: pod.uid().to_owned(),
    });
    Some(claim)
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Release {
    /// The claim with its new status.
    pub(super) status: Option<ResourceClaim>,
    pub(super) removes_finalizer: bool,
    pub(super) deletes: bool,
}

/// Plans the release of a claim. `done` has the UIDs of its pods that are deleted or done.
pub(super) fn release(claim: &ResourceClaim, done: &[&str]) -> Release {
    let mut remaining = consumers(claim).to_vec();
    remaining.retain(|consumer| !is_pod(consumer) || !done.contains(&consumer.uid.as_str()));
    let (is_unused, has_shrunk) = (remaining.is_empty(), remaining.len() < consumers(claim).len());
    // Without the finalizer the allocation is not the scheduler's. With it and no pod yet, it is under way.
    let is_protected = claim.metadata.finalizers.iter().flatten().any(|one| one == FINALIZER);
    let deallocates = is_protected && is_unused && (has_shrunk || claim.is_terminating());
    let status = (has_shrunk || deallocates && is_allocated(claim)).then(|| {
        let mut claim = claim.clone();
        let status = claim.status.get_or_insert_default();
        status.reserved_for = (!is_unused).then_some(remaining);
        if deallocates {
            (status.allocation, status.devices) = (None, None);
        }
        claim
    });
    let is_orphan = owner(claim).is_some_and(|owner| done.contains(&owner.uid.as_str()));
    Release {
        status,
        removes_finalizer: deallocates,
        deletes: is_unused && is_orphan && !claim.is_terminating(),
    }
}
