//! What a pod occupies, also while it is resized (KEP-1287).

use std::collections::BTreeMap;

use api::Release;
use api::pod::{Amounts, Side, parsed, total};
use k8s_openapi::api::core::v1::{Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// What scores assume of a container that does not request these, so that such pods spread as well.
const DEFAULT_REQUESTS: [(&str, &str); 2] = [("cpu", "100m"), ("memory", "200Mi")];

/// Which of a container's requests count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Desired,
    Allocated,
    Applied,
    /// The largest of the other three.
    Largest,
}

/// The pod's requests, each the largest of what is desired, allocated and applied. The desired
/// amounts of an infeasible resize do not count: the node will never grant them.
pub(super) fn effective(pod: &Pod) -> Amounts {
    peak(pod, Release::served(), |_| {})
}

/// The pod's requests as scores count them, with defaults for missing ones.
pub(super) fn scored(pod: &Pod) -> Amounts {
    peak(pod, Release::served(), |spec| {
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
            for (name, amount) in DEFAULT_REQUESTS {
                requests.entry(name.to_owned()).or_insert_with(|| Quantity(amount.to_owned()));
            }
        }
    })
}

/// From 1.37, the largest of the pod's totals counts, so that CPU which moves between containers counts once. Before,
/// each container counts with its own largest amount.
fn peak(pod: &Pod, release: Release, complete: fn(&mut PodSpec)) -> Amounts {
    let stages: &[Stage] = if release >= Release::V1_37 {
        &[Stage::Desired, Stage::Allocated, Stage::Applied]
    } else {
        &[Stage::Largest]
    };

    let mut peak = Amounts::new();
    for stage in stages {
        let mut spec = resized(pod, *stage);
        complete(&mut spec);
        for (name, amount) in total(&spec, Side::Requests) {
            let largest = peak.entry(name).or_insert(amount);
            *largest = amount.max(*largest);
        }
    }
    peak
}

fn resized(pod: &Pod, stage: Stage) -> PodSpec {
    let mut spec = pod.spec.clone().unwrap_or_default();
    let Some(status) = &pod.status else { return spec };
    let mut conditions = status.conditions.iter().flatten();
    let is_infeasible =
        conditions.any(|one| one.type_ == "PodResizePending" && one.reason.as_deref() == Some("Infeasible"));
    let statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let statuses: BTreeMap<_, _> = statuses.map(|one| (&one.name, one)).collect();
    let init = spec.init_containers.iter_mut().flatten();
    let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    for container in spec.containers.iter_mut().chain(sidecars) {
        let Some(found) = statuses.get(&container.name) else { continue };
        let desired = container.resources.get_or_insert_default().requests.get_or_insert_default();
        apply_status(
            desired,
            found.allocated_resources.as_ref(),
            found.resources.as_ref(),
            is_infeasible,
            stage,
        );
    }
    if let Some(desired) = spec.resources.as_mut().and_then(|resources| resources.requests.as_mut()) {
        let declared = desired.clone();
        apply_status(
            desired,
            status.allocated_resources.as_ref(),
            status.resources.as_ref(),
            is_infeasible,
            stage,
        );
        desired.retain(|name, _| declared.contains_key(name));
    }
    spec
}

type Requests = BTreeMap<String, Quantity>;

fn apply_status(
    desired: &mut Requests,
    allocated: Option<&Requests>,
    applied: Option<&ResourceRequirements>,
    is_infeasible: bool,
    stage: Stage,
) {
    // The status counts only once the kubelet reports what is applied.
    let Some(applied) = applied else { return };
    if is_infeasible {
        // The only resources that a resize can change.
        desired.retain(|name, _| name != "cpu" && name != "memory");
    }

    let allocated = allocated.filter(|_| stage != Stage::Desired);
    let applied = applied.requests.as_ref().filter(|_| matches!(stage, Stage::Applied | Stage::Largest));
    for reported in allocated.into_iter().chain(applied) {
        let before = parsed(Some(desired));
        for (name, amount) in parsed(Some(reported)) {
            if stage != Stage::Largest || before.get(&name).is_none_or(|before| *before < amount) {
                desired.insert(name.clone(), reported[&name].clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resized_pod_occupies_the_most_that_it_has_or_may_get() {
        for (desired, allocated, applied, reason, expected) in [
            ("1", "3", "2", "", 3),
            ("1", "1", "2", "", 2),
            ("4", "1", "1", "Deferred", 4),
            ("4", "1", "1", "Infeasible", 1),
        ] {
            let status = json!({"name": "c", "allocatedResources": {"cpu": allocated}, "resources": {"requests": {"cpu": applied}}});
            let pod = json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": desired}}}]},
                "status": {"containerStatuses": [status], "conditions": [{"type": "PodResizePending", "reason": reason}]},
            });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            for release in Release::ALL {
                assert_eq!(peak(&pod, *release, |_| {})["cpu"].value(), expected, "{release}");
            }
        }
    }

    #[test]
    fn cpu_that_moves_between_containers_counts_once_from_1_37() {
        let container =
            |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let pod = json!({
            "spec": {"containers": [container("a", "1"), container("b", "3")]},
            "status": {"containerStatuses": [container("a", "3"), container("b", "1")]},
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();

        let counted =
            [Release::V1_36, Release::V1_37].map(|release| peak(&pod, release, |_| {})["cpu"].value());
        assert_eq!(counted, [6, 4]);
    }

    #[test]
    fn of_init_containers_only_a_sidecar_counts_by_its_status() {
        let applied = json!({"requests": {"cpu": "3"}});
        for (policy, applied, expected) in
            [(Some("Always"), Some(&applied), 3), (Some("Always"), None, 1), (None, Some(&applied), 1)]
        {
            let container =
                json!({"name": "c", "restartPolicy": policy, "resources": {"requests": {"cpu": "1"}}});
            let status = json!({"name": "c", "allocatedResources": {"cpu": "2"}, "resources": applied});
            let pod = json!({"spec": {"initContainers": [container]}, "status": {"initContainerStatuses": [status]}});
            assert_eq!(effective(&serde_json::from_value(pod).unwrap())["cpu"].value(), expected);
        }
    }

    #[test]
    fn scores_assume_a_request_for_each_container_that_has_none() {
        let with = |requests| json!({"name": "c", "resources": {"requests": requests}});
        let containers = [with(json!({"cpu": "1", "memory": "0"})), with(json!({}))];
        let amounts = scored(&serde_json::from_value(json!({"spec": {"containers": containers}})).unwrap());
        assert_eq!((amounts["cpu"].milli(), amounts["memory"].value()), (1100, 200 << 20));
    }
}
