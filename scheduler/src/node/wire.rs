//! The fields of a Pod's JSON that the scheduler reads, borrowed and mostly left unparsed. Their text identifies
//! the values that replicas share, so only the first of its kind is decoded in full.

use std::borrow::Cow;

use client::Key;
use client::projection::{RawField, replace_with_null};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Default, Deserialize)]
#[serde(default, bound(deserialize = "'de: 'a"))]
pub(super) struct Projection<'a> {
    pub(super) metadata: Metadata<'a>,
    pub(super) spec: Spec<'a>,
    pub(super) status: Status<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata<'a> {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) uid: Box<str>,
    #[serde(borrow)]
    pub(super) resource_version: Cow<'a, str>,
    pub(super) generation: Option<i64>,
    pub(super) deletion_timestamp: RawField<'a>,
    pub(super) labels: RawField<'a>,
    pub(super) owner_references: RawField<'a>,
    pub(super) managed_fields: RawField<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec<'a> {
    #[serde(borrow)]
    pub(super) node_name: Cow<'a, str>,
    pub(super) priority: Option<i32>,
    containers: Option<Vec<Container<'a>>>,
    init_containers: Option<Vec<Container<'a>>>,
    volumes: Option<Vec<Volume<'a>>>,
    affinity: Option<Affinity<'a>>,
    overhead: RawField<'a>,
    resources: RawField<'a>,
    host_network: RawField<'a>,
    host_users: RawField<'a>,
    scheduling_group: RawField<'a>,
    scheduler_name: RawField<'a>,
    scheduling_gates: RawField<'a>,
    preemption_policy: RawField<'a>,
    node_selector: RawField<'a>,
    tolerations: RawField<'a>,
    topology_spread_constraints: RawField<'a>,
    resource_claims: RawField<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
pub(super) struct Status<'a> {
    pub(super) phase: RawField<'a>,
    pub(super) start_time: Option<Timestamp>,
    pub(super) nominated_node_name: Option<String>,
    pub(super) conditions: Option<Vec<Condition<'a>>>,
    container_statuses: Option<Vec<Container<'a>>>,
    init_container_statuses: Option<Vec<Container<'a>>>,
    allocated_resources: RawField<'a>,
    resources: RawField<'a>,
    resource_claim_statuses: RawField<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
pub(super) struct Condition<'a> {
    #[serde(rename = "type")]
    pub(super) kind: RawField<'a>,
    pub(super) status: RawField<'a>,
    reason: RawField<'a>,
    pub(super) message: RawField<'a>,
    pub(super) observed_generation: Option<i64>,
    pub(super) last_transition_time: RawField<'a>,
}

/// A container or its status.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Container<'a> {
    name: RawField<'a>,
    image: RawField<'a>,
    resources: RawField<'a>,
    allocated_resources: RawField<'a>,
    ports: RawField<'a>,
    restart_policy: RawField<'a>,
    restart_policy_rules: RawField<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    persistent_volume_claim: Option<Claim>,
    ephemeral: RawField<'a>,
    gce_persistent_disk: RawField<'a>,
    aws_elastic_block_store: RawField<'a>,
    iscsi: RawField<'a>,
    rbd: RawField<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Claim {
    claim_name: String,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Affinity<'a> {
    node_affinity: RawField<'a>,
    pod_affinity: RawField<'a>,
    pod_anti_affinity: RawField<'a>,
}

/// Whether the field is this string.
pub(super) fn is(text: RawField<'_>, word: &str) -> bool {
    text.and_then(|text| text.get().strip_prefix('"')?.strip_suffix('"')) == Some(word)
}

/// A copy of `json` in which `field`, which is borrowed from it, is null.
pub(super) fn without(json: &[u8], field: RawField<'_>) -> Box<[u8]> {
    field.map_or_else(|| json.into(), |field| replace_with_null(json, field).into())
}

impl Projection<'_> {
    /// The interning key of the pod's `Usage`: equal for two pods only if that is.
    pub(super) fn usage_text(&self) -> String {
        let (spec, status) = (&self.spec, &self.status);
        let affinity = spec.affinity.unwrap_or_default();
        let mut text = String::with_capacity(1024);
        text.push_str(&self.metadata.namespace);
        append(&mut text, &[spec.overhead, spec.resources, spec.host_network, spec.scheduling_group]);
        append(&mut text, &[affinity.pod_affinity, affinity.pod_anti_affinity]);
        append(&mut text, &[status.allocated_resources, status.resources]);
        let lists = [
            &spec.containers,
            &spec.init_containers,
            &status.container_statuses,
            &status.init_container_statuses,
        ];
        for list in lists {
            for one in list.iter().flatten() {
                append(
                    &mut text,
                    &[one.name, one.resources, one.allocated_resources, one.ports, one.restart_policy],
                );
            }
            text.push('\u{1}');
        }
        for one in spec.volumes.iter().flatten() {
            let disk = [one.gce_persistent_disk, one.aws_elastic_block_store, one.iscsi, one.rbd];
            if disk.iter().any(Option::is_some) {
                append(&mut text, &disk);
            }
        }
        text.push('\u{1}');
        for condition in status.conditions.iter().flatten().filter(|one| is(one.kind, "PodResizePending")) {
            append(&mut text, &[condition.reason]);
        }
        text
    }

    /// Extends the usage's key to one that is equal for two pods only if their `PodSignature` is.
    pub(super) fn signature_text(&self, mut text: String) -> String {
        let spec = &self.spec;
        text.push('\u{1}');
        text.push_str(&spec.priority.unwrap_or(0).to_string());
        append(&mut text, &[spec.scheduler_name, spec.scheduling_gates, spec.preemption_policy]);
        append(&mut text, &[spec.node_selector, spec.affinity.and_then(|affinity| affinity.node_affinity)]);
        append(&mut text, &[spec.tolerations, spec.topology_spread_constraints, spec.host_users]);
        append(&mut text, &[spec.resource_claims, self.status.resource_claim_statuses]);
        let containers = spec.containers.iter().chain(&spec.init_containers).flatten();
        containers
            .for_each(|container| append(&mut text, &[container.image, container.restart_policy_rules]));
        // Only for the limit on their number; replicas name their claims differently.
        text.push_str(&format!("\0{}\0", spec.volumes.as_ref().map_or(0, Vec::len)));
        text.push_str(&spec.node_name);
        text
    }

    /// Whether a scheduler has marked the pod as a victim.
    pub(super) fn is_preempted(&self) -> bool {
        self.status.conditions.iter().flatten().any(|one| {
            is(one.kind, "DisruptionTarget")
                && is(one.status, "True")
                && is(one.reason, "PreemptionByScheduler")
        })
    }

    /// The pod's PersistentVolumeClaims, once each; ephemeral ones by their generated name.
    pub(super) fn claims(&self) -> Box<[Key]> {
        let names = self.spec.volumes.iter().flatten().filter_map(|volume| {
            let named = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
            named.or_else(|| volume.ephemeral.map(|_| format!("{}-{}", self.metadata.name, volume.name)))
        });
        let mut claims: Vec<_> = names.map(|name| Key::new(self.metadata.namespace.as_str(), name)).collect();
        claims.sort();
        claims.dedup();
        claims.into()
    }
}

/// JSON has no raw control characters, so these separate fields without ambiguity.
fn append(text: &mut String, fields: &[RawField<'_>]) {
    for field in fields {
        text.push('\0');
        text.push_str(field.map_or("", RawValue::get));
    }
}
