//! A profile's `pluginConfig`: the arguments of its plugins.

use std::time::Duration;

use api::Cause;
use serde_json::{Value, json};

use super::API_VERSION;
use super::field::{Field, MAX};
use super::plugins::COSCHEDULING;
use crate::profile::{Profile, Strategy};

type Reader = fn(&Field<'_>, &mut Profile);

/// The plugins that take arguments, and the names of those.
const ARGUMENTS: [(&str, &str, Reader); 9] = [
    ("DefaultPreemption", "minCandidateNodesPercentage minCandidateNodesAbsolute", preemption),
    ("DynamicResources", "filterTimeout bindingTimeout", dynamic_resources),
    ("InterPodAffinity", "hardPodAffinityWeight ignorePreferredTermsOfExistingPods", pod_affinity),
    ("NodeAffinity", "addedAffinity", node_affinity),
    ("NodeResourcesBalancedAllocation", "resources", balanced_allocation),
    ("NodeResourcesFit", "ignoredResources ignoredResourceGroups scoringStrategy", fit),
    ("PodTopologySpread", "defaultConstraints defaultingType", topology_spread),
    ("VolumeBinding", "bindTimeoutSeconds shape", volume_binding),
    (COSCHEDULING, "permitWaitingTimeSeconds podGroupBackoffSeconds podGroupRejectPercentage", coscheduling),
];

pub(super) fn apply(entries: &Field<'_>, enabled: &[&str], profile: &mut Profile) {
    let mut seen = Vec::new();
    for entry in entries.items() {
        let entry = entry.object("name args");
        let Some(name) = entry.get("name").required_text() else { continue };
        if seen.contains(&name) {
            entry.get("name").error(Cause::Duplicate, "");
        }
        seen.push(name);
        let Some((_, fields, read)) = ARGUMENTS.iter().find(|(plugin, ..)| *plugin == name) else {
            entry.no_effect(&format!("no plugin {name} takes arguments"));
            continue;
        };
        let args = entry.get("args").object(&format!("apiVersion kind {fields}"));
        args.get("apiVersion").one_of(&[API_VERSION]);
        if args.get("kind").text().is_some_and(|kind| kind.strip_suffix("Args") != Some(name)) {
            args.get("kind").invalid(&format!("must be {name}Args"));
        }
        read(&args, profile);
        if !enabled.contains(&name) {
            entry.no_effect(&format!("{name} is disabled"));
        }
    }
}

fn preemption(args: &Field<'_>, profile: &mut Profile) {
    let (percentage, absolute) =
        (args.get("minCandidateNodesPercentage"), args.get("minCandidateNodesAbsolute"));
    if let Some(percentage) = percentage.integer(0..=100) {
        profile.min_candidate_nodes_percentage = percentage as usize;
    }
    if let Some(absolute) = absolute.integer(0..=MAX) {
        profile.min_candidate_nodes_absolute = absolute as usize;
    }
    if profile.min_candidate_nodes_percentage == 0 && profile.min_candidate_nodes_absolute == 0 {
        percentage.invalid("cannot be zero at the same time as minCandidateNodesAbsolute");
    }
}

fn dynamic_resources(args: &Field<'_>, profile: &mut Profile) {
    if args.get("filterTimeout").duration().is_some() {
        args.get("filterTimeout").no_effect("the search for devices is bounded by steps, not by time");
    }
    profile.device_timeout = args.get("bindingTimeout").duration().unwrap_or(profile.device_timeout);
    if profile.device_timeout < Duration::from_secs(1) {
        args.get("bindingTimeout").invalid("must be at least 1 second");
    }
}

fn pod_affinity(args: &Field<'_>, profile: &mut Profile) {
    if let Some(weight) = args.get("hardPodAffinityWeight").integer(0..=100) {
        profile.hard_pod_affinity_weight = weight.into();
    }
    profile.ignores_preferred_terms_of_existing_pods =
        args.get("ignorePreferredTermsOfExistingPods").boolean().unwrap_or(false);
}

fn node_affinity(args: &Field<'_>, profile: &mut Profile) {
    let field = args.get("addedAffinity");
    let Some(affinity) = field.core_type("NodeAffinity") else { return };
    let pod = json!({"spec": {"affinity": {"nodeAffinity": affinity}}});
    field.validate_in_pod(&pod, "spec.affinity.nodeAffinity");
    profile.added_affinity = typed(&field, &affinity);
}

fn topology_spread(args: &Field<'_>, profile: &mut Profile) {
    let (field, defaulting) = (args.get("defaultConstraints"), args.get("defaultingType"));
    let mut constraints = Vec::new();
    for constraint in field.items() {
        if constraint.get("labelSelector").is_set() {
            constraint.get("labelSelector").error(Cause::Forbidden, "the selector is deduced for each pod");
        }
        constraint.get("topologyKey").qualified_name();
        let decoded = constraint.core_type("TopologySpreadConstraint");
        constraints.push(decoded.unwrap_or_else(|| json!({})));
        if constraint.get("matchLabelKeys").is_set() {
            constraint.get("matchLabelKeys").no_effect("the selector is deduced for each pod");
            constraints.last_mut().and_then(Value::as_object_mut).map(|last| last.remove("matchLabelKeys"));
        }
    }
    let pod = json!({"spec": {"topologySpreadConstraints": constraints}});
    field.validate_in_pod(&pod, "spec.topologySpreadConstraints");
    if defaulting.one_of(&["System", "List"]) == Some("List") {
        profile.default_constraints = Some(constraints.iter().filter_map(|one| typed(&field, one)).collect());
    } else if !constraints.is_empty() {
        defaulting.invalid("must be List when defaultConstraints are not empty");
    }
}

/// Through bytes, which is how the watches decode these types: another deserializer would double their code.
fn typed<T: serde::de::DeserializeOwned>(field: &Field<'_>, value: &Value) -> Option<T> {
    serde_json::from_slice(value.to_string().as_bytes())
        .map_err(|error| field.invalid(&error.to_string()))
        .ok()
}

fn balanced_allocation(args: &Field<'_>, profile: &mut Profile) {
    if let Some(resources) = resources(&args.get("resources"), 1) {
        profile.balanced_resources = resources.into_iter().map(|(name, _)| name).collect();
    }
}

fn fit(args: &Field<'_>, profile: &mut Profile) {
    for entry in args.get("ignoredResources").items() {
        let Some(name) = entry.qualified_name() else { continue };
        if !is_extended(name) {
            entry.no_effect("only extended resources can be ignored");
            continue;
        }
        profile.ignored_resources.push(name.to_owned());
    }
    for entry in args.get("ignoredResourceGroups").items() {
        match entry.qualified_name() {
            Some(group) if group.contains('/') => entry.invalid("resource group name can't contain '/'"),
            group => profile.ignored_resource_groups.extend(group.map(str::to_owned)),
        }
    }
    let strategy = args.get("scoringStrategy").object("type resources requestedToCapacityRatio");
    if !strategy.is_set() {
        return;
    }
    if let Some(resources) = resources(&strategy.get("resources"), 100) {
        profile.scored_resources = resources;
    }
    let (kind, ratio) = (strategy.get("type"), strategy.get("requestedToCapacityRatio").object("shape"));
    kind.required_text();
    profile.strategy = match kind.one_of(&["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"]) {
        Some("RequestedToCapacityRatio") => Strategy::RequestedToCapacityRatio(shape(&ratio.get("shape"))),
        Some("MostAllocated") => Strategy::MostAllocated,
        _ => Strategy::LeastAllocated,
    };
    if ratio.is_set() && !matches!(profile.strategy, Strategy::RequestedToCapacityRatio(_)) {
        ratio.error(Cause::Forbidden, "may only be set when type is RequestedToCapacityRatio");
    }
}

/// Whether a qualified name is that of an extended resource.
pub(super) fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// Names and weights; `None` for the default.
fn resources(list: &Field<'_>, max_weight: u32) -> Option<Vec<(String, i64)>> {
    let mut resources = Vec::<(String, i64)>::new();
    for entry in list.items() {
        let entry = entry.object("name weight");
        let weight = entry.get("weight").integer(0..=max_weight).unwrap_or(0).max(1);
        let Some(name) = entry.get("name").qualified_name() else { continue };
        let is_standard =
            matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-");
        if resources.iter().any(|(other, _)| other == name) {
            entry.get("name").error(Cause::Duplicate, "");
        } else if !is_standard && !name.contains('/') {
            entry.no_effect(&format!("pods cannot request {name}"));
        }
        resources.push((name.to_owned(), weight.into()));
    }
    Some(resources).filter(|resources| !resources.is_empty())
}

fn shape(list: &Field<'_>) -> Vec<(i64, i64)> {
    let mut points = Vec::<(i64, i64)>::new();
    for point in list.items() {
        let point = point.object("utilization score");
        let utilization = point.get("utilization").integer(0..=100).unwrap_or(0).into();
        if points.last().is_some_and(|(before, _)| *before >= utilization) {
            point.get("utilization").invalid("values must be sorted in increasing order");
        }
        points.push((utilization, point.get("score").integer(0..=10).unwrap_or(0).into()));
    }
    if points.is_empty() {
        list.error(Cause::Required, "at least one point must be specified");
    }
    points
}

fn volume_binding(args: &Field<'_>, profile: &mut Profile) {
    profile.volume_timeout = args.get("bindTimeoutSeconds").seconds(0).unwrap_or(profile.volume_timeout);

    let points = args.get("shape");
    if !points.items().is_empty() {
        // Any points are accepted at 1.36, so an error here would stop the scheduler of a cluster that is raised.
        match points.try_read(shape) {
            Ok(points) => profile.storage_shape = points,
            Err(errors) => points.no_effect(&errors),
        }
    }
}

fn coscheduling(args: &Field<'_>, profile: &mut Profile) {
    // Zero stands for the default.
    let timeout = args.get("permitWaitingTimeSeconds").seconds(0).filter(|timeout| !timeout.is_zero());
    profile.group_timeout = timeout.unwrap_or(profile.group_timeout);
    for name in ["podGroupBackoffSeconds", "podGroupRejectPercentage"] {
        if args.get(name).integer(0..=MAX).is_some() {
            args.get(name).no_effect("a group is placed in one attempt, and backs off as a pod does");
        }
    }
}
