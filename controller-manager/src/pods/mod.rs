//! What controllers read from a pod, and how they make one from a template.

mod decode;
mod projection;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Key, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self, PodCondition, PodResourceClaim, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

#[cfg(test)]
use self::projection::ClaimVolume;
pub(crate) use self::projection::Pod;

/// The pod's phase; `Pending` if the kubelet has not reported one.
pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.phase.as_deref().unwrap_or("Pending")
}

/// Whether the pod is in a terminal phase. Upstream: `IsPodTerminal`.
pub(crate) fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the pod is neither finished nor terminating. Upstream: `IsPodActive`.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_finished(pod) && !pod.is_terminating()
}

/// Whether no container of the pod runs or will run.
pub(crate) fn is_terminated(pod: &Pod) -> bool {
    let status = &pod.status;
    let lists =
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let mut states = lists.into_iter().flatten().flatten().map(|status| status.state.as_ref());
    is_finished(pod)
        || pod.is_terminating()
            && states
                .all(|state| state.is_some_and(|state| state.terminated.is_some() || state.waiting.is_some()))
}

/// The condition of that type. The projection keeps transition times in [`Pod::times`] instead.
pub(crate) fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

/// When the pod became ready; `None` if it is not ready.
pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    condition(pod, "Ready")
        .filter(|ready| ready.status == "True")
        .map(|_| pod.times.ready.unwrap_or_default())
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready_since(pod).is_some()
}

/// How long until a ready pod counts as available: zero if it does already, `None` if it is not ready.
pub(crate) fn available_in(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Option<Duration> {
    let since = ready_since(pod)?;
    // The time is from the node's clock, which may be ahead.
    if min_ready_seconds == 0 {
        return Some(Duration::ZERO);
    }

    let passed = now.duration_since(since);
    let needed = jiff::SignedDuration::from_secs(min_ready_seconds.into());
    Some(Duration::try_from(needed - passed).unwrap_or_default())
}

/// The time until the next ready pod has been ready for `minReadySeconds`.
pub(crate) fn next_available<'a>(
    pods: impl IntoIterator<Item = &'a Arc<Pod>>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Duration> {
    pods.into_iter()
        .filter_map(|pod| available_in(pod, min_ready_seconds, now))
        .filter(|wait| !wait.is_zero())
        .min()
}

pub(crate) fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    available_in(pod, min_ready_seconds, now) == Some(Duration::ZERO)
}

pub(crate) fn node_name(pod: &Pod) -> &str {
    &pod.node_name
}

/// The init containers that keep running beside the others.
pub(crate) fn sidecars(pod: &Pod) -> impl Iterator<Item = &v1::Container> {
    pod.spec.init_containers.iter().flatten().filter(|one| one.restart_policy.as_deref() == Some("Always"))
}

/// The PersistentVolumeClaims that a pod names, and those that its ephemeral volumes make.
pub(crate) fn volume_claims(pod: &Pod) -> impl Iterator<Item = Key> {
    pod.volumes.iter().map(|volume| {
        let name = volume.claim.clone().unwrap_or_else(|| format!("{}-{}", pod.name(), volume.name));
        Key::new(pod.namespace(), name)
    })
}

/// The entries of `spec.resourceClaims`.
pub(crate) fn claim_entries(pod: &Pod) -> &[PodResourceClaim] {
    pod.spec.resource_claims.as_deref().unwrap_or_default()
}

/// Each entry with the name of its ResourceClaim: `None` until it is generated, `Some(None)` if it needs none.
pub(crate) fn claim_names(pod: &Pod) -> Vec<(&PodResourceClaim, Option<Option<&str>>)> {
    let statuses = pod.status.resource_claim_statuses.iter().flatten();
    let generated: HashMap<_, _> =
        statuses.map(|status| (&status.name, status.resource_claim_name.as_deref())).collect();
    let named = claim_entries(pod).iter().map(|entry| match entry.resource_claim_template_name {
        None => (entry, Some(entry.resource_claim_name.as_deref())),
        Some(_) => (entry, generated.get(&entry.name).copied()),
    });
    named.collect()
}

/// The ResourceClaims that the pod names, the scheduler's for extended resources included.
pub(crate) fn resource_claims(pod: &Pod) -> impl Iterator<Item = Key> {
    let extended = pod.status.extended_resource_claim_status.as_ref();
    let named = claim_names(pod).into_iter().filter_map(|(_, name)| name?);
    named
        .chain(extended.map(|status| status.resource_claim_name.as_str()))
        .map(|name| Key::new(pod.namespace(), name))
}

/// A count as status fields carry it: left out when zero.
pub(crate) fn count(number: usize) -> Option<i32> {
    (number > 0).then(|| i32::try_from(number).unwrap_or(i32::MAX))
}

/// The time of creation; that of the epoch for an object not yet created.
pub(crate) fn created<K: Object>(object: &K) -> Timestamp {
    object.metadata().creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

/// Builds a pod from an owner's template, with `generateName` set. Upstream: `GetPodFromTemplate`.
pub(crate) fn from_template(template: &PodTemplateSpec, owner: OwnerReference, namespace: &str) -> v1::Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    v1::Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", owner.name)),
            namespace: Some(namespace.to_owned()),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owner]),
            ..Default::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}
