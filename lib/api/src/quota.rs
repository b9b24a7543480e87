//! Resource quota usage (upstream's quota evaluators), shared by admission and the quota controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, PodAffinityTerm, ResourceQuotaSpec, ScopedResourceSelectorRequirement,
    Service,
};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    LabelSelector, LabelSelectorRequirement, OwnerReference,
};
use serde_json::Value;

use crate::decode::from_value;
use crate::pod::{Amounts, Side, parsed, total};
use crate::quantity::Quantity;
use crate::selector::Labels;

const ONE: i64 = 1;
/// The legacy annotation for a claim's storage class.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const CLASS_SUFFIX: &str = ".storageclass.storage.k8s.io/";
const DEVICES_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// Every DeviceClass is an extended resource under this prefix.
const IMPLICIT_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// Marks the ResourceClaim that a scheduler generates for a pod's extended resources.
const EXTENDED_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// The maximum number of devices allocated to one claim; a request for all devices is charged this.
const MAX_DEVICES: i64 = 32;

/// The usage of a stored object of any resource; `None` if it is outside the quota's scopes.
pub fn usage(
    spec: &ResourceQuotaSpec,
    group: &str,
    resource: &str,
    value: &Value,
    now: Timestamp,
) -> Option<Amounts> {
    match (group, resource) {
        ("", "pods") => from_value::<Pod>(value).ok().filter(|it| covers(spec, it)).map(|it| pod(&it, now)),
        ("", "persistentvolumeclaims") => from_value::<PersistentVolumeClaim>(value)
            .ok()
            .filter(|it| covers_claim(spec, it))
            .map(|it| claim(&it)),
        _ if is_scoped(spec) => None,
        ("", "services") => from_value::<Service>(value).ok().map(|it| service(&it)),
        ("resource.k8s.io", "resourceclaims") => {
            from_value::<ResourceClaim>(value).ok().map(|it| resource_claim(&it))
        }
        _ => Some(object(group, resource)),
    }
}

/// The group and resource whose objects count towards a key of `spec.hard`.
pub fn limited_resource(name: &str) -> (&str, &str) {
    if let Some(counted) = name.strip_prefix("count/") {
        let (resource, group) = counted.split_once('.').unwrap_or((counted, ""));
        return (group, resource);
    }
    match name {
        "configmaps" | "replicationcontrollers" | "resourcequotas" | "secrets" => ("", name),
        "services" | "services.loadbalancers" | "services.nodeports" => ("", "services"),
        "persistentvolumeclaims" | "requests.storage" => ("", "persistentvolumeclaims"),
        _ if name.contains(CLASS_SUFFIX) => ("", "persistentvolumeclaims"),
        _ if name.ends_with(DEVICES_SUFFIX) => ("resource.k8s.io", "resourceclaims"),
        _ => ("", "pods"),
    }
}

/// Whether a resource's objects count towards a key of `spec.hard`. Both pods and ResourceClaims use extended resources.
pub fn counts_towards(group: &str, resource: &str, name: &str) -> bool {
    limited_resource(name) == (group, resource)
        || ((group, resource) == ("resource.k8s.io", "resourceclaims") && is_extended_resource(name))
}

/// Whether a key of `spec.hard` limits an extended resource, as `requests.example.com/gpu` does.
pub fn is_extended_resource(name: &str) -> bool {
    name.starts_with("requests.") && name.contains('/') && limited_resource(name) == ("", "pods")
}

/// The name under which objects of a resource are counted, as `count/deployments.apps`.
fn count_name(group: &str, resource: &str) -> String {
    if group.is_empty() { format!("count/{resource}") } else { format!("count/{resource}.{group}") }
}

/// The object count usage of one object. Some core resources are also counted under their plain name.
pub fn object(group: &str, resource: &str) -> Amounts {
    let mut usage = Amounts::from([(count_name(group, resource), Quantity::from_value(ONE))]);
    if group.is_empty()
        && matches!(resource, "configmaps" | "replicationcontrollers" | "resourcequotas" | "secrets")
    {
        usage.insert(resource.to_owned(), Quantity::from_value(ONE));
    }
    usage
}

/// The usage of a pod. One that has terminated, or is past its deletion grace period, counts only in `count/pods`.
pub fn pod(pod: &Pod, now: Timestamp) -> Amounts {
    let mut usage = object("", "pods");
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let grace = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
    let deleted = pod.metadata.deletion_timestamp.as_ref();
    let is_overdue = deleted.and_then(|time| time.0.checked_add(grace).ok()).is_some_and(|end| now > end);
    let Some(spec) =
        pod.spec.as_ref().filter(|_| !matches!(phase, Some("Succeeded" | "Failed")) && !is_overdue)
    else {
        return usage;
    };
    usage.insert("pods".to_owned(), Quantity::from_value(ONE));
    for (name, amount) in total(spec, Side::Requests) {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-") {
            usage.insert(name.clone(), amount);
        }
        usage.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in total(spec, Side::Limits) {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") {
            usage.insert(format!("limits.{name}"), amount);
        }
    }
    usage
}

/// The usage of a Service.
pub fn service(service: &Service) -> Amounts {
    let mut usage = object("", "services");
    usage.insert("services".to_owned(), Quantity::from_value(ONE));
    let Some(spec) = service.spec.as_ref() else { return usage };
    let ports = i64::try_from(spec.ports.as_ref().map_or(0, Vec::len)).unwrap_or(i64::MAX);
    let with_node_ports = match spec.type_.as_deref() {
        Some("NodePort") => ports,
        Some("LoadBalancer") => {
            usage.insert("services.loadbalancers".to_owned(), Quantity::from_value(ONE));
            if spec.allocate_load_balancer_node_ports == Some(false) {
                let taken =
                    spec.ports.iter().flatten().filter(|port| port.node_port.unwrap_or(0) != 0).count();
                i64::try_from(taken).unwrap_or(i64::MAX)
            } else {
                ports
            }
        }
        _ => 0,
    };
    usage.insert("services.nodeports".to_owned(), Quantity::from_value(with_node_ports));
    usage
}

/// The usage of a PersistentVolumeClaim, in total and for its storage class.
pub fn claim(claim: &PersistentVolumeClaim) -> Amounts {
    let mut usage = object("", "persistentvolumeclaims");
    usage.insert("persistentvolumeclaims".to_owned(), Quantity::from_value(ONE));
    let spec = claim.spec.as_ref();
    let requests =
        spec.and_then(|spec| spec.resources.as_ref()).and_then(|resources| resources.requests.as_ref());
    // A request that was lowered during an expansion frees nothing that is already allocated.
    let allocated = claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref());
    let storage = parsed(requests).get("storage").max(parsed(allocated).get("storage")).copied();
    usage.extend(storage.map(|storage| ("requests.storage".to_owned(), storage)));
    let annotated =
        claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(CLASS_ANNOTATION));
    let class = annotated.or_else(|| spec.and_then(|spec| spec.storage_class_name.as_ref()));
    if let Some(class) = class.filter(|class| !class.is_empty()) {
        usage.insert(format!("{class}{CLASS_SUFFIX}persistentvolumeclaims"), Quantity::from_value(ONE));
        usage.extend(storage.map(|storage| (format!("{class}{CLASS_SUFFIX}requests.storage"), storage)));
    }
    usage
}

/// The usage of a ResourceClaim by device class. Among a request's alternatives, the largest in each class counts.
fn resource_claim(claim: &ResourceClaim) -> Amounts {
    let mut usage = object("resource.k8s.io", "resourceclaims");
    for request in claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten()) {
        let exact = request.exactly.iter().map(|it| (&it.device_class_name, &it.allocation_mode, it.count));
        let alternatives = request
            .first_available
            .iter()
            .flatten()
            .map(|it| (&it.device_class_name, &it.allocation_mode, it.count));
        let mut largest = BTreeMap::new();
        for (class, mode, count) in exact.chain(alternatives) {
            let count = if mode.as_deref() == Some("All") { MAX_DEVICES } else { count.unwrap_or(ONE) };
            let known = largest.entry(class).or_insert(count);
            *known = count.max(*known);
        }
        for (class, count) in largest {
            let sum = usage.entry(format!("{class}{DEVICES_SUFFIX}")).or_default();
            *sum = *sum + Quantity::from_value(count);
        }
    }
    usage
}

/// The usage of ResourceClaims under the extended resource names of their classes (KEP-5004), which [`usage`] omits.
///
/// `pod_usage` gives what a claim's [`requesting_pod`] is charged itself. That is deducted once for each pod, however
/// many claims name it.
pub fn extended_resources(
    claims: &[Arc<ResourceClaim>],
    classes: &[Arc<DeviceClass>],
    pod_usage: impl Fn(&OwnerReference) -> Option<Amounts>,
) -> Amounts {
    let explicit_names: BTreeMap<&str, &String> = classes
        .iter()
        .filter_map(|class| class.metadata.name.as_deref().zip(class.spec.extended_resource_name.as_ref()))
        .collect();
    let mut credits = BTreeMap::<&str, Amounts>::new();
    let mut usage = Amounts::new();

    for claim in claims {
        let mut no_credit = Amounts::new();
        let credit = match requesting_pod(claim) {
            Some(owner) => {
                credits.entry(owner.uid.as_str()).or_insert_with(|| pod_usage(owner).unwrap_or_default())
            }
            None => &mut no_credit,
        };

        for (name, count) in resource_claim(claim) {
            let Some(class) = name.strip_suffix(DEVICES_SUFFIX) else { continue };
            let explicit = explicit_names.get(class).map(|name| format!("requests.{name}"));
            for name in explicit.into_iter().chain([format!("requests.{IMPLICIT_PREFIX}{class}")]) {
                let left = credit.entry(name.clone()).or_default();
                let deducted = count.min(*left);
                *left = *left - deducted;

                let sum = usage.entry(name).or_default();
                *sum = *sum + (count - deducted);
            }
        }
    }
    usage
}

/// The pod for whose extended resources a claim says that it was generated. Any author of a claim can say so.
pub fn requesting_pod(claim: &ResourceClaim) -> Option<&OwnerReference> {
    let is_generated = claim.metadata.annotations.as_ref()?.get(EXTENDED_ANNOTATION)? == "true";
    let owner =
        claim.metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))?;
    (is_generated && owner.api_version == "v1" && owner.kind == "Pod").then_some(owner)
}

/// The VolumeAttributesClasses that a claim has or is moving to.
pub fn attributes_classes(claim: &PersistentVolumeClaim) -> Vec<&String> {
    let (spec, status) = (claim.spec.as_ref(), claim.status.as_ref());
    let target = status.and_then(|status| status.modify_volume_status.as_ref());
    let names = [
        spec.and_then(|spec| spec.volume_attributes_class_name.as_ref()),
        status.and_then(|status| status.current_volume_attributes_class_name.as_ref()),
        target.and_then(|target| target.target_volume_attributes_class_name.as_ref()),
    ];
    names.into_iter().flatten().filter(|name| !name.is_empty()).collect()
}

/// Whether the quota has scopes; it then counts only pods or PersistentVolumeClaims.
pub fn is_scoped(spec: &ResourceQuotaSpec) -> bool {
    scopes(spec).next().is_some()
}

/// Whether a PersistentVolumeClaim is within the quota's scopes.
pub fn covers_claim(spec: &ResourceQuotaSpec, claim: &PersistentVolumeClaim) -> bool {
    let classes = attributes_classes(claim);
    let matches = |scope: &ScopedResourceSelectorRequirement| {
        classes.iter().any(|class| selects(scope, class)) || classes.is_empty() && selects(scope, "")
    };
    scopes(spec).all(|scope| scope.scope_name == "VolumeAttributesClass" && matches(&scope))
}

/// Whether a pod is within the quota's scopes.
pub fn covers(spec: &ResourceQuotaSpec, pod: &Pod) -> bool {
    // A quota may repeat a scope; those that depend only on the pod are evaluated once.
    let mut seen = BTreeSet::new();
    scopes(spec)
        .filter(|scope| scope.scope_name == "PriorityClass" || seen.insert(scope.scope_name.clone()))
        .all(|scope| pod_matches_scope(&scope, pod))
}

fn scopes(spec: &ResourceQuotaSpec) -> impl Iterator<Item = ScopedResourceSelectorRequirement> {
    let named = spec.scopes.iter().flatten().map(|name| ScopedResourceSelectorRequirement {
        scope_name: name.clone(),
        operator: "Exists".to_owned(),
        values: None,
    });
    let selected =
        spec.scope_selector.iter().filter_map(|selector| selector.match_expressions.clone()).flatten();
    named.chain(selected)
}

fn pod_matches_scope(scope: &ScopedResourceSelectorRequirement, pod: &Pod) -> bool {
    let Some(spec) = pod.spec.as_ref() else { return false };
    let is_best_effort = || total(spec, Side::Requests).is_empty() && total(spec, Side::Limits).is_empty();
    let class = spec.priority_class_name.as_deref().unwrap_or_default();
    match scope.scope_name.as_str() {
        "Terminating" => spec.active_deadline_seconds.is_some(),
        "NotTerminating" => spec.active_deadline_seconds.is_none(),
        "BestEffort" => is_best_effort(),
        "NotBestEffort" => !is_best_effort(),
        "PriorityClass" => selects(scope, class),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(pod),
        _ => false,
    }
}

/// Whether the scope selects a class name; an empty name stands for no class.
fn selects(scope: &ScopedResourceSelectorRequirement, class: &str) -> bool {
    let requirement = LabelSelectorRequirement {
        key: scope.scope_name.clone(),
        operator: scope.operator.clone(),
        values: scope.values.clone(),
    };
    let selector = LabelSelector { match_expressions: Some(vec![requirement]), match_labels: None };
    let labels = Some(class)
        .filter(|class| !class.is_empty())
        .map(|class| (scope.scope_name.clone(), class.to_owned()));
    let labels: BTreeMap<_, _> = labels.into_iter().collect();
    Labels::from_object(&selector).is_ok_and(|selector| selector.matches(&labels))
}

/// Whether the pod has an affinity or anti-affinity term for other namespaces.
fn has_cross_namespace_affinity(pod: &Pod) -> bool {
    let Some(affinity) = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()) else { return false };
    let affine = affinity.pod_affinity.iter().flat_map(|affine| {
        let preferred = affine.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        let required = affine.required_during_scheduling_ignored_during_execution.iter().flatten();
        required.chain(preferred.map(|term| &term.pod_affinity_term))
    });
    let anti_affine = affinity.pod_anti_affinity.iter().flat_map(|anti_affine| {
        let preferred = anti_affine.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        let required = anti_affine.required_during_scheduling_ignored_during_execution.iter().flatten();
        required.chain(preferred.map(|term| &term.pod_affinity_term))
    });
    let crosses = |term: &PodAffinityTerm| {
        term.namespace_selector.is_some() || term.namespaces.as_ref().is_some_and(|names| !names.is_empty())
    };
    affine.chain(anti_affine).any(crosses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn texts(usage: Amounts) -> Vec<String> {
        usage.into_iter().map(|(name, amount)| format!("{name}={amount}")).collect()
    }

    #[test]
    fn a_running_pod_uses_what_it_asks_for() {
        let resources = json!({"requests": {"cpu": "100m", "example.com/gpu": 1}, "limits": {"cpu": 1}});
        let spec = json!({"containers": [{"name": "c", "resources": resources}]});
        let running: Pod = crate::decode::from_value(&json!({"metadata": {}, "spec": spec})).unwrap();
        let expected = [
            "count/pods=1",
            "cpu=100m",
            "limits.cpu=1",
            "pods=1",
            "requests.cpu=100m",
            "requests.example.com/gpu=1",
        ];
        assert_eq!(texts(pod(&running, Timestamp::UNIX_EPOCH)), expected);
        let ended =
            crate::decode::from_value(&json!({"metadata": {}, "spec": spec, "status": {"phase": "Failed"}}))
                .unwrap();
        assert_eq!(texts(pod(&ended, Timestamp::UNIX_EPOCH)), ["count/pods=1"]);
    }

    #[test]
    fn scopes_pick_their_pods() {
        let pod: Pod =
            crate::decode::from_value(&json!({"spec": {"containers": [], "priorityClassName": "high"}}))
                .unwrap();
        let covers = |spec| covers(&crate::decode::from_value(&spec).unwrap(), &pod);
        assert!(covers(json!({"scopes": ["BestEffort", "NotTerminating"]})));
        assert!(!covers(json!({"scopes": ["BestEffort", "Terminating"]})));
        let class = |operator: &str, values| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
        assert!(
            covers(class("In", json!(["high"])))
                && !covers(class("NotIn", json!(["high"])))
                && covers(class("Exists", json!(null)))
        );
    }

    #[test]
    fn a_load_balancer_counts_with_its_node_ports() {
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}, {"port": 443}]});
        let usage = service(&crate::decode::from_value(&json!({"spec": spec})).unwrap());
        assert_eq!(
            texts(usage),
            ["count/services=1", "services=1", "services.loadbalancers=1", "services.nodeports=2"]
        );
    }

    #[test]
    fn a_claim_counts_in_the_scope_of_its_attributes_class() {
        let scope = json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]});
        let quota =
            crate::decode::from_value(&json!({"scopeSelector": {"matchExpressions": [scope]}})).unwrap();
        let storage = |class: &str, status: Value| {
            let spec =
                json!({"volumeAttributesClassName": class, "resources": {"requests": {"storage": "5"}}});
            let claim = json!({"spec": spec, "status": status});
            usage(&quota, "", "persistentvolumeclaims", &claim, Timestamp::UNIX_EPOCH)
                .map(|used| used["requests.storage"].value())
        };
        assert_eq!(storage("gold", json!({})), Some(5));
        assert_eq!(storage("tin", json!({})), None);
        assert_eq!(storage("tin", json!({"currentVolumeAttributesClassName": "gold"})), Some(5));
        assert_eq!(storage("gold", json!({"allocatedResources": {"storage": "8"}})), Some(8));
    }

    #[test]
    fn claims_use_extended_resources_beyond_what_their_pod_is_charged() {
        let names = ["requests.example.com/gpu", "requests.deviceclass.resource.kubernetes.io/gpu"];
        let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}});
        let classes = [Arc::new(from_value::<DeviceClass>(&class).unwrap())];
        let claim = |count: i64, generated: &str, uid: &str| {
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true});
            let metadata =
                json!({"annotations": {EXTENDED_ANNOTATION: generated}, "ownerReferences": [owner]});
            let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": count}});
            let claim = json!({"metadata": metadata, "spec": {"devices": {"requests": [request]}}});
            Arc::new(from_value::<ResourceClaim>(&claim).unwrap())
        };
        let pod_usage = |owner: &OwnerReference| {
            (owner.uid == "u").then(|| Amounts::from([(names[0].to_owned(), Quantity::from_value(2))]))
        };

        for (claims, expected) in [
            (vec![claim(2, "false", "u")], [2, 2]),
            (vec![claim(2, "true", "u")], [0, 2]),
            (vec![claim(2, "true", "deleted")], [2, 2]),
            (vec![claim(2, "true", "u"), claim(2, "true", "u")], [2, 4]),
            (vec![claim(4, "true", "u"), claim(1, "false", "u")], [3, 5]),
        ] {
            let used = extended_resources(&claims, &classes, pod_usage);
            assert_eq!(names.map(|name| used[name].value()), expected);
        }
    }

    #[test]
    fn devices_count_by_class() {
        let requests = json!([
            {"name": "a", "exactly": {"deviceClassName": "gpu", "count": 2}},
            {"name": "b", "firstAvailable": [
                {"name": "x", "deviceClassName": "gpu", "count": 3},
                {"name": "y", "deviceClassName": "gpu", "count": 1},
                {"name": "z", "deviceClassName": "nic", "allocationMode": "All"},
            ]},
        ]);
        let used = resource_claim(
            &crate::decode::from_value(&json!({"spec": {"devices": {"requests": requests}}})).unwrap(),
        );
        assert!(used.keys().all(|name| limited_resource(name) == ("resource.k8s.io", "resourceclaims")));
        assert_eq!(
            texts(used)[1..],
            ["gpu.deviceclass.resource.k8s.io/devices=5", "nic.deviceclass.resource.k8s.io/devices=32"]
        );
    }
}
