//! Validation of StatefulSets.

use std::collections::HashSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::dns_label;
use super::workloads::{
    int_value, validate_available, validate_collision_count, validate_counters, validate_int_or_percent,
    validate_max_100_percent, validate_pod_selector,
};
use super::{metadata, persistent_volumes, pods};
use crate::json::JsonExt;

const IMMUTABLE_SPEC: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";

const MUTABLE_FIELDS: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

pub(crate) fn validate_stateful_set(
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    if subresource == "status" {
        let all = [
            "replicas",
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
            "observedGeneration",
            "collisionCount",
        ];
        validate_counters(
            &object.field("status"),
            &all,
            &["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"],
            errs,
        );
        validate_available(&object.field("status"), "status.readyReplicas", errs);
        metadata::validate_write(&object, old, dns_label, errs);
        validate_collision_count(&object.field("status"), old, errs);
        return;
    }
    metadata::validate_write(&object, old, dns_label, errs);
    let spec = object.field("spec");
    validate_spec(&spec, old.is_none(), errs);
    let Some(old) = old else { return };
    let fields = spec.value.as_object().into_iter().chain(old["spec"].as_object()).flat_map(|map| map.keys());
    let is_immutable = |field: &&String| !MUTABLE_FIELDS.contains(&field.as_str());
    if fields.filter(is_immutable).any(|field| !spec.member(field).is_same_as(&old["spec"][field])) {
        spec.forbidden(errs, IMMUTABLE_SPEC);
    }
}

fn validate_spec(spec: &FieldCursor, is_new: bool, errs: &mut ErrorList) {
    let management = spec.field("podManagementPolicy");
    if !matches!(management.str(), "OrderedReady" | "Parallel") {
        management.invalid(errs, "must be 'OrderedReady' or 'Parallel'");
    }
    validate_strategy(&spec.field("updateStrategy"), errs);
    for field in ["whenDeleted", "whenScaled"] {
        spec.field("persistentVolumeClaimRetentionPolicy")
            .field(field)
            .may_be_one_of(&["Retain", "Delete"], errs);
    }
    if is_new {
        spec.field("volumeClaimTemplates")
            .items()
            .for_each(|claim| persistent_volumes::validate_claim_spec(&claim.field("spec"), errs));
    }
    spec.field("replicas").not_negative(errs);
    spec.field("minReadySeconds").not_negative(errs);
    spec.field("ordinals.start").not_negative(errs);
    if is_new && !spec.field("serviceName").is_empty() {
        spec.field("serviceName").may_be(dns_label, errs);
    }
    if validate_pod_selector(spec, "statefulset", errs) {
        let template = with_claimed_volumes(spec.value);
        pods::validate_template(&spec.field("template").with_value(&template), errs);
        // Upstream checks these twice.
        pods::validate_template_metadata(&spec.field("template"), errs);
    } else {
        spec.field("selector").invalid(errs, "");
    }
    pods::validate_runs_forever(&spec.field("template"), "StatefulSet", errs);
}

fn validate_strategy(strategy: &FieldCursor, errs: &mut ErrorList) {
    let rolling = strategy.field("rollingUpdate");
    match strategy.field("type").str() {
        "OnDelete" if rolling.is_set() => {
            rolling.invalid(errs, "only allowed for updateStrategy 'RollingUpdate'");
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            rolling.field("partition").not_negative(errs);
            let max_unavailable = rolling.field("maxUnavailable");
            validate_int_or_percent(&max_unavailable, errs);
            if max_unavailable.is_set() && int_value(&max_unavailable) == 0 {
                max_unavailable.invalid(errs, "cannot be 0");
            }
            validate_max_100_percent(&max_unavailable, errs);
        }
        _ => strategy.invalid(errs, "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

/// The pod template with a volume for each claim template, and without the hostname that the controller sets.
fn with_claimed_volumes(spec: &Value) -> Value {
    let mut template = spec["template"].clone();
    let (mut names, mut seen) = (Vec::new(), HashSet::new());
    for claim in spec["volumeClaimTemplates"].items() {
        let name = &claim["metadata"]["name"];
        if seen.insert(name) {
            names.push(name);
        }
    }
    if let Some(pod) = template.get_mut("spec").and_then(Value::as_object_mut) {
        pod.remove("hostname");
        pod.remove("subdomain");
        if !names.is_empty() {
            let claimed = names
                .iter()
                .map(|name| serde_json::json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
            let volumes = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
            let others = volumes.filter(|volume| !seen.contains(&volume["name"])).cloned();
            let all: Vec<_> = claimed.chain(others).collect();
            pod.insert("volumes".to_owned(), all.into());
        }
    }
    template
}
