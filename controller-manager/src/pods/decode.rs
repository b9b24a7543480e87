//! Decodes a pod's JSON into its projection in one pass. Parts that pods share are interned by their JSON text, so
//! each is decoded only once.

use std::borrow::Cow;

use client::Interner;
use client::projection::RawField;
use k8s_openapi::api::core::v1::{NodeAffinity, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use serde::{Deserialize, Serialize};
use serde_json::Result;
use serde_json::value::RawValue;

use super::projection::{ClaimVolume, Deletion, IntAnnotations, Pod, Times};
use crate::object_meta::Map;

static NAMES: Interner<str> = Interner::new();
static LABELS: Interner<Map> = Interner::new();
static OWNERS: Interner<[OwnerReference]> = Interner::new();
static FINALIZERS: Interner<[String]> = Interner::new();
static EPHEMERALS: Interner<str> = Interner::new();
static SPECS: Interner<PodSpec> = Interner::new();
static STATUSES: Interner<PodStatus> = Interner::new();

#[derive(Deserialize)]
struct PodJson<'a> {
    #[serde(borrow)]
    metadata: Option<Metadata<'a>>,
    #[serde(borrow)]
    spec: Option<Spec<'a>>,
    #[serde(borrow)]
    status: Option<Status<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Metadata<'a> {
    name: Option<Box<str>>,
    namespace: Option<String>,
    uid: Option<Box<str>>,
    resource_version: Option<String>,
    generation: Option<i64>,
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
    deletion_grace_period_seconds: Option<i64>,
    annotations: Option<Annotations>,
    labels: RawField<'a>,
    owner_references: RawField<'a>,
    finalizers: RawField<'a>,
}

#[derive(Default, Deserialize)]
struct Annotations {
    #[serde(rename = "controller.kubernetes.io/pod-deletion-cost")]
    deletion_cost: Option<String>,
    #[serde(rename = "batch.kubernetes.io/job-completion-index")]
    job_index: Option<String>,
    #[serde(rename = "batch.kubernetes.io/job-index-failure-count")]
    job_failures: Option<String>,
    #[serde(rename = "batch.kubernetes.io/job-index-ignored-failure-count")]
    job_ignored_failures: Option<String>,
}

/// The serialized fields form the interned spec; the skipped ones differ between the pods of one template.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Spec<'a> {
    #[serde(skip_serializing)]
    node_name: Option<String>,
    #[serde(skip_serializing)]
    hostname: Option<Box<str>>,
    #[serde(skip_serializing)]
    volumes: Option<Vec<Volume<'a>>>,
    active_deadline_seconds: RawField<'a>,
    affinity: Option<Affinity<'a>>,
    containers: Option<Vec<Container<'a>>>,
    init_containers: Option<Vec<Container<'a>>>,
    overhead: RawField<'a>,
    priority_class_name: RawField<'a>,
    resource_claims: RawField<'a>,
    resources: RawField<'a>,
    subdomain: RawField<'a>,
    tolerations: RawField<'a>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Affinity<'a> {
    #[serde(skip_serializing)]
    node_affinity: RawField<'a>,
    pod_affinity: RawField<'a>,
    pod_anti_affinity: RawField<'a>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Container<'a> {
    name: RawField<'a>,
    ports: RawField<'a>,
    resources: RawField<'a>,
    restart_policy: RawField<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Volume<'a> {
    #[serde(borrow, default)]
    name: Cow<'a, str>,
    persistent_volume_claim: Option<ClaimSource>,
    ephemeral: RawField<'a>,
}

#[derive(Deserialize)]
struct ClaimSource {
    #[serde(rename = "claimName", default)]
    name: String,
}

/// The serialized fields form the interned status; the skipped ones differ between pods.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Status<'a> {
    #[serde(skip_serializing, rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(skip_serializing, rename = "podIPs")]
    pod_ips: Option<Vec<Address>>,
    #[serde(skip_serializing)]
    start_time: Option<Time>,
    conditions: Option<Vec<Condition<'a>>>,
    container_statuses: Option<Vec<ContainerStatus<'a>>>,
    init_container_statuses: Option<Vec<ContainerStatus<'a>>>,
    ephemeral_container_statuses: Option<Vec<ContainerStatus<'a>>>,
    extended_resource_claim_status: RawField<'a>,
    phase: RawField<'a>,
    reason: RawField<'a>,
    resource_claim_statuses: RawField<'a>,
}

#[derive(Deserialize)]
struct Address {
    #[serde(default)]
    ip: String,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Condition<'a> {
    #[serde(skip_serializing)]
    last_transition_time: Option<Time>,
    #[serde(borrow, default, rename = "type")]
    kind: Cow<'a, str>,
    reason: RawField<'a>,
    status: RawField<'a>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct ContainerStatus<'a> {
    name: RawField<'a>,
    restart_count: RawField<'a>,
    state: Option<State>,
}

#[derive(Deserialize, Serialize)]
struct State {
    waiting: Option<Waiting>,
    terminated: Option<Terminated>,
}

#[derive(Deserialize, Serialize)]
struct Waiting {}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Terminated {
    #[serde(skip_serializing)]
    finished_at: Option<Time>,
    exit_code: Option<i32>,
}

pub(super) fn pod(json: &[u8]) -> Result<Pod> {
    let PodJson { metadata, spec, status } = serde_json::from_slice(json)?;
    let (meta, spec, status) =
        (metadata.unwrap_or_default(), spec.unwrap_or_default(), status.unwrap_or_default());
    let node_name = spec.node_name.as_deref().unwrap_or_default();
    let affinity = spec.affinity.as_ref().and_then(|all| all.node_affinity).filter(|_| node_name.is_empty());
    let affinity = affinity.map(|text| serde_json::from_str::<NodeAffinity>(text.get())).transpose()?;
    let grace_seconds = meta.deletion_grace_period_seconds;
    Ok(Pod {
        name: meta.name.unwrap_or_default(),
        namespace: NAMES.intern(meta.namespace.as_deref().unwrap_or_default()),
        uid: meta.uid.unwrap_or_default(),
        revision: meta.resource_version.and_then(|text| text.parse().ok()).unwrap_or(0),
        generation: meta.generation,
        created: meta.creation_timestamp.map(|time| time.0).unwrap_or_default(),
        deletion: meta.deletion_timestamp.map(|time| Box::new(Deletion { deadline: time.0, grace_seconds })),
        labels: LABELS.get_or_decode(meta.labels.map_or("{}", RawValue::get))?,
        int_annotations: int_annotations(meta.annotations.unwrap_or_default()),
        owners: OWNERS.get_or_decode(meta.owner_references.map_or("[]", RawValue::get))?,
        finalizers: FINALIZERS.get_or_decode(meta.finalizers.map_or("[]", RawValue::get))?,
        node_name: NAMES.intern(node_name),
        target_node: affinity.as_ref().and_then(required_node).map(|name| NAMES.intern(name)),
        spec: SPECS.get_or_decode(&serde_json::to_string(&spec)?)?,
        hostname: spec.hostname,
        volumes: volumes(spec.volumes.unwrap_or_default()),
        status: STATUSES.get_or_decode(&serde_json::to_string(&status)?)?,
        times: times(&status),
        ips: match status.pod_ips.filter(|all| !all.is_empty()) {
            Some(all) => all.into_iter().map(|one| one.ip).collect(),
            None => status.pod_ip.into_iter().collect(),
        },
    })
}

fn int_annotations(annotations: Annotations) -> IntAnnotations {
    let number = |text: Option<String>| text?.parse().ok();
    IntAnnotations {
        deletion_cost: number(annotations.deletion_cost),
        job_index: number(annotations.job_index),
        job_failures: number(annotations.job_failures),
        job_ignored_failures: number(annotations.job_ignored_failures),
    }
}

/// The node that an affinity requires by name, as a DaemonSet's pods have it.
fn required_node(affinity: &NodeAffinity) -> Option<&str> {
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    let mut fields =
        required.node_selector_terms.iter().filter_map(|term| term.match_fields.as_ref()).flatten();
    match fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.as_deref()? {
        [name] => Some(name),
        _ => None,
    }
}

fn volumes(all: Vec<Volume<'_>>) -> Box<[ClaimVolume]> {
    let claims =
        all.into_iter().filter(|one| one.persistent_volume_claim.is_some() || one.ephemeral.is_some());
    let volume = |volume: Volume<'_>| ClaimVolume {
        name: volume.name.into_owned(),
        claim: volume.persistent_volume_claim.map(|source| source.name),
        ephemeral: volume.ephemeral.map(|text| EPHEMERALS.intern(text.get())),
    };
    claims.map(volume).collect()
}

fn times(status: &Status<'_>) -> Times {
    let changed = |kind: &str| {
        let condition = status.conditions.iter().flatten().find(|condition| condition.kind == kind)?;
        condition.last_transition_time.as_ref().map(|time| time.0)
    };
    let end =
        |one: &ContainerStatus<'_>| Some(one.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?.0);
    let ends: Option<Vec<_>> = status.container_statuses.iter().flatten().map(end).collect();
    Times {
        started: status.start_time.as_ref().map(|time| time.0),
        ready: changed("Ready"),
        disruption: changed("DisruptionTarget"),
        finished: ends.and_then(|ends| ends.into_iter().max()),
    }
}
