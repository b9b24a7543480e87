//! Converts requests and limits to cgroup settings and OOM scores. Upstream: `cm/helpers_linux.go`, `qos`.

use std::collections::HashMap;

use api::pod::{Amounts, Side, total};
use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use proto::cri::LinuxContainerResources;
use serde::{Deserialize, Serialize};

use crate::spec;

/// The kernel's default for the microseconds over which a CPU quota counts.
pub(crate) const DEFAULT_PERIOD: i64 = 100_000;
const MIN_QUOTA: i64 = 1_000;
pub(crate) const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;

/// CPU weight of a request in millicores.
pub(crate) fn shares(milli: i64) -> i64 {
    (milli.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES)
}

/// CPU time per `period` of a limit in millicores; 0 for none.
pub(crate) fn quota(milli: i64, period: i64) -> i64 {
    if milli == 0 { 0 } else { (milli.saturating_mul(period) / 1000).max(MIN_QUOTA) }
}

fn amount(amounts: &Amounts, name: &str) -> Option<Quantity> {
    amounts.get(name).copied()
}

/// The CPU in millicores and the memory in bytes of a container or a pod. A limit of 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Size {
    /// The limit stands in for a missing request.
    pub(crate) cpu_request: i64,
    pub(crate) cpu_limit: i64,
    pub(crate) memory_request: i64,
    pub(crate) memory_limit: i64,
}

impl Size {
    fn new(requests: &Amounts, limits: &Amounts) -> Self {
        let cpu_limit = amount(limits, "cpu").unwrap_or_default().milli();
        Self {
            cpu_request: amount(requests, "cpu").map_or(cpu_limit, Quantity::milli),
            cpu_limit,
            memory_request: amount(requests, "memory").unwrap_or_default().value(),
            memory_limit: amount(limits, "memory").unwrap_or_default().value(),
        }
    }

    /// The size of a container.
    pub(crate) fn of_container(pod_spec: &PodSpec, container: &Container) -> Self {
        let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
        Self::new(&api::pod::parsed(requests), &container_limits(pod_spec, container))
    }

    /// The size of the pod's cgroup.
    pub(crate) fn of_pod(pod_spec: &PodSpec) -> Self {
        Self::new(&total(pod_spec, Side::Requests), &pod_limits(pod_spec))
    }

    /// The smallest size that covers both.
    pub(crate) fn union(self, other: Self) -> Self {
        let limit = |one: i64, other: i64| if one.min(other) == 0 { 0 } else { one.max(other) };
        Self {
            cpu_request: self.cpu_request.max(other.cpu_request),
            cpu_limit: limit(self.cpu_limit, other.cpu_limit),
            memory_request: self.memory_request.max(other.memory_request),
            memory_limit: limit(self.memory_limit, other.memory_limit),
        }
    }

    /// The kernel's settings for a new cgroup.
    pub(crate) fn linux(self, period: i64) -> LinuxContainerResources {
        self.replacing(self, period)
    }

    /// The kernel's settings for a cgroup that has the size `before`: a limit that goes is lifted.
    pub(crate) fn replacing(self, before: Self, period: i64) -> LinuxContainerResources {
        let or_lifted = |limit: i64, before: i64| if limit == 0 && before != 0 { UNLIMITED } else { limit };
        LinuxContainerResources {
            cpu_period: period,
            cpu_quota: or_lifted(quota(self.cpu_limit, period), before.cpu_limit),
            cpu_shares: shares(self.cpu_request),
            memory_limit_in_bytes: or_lifted(self.memory_limit, before.memory_limit),
            ..LinuxContainerResources::default()
        }
    }
}

/// A container's limits, with the pod's for resources that it does not limit itself.
pub(crate) fn container_limits(pod_spec: &PodSpec, container: &Container) -> Amounts {
    let mut limits = declared_limits(pod_spec.resources.as_ref());
    limits.extend(declared_limits(container.resources.as_ref()));
    limits
}

/// The overhead of the pod's RuntimeClass, for CRI.
pub(crate) fn overhead(pod_spec: &PodSpec, period: i64) -> Option<LinuxContainerResources> {
    let overhead = api::pod::parsed(Some(pod_spec.overhead.as_ref()?));
    Some(Size::new(&overhead, &overhead).linux(period))
}

/// The pod's resources without its [`overhead`], for CRI.
pub(crate) fn without_overhead(pod_spec: &PodSpec, period: i64) -> LinuxContainerResources {
    Size::of_pod(&PodSpec { overhead: None, ..pod_spec.clone() }).linux(period)
}

/// The pod's limits: a resource has one only if the pod or each of its containers declares it.
pub(crate) fn pod_limits(pod_spec: &PodSpec) -> Amounts {
    let mut limits = total(pod_spec, Side::Limits);
    let of_pod = declared_limits(pod_spec.resources.as_ref());
    let mut declared = HashMap::<String, usize>::new();
    for container in spec::init_and_main(pod_spec) {
        for name in declared_limits(container.resources.as_ref()).into_keys() {
            *declared.entry(name).or_default() += 1;
        }
    }
    let all = spec::init_containers(pod_spec).len() + pod_spec.containers.len();
    limits.retain(|name, _| {
        of_pod.contains_key(name) || declared.get(name).copied().unwrap_or_default() == all
    });
    limits
}

/// The declared limits, without those of zero, which mean no limit.
fn declared_limits(resources: Option<&ResourceRequirements>) -> Amounts {
    let mut limits = api::pod::parsed(resources.and_then(|resources| resources.limits.as_ref()));
    limits.retain(|_, limit| !limit.is_zero());
    limits
}

/// Each container's equal part of the memory that the pod requests beyond its containers' requests.
fn shared_memory_request(pod_spec: &PodSpec) -> i64 {
    if pod_spec.resources.is_none() {
        return 0;
    }
    let memory =
        |pod_spec: &PodSpec| amount(&total(pod_spec, Side::Requests), "memory").unwrap_or_default().value();
    let surplus = memory(pod_spec) - memory(&PodSpec { resources: None, ..pod_spec.clone() });
    let containers = spec::init_containers(pod_spec).len() + pod_spec.containers.len();
    surplus.max(0) / i64::try_from(containers.max(1)).unwrap_or(i64::MAX)
}

/// The container's `oom_score_adj`, from -997 for the best protected to 1000.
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
    if spec::is_sidecar(container)
        && spec::init_containers(pod_spec).iter().any(|one| one.name == container.name)
    {
        // A sidecar is killed no sooner than the main containers.
        own = own.min(score(pod_spec.containers.iter().map(memory).min().unwrap_or_default()));
    }
    own.clamp(BEST_EFFORT + GUARANTEED, BEST_EFFORT - 1)
}

/// What a pod takes of each resource: millicores of CPU, else whole units.
#[derive(Clone, Debug)]
pub(crate) struct Requests(Amounts);

impl Requests {
    pub(crate) fn of(pod: &Pod) -> Self {
        let mut amounts = total(spec::of(pod), Side::Requests);
        amounts.insert("pods".to_owned(), Quantity::from_value(1));
        Self(amounts)
    }

    pub(crate) fn get(&self, resource: &str) -> i64 {
        self.0.get(resource).map_or(0, |quantity| units(resource, *quantity))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }
}

/// Millicores of CPU, and whole units of anything else.
pub(crate) fn units(resource: &str, quantity: Quantity) -> i64 {
    if resource == "cpu" { quantity.milli() } else { quantity.value() }
}

/// Lifts a limit, where 0 leaves it as it is.
pub(crate) const UNLIMITED: i64 = -1;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn millicores_become_weights_and_quotas_as_upstream() {
        assert_eq!([shares(0), shares(1), shares(100), shares(1000)], [2, 2, 102, 1024]);
        assert_eq!([quota(250, 10_000), quota(50, 10_000)], [2500, 1000]);
        let quota = |milli| quota(milli, DEFAULT_PERIOD);
        assert_eq!([quota(0), quota(5), quota(250), quota(2000)], [0, 1000, 25_000, 200_000]);
        assert!(shares(i64::MAX) == MAX_SHARES && quota(i64::MAX) > 0, "any quantity is valid in a limit");
    }

    #[test]
    fn the_oom_score_depends_on_the_qos_class() {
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
        assert_eq!(Size::of_pod(&spec).memory_limit, 0);
    }
}
