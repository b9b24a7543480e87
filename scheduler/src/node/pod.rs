//! A pod as the scheduler keeps it: its identity, and references to values that it shares with its replicas.

use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};

use client::projection::RawField;
use client::{Interner, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::signature::PodSignature;
use super::terms::PodTerm;
use super::usage::Usage;
use super::wire::{self, Projection};
use super::{LabelSet, Namespaces, NodeInfo};

static LABELS: Interner<LabelSet> = Interner::new();
static OWNERS: Interner<Option<Owner>> = Interner::new();
static NODE_NAMES: Interner<str> = Interner::new();
static USAGES: Interner<Usage> = Interner::new();
static SHAPES: Interner<PodSignature> = Interner::new();

/// How much is kept of a pod that has a node. Of one that waits, everything is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// What decisions about other pods need.
    Usage,
    /// Also the pod's JSON, for the autoscaler.
    Json,
    /// Also the pod's signature, as for a pending pod.
    PodSignature,
}

/// A pod with all that plugins look at.
#[derive(Clone, Debug)]
pub(crate) struct PodInfo {
    pub(crate) key: Key,
    pub(crate) uid: Box<str>,
    pub(crate) priority: i32,
    /// The pod's `status.startTime`; the end of time until it has one.
    pub(crate) started: Timestamp,
    pub(crate) generation: Option<i64>,
    pub(crate) is_terminating: bool,
    pub(crate) is_preempted: bool,
    /// Whether the pod has succeeded or failed, and so no longer uses its node.
    pub(crate) is_finished: bool,
    pub(crate) has_succeeded: bool,
    /// The pod's `spec.nodeName`.
    pub(crate) node: Option<Arc<str>>,
    pub(crate) labels: Arc<LabelSet>,
    pub(crate) usage: Arc<Usage>,
    /// The pod's PersistentVolumeClaims, once each; ephemeral ones by their generated name.
    pub(crate) claims: Box<[Key]>,
    owner: Arc<Option<Owner>>,
    source: Option<Box<Source>>,
}

#[derive(Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Owner {
    api_version: Option<String>,
    kind: Option<String>,
    uid: Option<String>,
    controller: Option<bool>,
}

#[derive(Clone, Debug)]
struct Source {
    /// The pod's JSON without `managedFields`.
    json: Box<[u8]>,
    object: OnceLock<Arc<Pod>>,
    signature: Option<Arc<PodSignature>>,
    resource_version: Option<String>,
    nominated: Option<String>,
    unscheduled: Option<Box<Unscheduled>>,
}

/// A `PodScheduled` condition that is false.
#[derive(Clone, Debug)]
pub(crate) struct Unscheduled {
    pub(crate) message: Option<String>,
    pub(crate) observed_generation: Option<i64>,
    pub(crate) since: Option<Timestamp>,
}

impl PodInfo {
    /// Converts a decoded pod. It can be scheduled whether or not it has a node.
    pub(crate) fn new(pod: Arc<Pod>) -> Self {
        let json = api::decode::to_vec(&*pod);
        Self::decode(&json, Detail::PodSignature).expect("a Pod's own JSON can be read")
    }

    /// Reads a Pod's JSON.
    pub(crate) fn decode(json: &[u8], detail: Detail) -> serde_json::Result<Self> {
        let wire: Projection<'_> =
            serde_json::from_str(std::str::from_utf8(json).map_err(serde::de::Error::custom)?)?;
        let whole = || client::decode::<Pod>(json).map_err(<serde_json::Error as serde::de::Error>::custom);
        let text = wire.usage_text();
        let usage = USAGES.get_or_try(&text, || whole().map(|pod| Arc::new(Usage::of(&pod))))?;
        let node =
            Some(&*wire.spec.node_name).filter(|name| !name.is_empty()).map(|name| NODE_NAMES.intern(name));
        let signature = (node.is_none() || detail == Detail::PodSignature)
            .then(|| {
                SHAPES.get_or_try(&wire.signature_text(text), || {
                    whole().map(|pod| Arc::new(PodSignature::of(&pod)))
                })
            })
            .transpose()?;
        let source = (signature.is_some() || detail == Detail::Json)
            .then(|| Box::new(Source::new(json, &wire, signature)));
        let labels = wire.metadata.labels.map_or("{}", RawValue::get);
        let owners = wire.metadata.owner_references.map_or("[]", RawValue::get);
        let (claims, is_preempted, Projection { metadata, spec, status }) =
            (wire.claims(), wire.is_preempted(), wire);
        Ok(Self {
            key: Key::new(metadata.namespace, metadata.name),
            uid: metadata.uid,
            priority: spec.priority.unwrap_or(0),
            started: status.start_time.unwrap_or(Timestamp::MAX),
            generation: metadata.generation,
            is_terminating: metadata.deletion_timestamp.is_some(),
            is_finished: wire::is(status.phase, "Succeeded") || wire::is(status.phase, "Failed"),
            has_succeeded: wire::is(status.phase, "Succeeded"),
            labels: LABELS.get_or_decode(labels)?,
            owner: OWNERS.get_or_try(owners, || controller(owners).map(Arc::new))?,
            is_preempted,
            node,
            usage,
            claims,
            source,
        })
    }

    pub(crate) fn labels(&self) -> &LabelSet {
        &self.labels
    }

    /// The UID of the pod's controller.
    pub(crate) fn owner(&self) -> Option<&str> {
        Option::as_ref(&self.owner)?.uid.as_deref()
    }

    /// What is quarantined if a plugin stalls on this pending pod: its namespace's pods with the same images. Each
    /// replica, and each run of a CronJob, would stall the scheduler again.
    pub(crate) fn quarantine_key(&self) -> (&'static str, &str, u64) {
        ("pending pods", &self.key.namespace, super::digest(&self.signature().images))
    }

    /// Whether the pod's controller is of a kind whose pods are spread by default.
    pub(crate) fn is_replica(&self) -> bool {
        Option::as_ref(&self.owner).is_some_and(|owner| {
            matches!(
                (owner.api_version.as_deref(), owner.kind.as_deref()),
                (Some("apps/v1"), Some("ReplicaSet" | "StatefulSet"))
                    | (Some("v1"), Some("ReplicationController"))
            )
        })
    }

    /// Sorts the pods first that preemption would rather spare: by priority, then those that have run longest.
    pub(crate) fn rank(&self) -> (Reverse<i32>, Timestamp) {
        (Reverse(self.priority), self.started)
    }

    /// The pod's scheduling constraints. Only a pending or assumed pod has them.
    pub(crate) fn signature(&self) -> &Arc<PodSignature> {
        self.source().signature.as_ref().expect("only a pod without a node is scheduled")
    }

    /// The whole Pod, decoded on first use. Only for a pod that waits or is assumed, or with [`Detail::Json`].
    pub(crate) fn object(&self) -> &Arc<Pod> {
        let source = self.source();
        source.object.get_or_init(|| Arc::new(client::decode(&source.json).unwrap_or_default()))
    }

    /// The pod's JSON, under the same condition as [`Self::object`].
    pub(crate) fn json(&self) -> &[u8] {
        &self.source().json
    }

    fn source(&self) -> &Source {
        self.source.as_ref().expect("the JSON of this pod is kept")
    }

    pub(crate) fn resource_version(&self) -> Option<&str> {
        self.source.as_ref()?.resource_version.as_deref()
    }

    /// The pod's `status.nominatedNodeName`.
    pub(crate) fn nominated(&self) -> Option<&str> {
        self.source.as_ref()?.nominated.as_deref()
    }

    pub(crate) fn unscheduled(&self) -> Option<&Unscheduled> {
        self.source.as_ref()?.unscheduled.as_deref()
    }

    /// The pod's reference, for an event.
    pub(crate) fn reference(&self) -> ObjectReference {
        let text = |text: &str| Some(text.to_owned());
        ObjectReference {
            api_version: text("v1"),
            kind: text("Pod"),
            namespace: text(&self.key.namespace),
            name: text(&self.key.name),
            uid: text(&self.uid),
            resource_version: self.resource_version().and_then(text),
            field_path: None,
        }
    }

    /// Whether the claim is made for one of the pod's ephemeral volumes.
    pub(crate) fn is_ephemeral(&self, claim: &Key) -> bool {
        let Some(name) = claim.name.strip_prefix(&self.key.name).and_then(|rest| rest.strip_prefix('-'))
        else {
            return false;
        };
        let mut volumes = self.object().spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| volume.ephemeral.is_some() && volume.name == name)
    }

    /// Whether the pod's node selector and required node affinity admit the node.
    pub(crate) fn admits(&self, node: &NodeInfo) -> bool {
        self.signature()
            .admission
            .as_ref()
            .is_none_or(|spec| api::node::admits(spec, node.name(), node.labels()))
    }

    pub(crate) fn is_selected_by(&self, term: &PodTerm, namespaces: &Namespaces) -> bool {
        term.selects(&self.key.namespace, &self.labels, namespaces)
    }

    /// Whether two states of a pod are the same in all that decisions about others look at.
    pub(crate) fn counts_as(&self, other: &Self) -> bool {
        self.uid == other.uid
            && self.is_terminating == other.is_terminating
            && self.labels == other.labels
            && self.owner == other.owner
            && (Arc::ptr_eq(&self.usage, &other.usage) || self.usage == other.usage)
    }
}

impl Source {
    fn new(json: &[u8], wire: &Projection<'_>, signature: Option<Arc<PodSignature>>) -> Self {
        let mut conditions = wire.status.conditions.iter().flatten();
        let unscheduled =
            conditions.find(|one| wire::is(one.kind, "PodScheduled") && wire::is(one.status, "False"));
        Self {
            json: wire::without(json, wire.metadata.managed_fields),
            object: OnceLock::new(),
            signature,
            resource_version: Some(wire.metadata.resource_version.to_string())
                .filter(|text| !text.is_empty()),
            nominated: wire.status.nominated_node_name.clone().filter(|name| !name.is_empty()),
            unscheduled: unscheduled.map(|condition| {
                Box::new(Unscheduled {
                    message: parsed(condition.message),
                    observed_generation: condition.observed_generation,
                    since: parsed(condition.last_transition_time),
                })
            }),
        }
    }
}

fn parsed<'a, T: Deserialize<'a>>(text: RawField<'a>) -> Option<T> {
    serde_json::from_str(text?.get()).ok()
}

fn controller(owners: &str) -> serde_json::Result<Option<Owner>> {
    let owners: Vec<Owner> = serde_json::from_str(owners)?;
    Ok(owners.into_iter().find(|owner| owner.controller == Some(true)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn replica(name: &str) -> Value {
        json!({
            "metadata": {"name": name, "namespace": "n", "labels": {"app": "a"}, "managedFields": [{"manager": "m"}]},
            "spec": {
                "containers": [{"name": "c", "env": [{"name": "POD", "value": name}]}],
                "initContainers": [{"name": "i"}],
                "volumes": [{"name": format!("token-{name}"), "projected": {}}],
            },
        })
    }

    fn decode(pod: &Value) -> PodInfo {
        PodInfo::decode(pod.to_string().as_bytes(), Detail::Usage).unwrap()
    }

    #[test]
    fn replicas_share_their_values_and_a_bound_pod_keeps_no_json() {
        let (one, other) = (decode(&replica("one")), decode(&replica("other")));
        assert!(Arc::ptr_eq(one.signature(), other.signature()) && Arc::ptr_eq(&one.labels, &other.labels));
        assert_eq!(
            (one.object().metadata.name.as_deref(), &one.object().metadata.managed_fields),
            (Some("one"), &None)
        );
        let mut bound = replica("bound");
        bound["spec"]["nodeName"] = "node".into();
        let bound = decode(&bound);
        assert!(bound.source.is_none() && Arc::ptr_eq(&bound.usage, &one.usage));
    }

    #[test]
    fn every_field_that_decisions_read_makes_another_shape() {
        let resources = json!({"requests": {"cpu": "1"}});
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "k"}]});
        let status = json!([{"name": "c", "resources": resources}]);
        let plain = decode(&replica("p"));
        for (path, value, changes_usage) in [
            ("metadata.namespace", json!("m"), true),
            ("spec.containers.0.resources", resources.clone(), true),
            ("spec.containers.0.ports", json!([{"hostPort": 1}]), true),
            ("spec.initContainers.0.resources", resources.clone(), true),
            ("spec.initContainers.0.restartPolicy", json!("Always"), true),
            ("spec.overhead", json!({"cpu": "1"}), true),
            ("spec.resources", resources.clone(), true),
            ("spec.hostNetwork", json!(true), true),
            ("spec.schedulingGroup", json!({"podGroupName": "g"}), true),
            ("spec.affinity.podAffinity", terms.clone(), true),
            ("spec.affinity.podAntiAffinity", terms, true),
            ("spec.volumes.0.iscsi", json!({"iqn": "i"}), true),
            ("status.containerStatuses", status.clone(), true),
            ("status.initContainerStatuses", status, true),
            ("status.resources", resources, true),
            ("status.allocatedResources", json!({"cpu": "1"}), true),
            ("status.conditions", json!([{"type": "PodResizePending", "reason": "Infeasible"}]), true),
            ("spec.priority", json!(1), false),
            ("spec.containers.0.image", json!("i"), false),
            ("spec.initContainers.0.image", json!("i"), false),
            ("spec.schedulerName", json!("s"), false),
            ("spec.schedulingGates", json!([{"name": "g"}]), false),
            ("spec.preemptionPolicy", json!("Never"), false),
            ("spec.nodeSelector", json!({"k": "v"}), false),
            ("spec.affinity.nodeAffinity", json!({}), false),
            ("spec.tolerations", json!([{"key": "k"}]), false),
            ("spec.topologySpreadConstraints", json!([{"topologyKey": "k"}]), false),
            ("spec.resourceClaims", json!([{"name": "c"}]), false),
            ("status.resourceClaimStatuses", json!([{"name": "c"}]), false),
        ] {
            let mut pod = replica("p");
            *path
                .split('.')
                .fold(&mut pod, |part, name| if name == "0" { &mut part[0] } else { &mut part[name] }) =
                value;
            let changed = decode(&pod);
            assert!(!Arc::ptr_eq(plain.signature(), changed.signature()), "{path}");
            assert_eq!(Arc::ptr_eq(&plain.usage, &changed.usage), !changes_usage, "{path}");
        }
    }
}
