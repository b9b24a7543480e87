//! Requests and limits as the kernel knows them.

use api::pod::{Amounts, Side, total};
use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};

use crate::cri::message::LinuxContainerResources;
use crate::pods::spec;

/// Microseconds over which a CPU quota counts.
pub(crate) const PERIOD: i64 = 100_000;
const LEAST_QUOTA: i64 = 1_000;
const LEAST_SHARES: i64 = 2;
const MOST_SHARES: i64 = 262_144;

/// CPU weight of a request in millicores.
pub(crate) fn shares(milli: i64) -> i64 {
    (milli.saturating_mul(1024) / 1000).clamp(LEAST_SHARES, MOST_SHARES)
}

/// CPU time per [`PERIOD`] of a limit in millicores; 0 for none.
pub(crate) fn quota(milli: i64) -> i64 {
    if milli == 0 { 0 } else { (milli.saturating_mul(PERIOD) / 1000).max(LEAST_QUOTA) }
}

fn amount(amounts: &Amounts, name: &str) -> Option<Quantity> {
    amounts.get(name).copied()
}

/// The kernel's settings for requests and limits; a CPU limit stands in for a missing request.
pub(crate) fn linux(requests: &Amounts, limits: &Amounts) -> LinuxContainerResources {
    let limit = amount(limits, "cpu").unwrap_or_default().milli();
    let request = amount(requests, "cpu").map_or(limit, Quantity::milli);
    LinuxContainerResources {
        cpu_period: PERIOD,
        cpu_quota: quota(limit),
        cpu_shares: shares(request),
        memory_limit_in_bytes: amount(limits, "memory").unwrap_or_default().value(),
        ..LinuxContainerResources::default()
    }
}

/// The kernel's settings for one container.
pub(crate) fn of_container(
    pod_spec: &PodSpec,
    container: &Container,
    oom_score_adj: i64,
) -> LinuxContainerResources {
    let own = container.resources.as_ref();
    let requests = api::pod::parsed(own.and_then(|resources| resources.requests.as_ref()));
    // A container without a limit of its own is bound by its pod's.
    let mut limits = declared_limits(pod_spec.resources.as_ref());
    limits.extend(declared_limits(own));
    LinuxContainerResources { oom_score_adj, ..linux(&requests, &limits) }
}

/// The kernel's settings for the whole pod: what its cgroup gets.
pub(crate) fn of_pod(pod_spec: &PodSpec) -> LinuxContainerResources {
    linux(&total(pod_spec, Side::Requests), &pod_limits(pod_spec))
}

/// A limit holds for the pod only if it declares one itself or each of its containers does.
pub(crate) fn pod_limits(pod_spec: &PodSpec) -> Amounts {
    let mut limits = total(pod_spec, Side::Limits);
    let of_pod = declared_limits(pod_spec.resources.as_ref());
    limits.retain(|name, _| {
        let declares =
            |container: &Container| declared_limits(container.resources.as_ref()).contains_key(name);
        of_pod.contains_key(name) || spec::init(pod_spec).iter().chain(&pod_spec.containers).all(declares)
    });
    limits
}

/// A limit of zero is no limit.
fn declared_limits(resources: Option<&ResourceRequirements>) -> Amounts {
    let mut limits = api::pod::parsed(resources.and_then(|resources| resources.limits.as_ref()));
    limits.retain(|_, limit| !limit.is_zero());
    limits
}

/// Each container's equal part of the memory that the pod requests beyond its containers' requests.
fn shared_memory_request(pod_spec: &PodSpec) -> i64 {
    let memory =
        |pod_spec: &PodSpec| amount(&total(pod_spec, Side::Requests), "memory").unwrap_or_default().value();
    let surplus = memory(pod_spec) - memory(&PodSpec { resources: None, ..pod_spec.clone() });
    let containers = spec::init(pod_spec).len() + pod_spec.containers.len();
    surplus.max(0) / i64::try_from(containers.max(1)).unwrap_or(i64::MAX)
}

/// How readily the kernel kills a container's processes when memory runs out, from -997 for the
/// best protected to 1000.
pub(crate) fn oom_score_adj(pod_spec: &PodSpec, qos: &str, container: &Container, node_memory: i64) -> i64 {
    const GUARANTEED: i64 = -997;
    const BEST_EFFORT: i64 = 1000;
    let is_critical = pod_spec.priority_class_name.as_deref() == Some("system-node-critical");
    if is_critical || qos == "Guaranteed" {
        return GUARANTEED;
    }
    if qos == "BestEffort" {
        return BEST_EFFORT;
    }
    let memory = |container: &Container| {
        let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
        amount(&api::pod::parsed(requests), "memory").unwrap_or_default().value()
    };
    let shared = shared_memory_request(pod_spec);
    let score =
        |request: i64| BEST_EFFORT - request.saturating_add(shared).saturating_mul(1000) / node_memory.max(1);
    let mut own = score(memory(container));
    if spec::is_sidecar(container) && spec::init(pod_spec).iter().any(|one| one.name == container.name) {
        // A sidecar is killed no sooner than what it serves.
        own = own.min(score(pod_spec.containers.iter().map(memory).min().unwrap_or_default()));
    }
    own.clamp(BEST_EFFORT + GUARANTEED, BEST_EFFORT - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn millicores_become_weights_and_quotas_as_upstream() {
        assert_eq!([shares(0), shares(1), shares(100), shares(1000)], [2, 2, 102, 1024]);
        assert_eq!([quota(0), quota(5), quota(250), quota(2000)], [0, 1000, 25_000, 200_000]);
        assert!(shares(i64::MAX) == MOST_SHARES && quota(i64::MAX) > 0, "any quantity is valid in a limit");
    }

    #[test]
    fn who_asks_for_more_memory_is_killed_later() {
        let spec = PodSpec::default();
        let plain = Container::default();
        assert_eq!(oom_score_adj(&spec, "Guaranteed", &plain, 1 << 30), -997);
        assert_eq!(oom_score_adj(&spec, "BestEffort", &plain, 1 << 30), 1000);
        assert_eq!(oom_score_adj(&spec, "Burstable", &plain, 1 << 30), 999);
    }

    #[test]
    fn a_pod_level_request_protects_all_containers() {
        let spec = json!({"resources": {"requests": {"memory": "500"}},
            "containers": [{"name": "a", "resources": {"requests": {"memory": "100"}}}, {"name": "b"}]});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        assert_eq!(
            [0, 1].map(|index| oom_score_adj(&spec, "Burstable", &spec.containers[index], 1000)),
            [700, 800]
        );
    }

    #[test]
    fn a_container_with_a_limit_of_zero_is_not_bound_by_its_neighbours() {
        let containers =
            ["0", "64Mi"].map(|limit| json!({"name": "c", "resources": {"limits": {"memory": limit}}}));
        let spec = serde_json::from_value(json!({"containers": containers})).unwrap();
        assert_eq!(of_pod(&spec).memory_limit_in_bytes, 0);
    }
}
