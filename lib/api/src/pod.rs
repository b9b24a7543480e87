//! A pod's effective resource requests and limits (upstream's `PodRequests` and `PodLimits`).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use crate::quantity::Quantity;

/// The annotation that marks a mirror pod.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// A `ResourceList`: quantities by resource name, as `cpu` or `example.com/gpu`.
pub type Amounts = BTreeMap<String, Quantity>;

/// Selects requests or limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// `resources.requests`, which scheduling and quota count.
    Requests,
    /// `resources.limits`.
    Limits,
}

/// The pod's peak requests or limits: all containers at once, or one init container with the sidecars started before
/// it. Pod-level resources replace that sum, and overhead is added (KEP-753, KEP-2837).
pub fn total(spec: &PodSpec, side: Side) -> Amounts {
    let mut running = Amounts::new();
    for container in &spec.containers {
        add_into(&mut running, &amounts(container, side));
    }
    let mut sidecars = Amounts::new();
    let mut starting = Amounts::new();
    for container in spec.init_containers.iter().flatten() {
        let is_sidecar = container.restart_policy.as_deref() == Some("Always");
        // Only the resources that this container names can reach a new peak.
        let mut peak = amounts(container, side);
        for (name, amount) in &mut peak {
            *amount = *amount + sidecars.get(name).copied().unwrap_or_default();
        }
        max_into(&mut starting, &peak);
        if is_sidecar {
            sidecars.extend(peak);
        }
    }
    add_into(&mut running, &sidecars);
    max_into(&mut running, &starting);
    if let Some(declared) = &spec.resources {
        let list = if side == Side::Requests { &declared.requests } else { &declared.limits };
        running.extend(parsed(list.as_ref()));
    }
    add_into(&mut running, &parsed(spec.overhead.as_ref()));
    running
}

fn amounts(container: &Container, side: Side) -> Amounts {
    let Some(resources) = &container.resources else { return Amounts::new() };
    parsed(if side == Side::Requests { resources.requests.as_ref() } else { resources.limits.as_ref() })
}

/// Parses a `ResourceList`, skipping invalid quantities, which validation rejects.
pub fn parsed(texts: Option<&BTreeMap<String, Text>>) -> Amounts {
    let texts = texts.into_iter().flatten();
    texts.filter_map(|(name, text)| Some((name.clone(), Quantity::parse(&text.0).ok()?))).collect()
}

fn add_into(sum: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let entry = sum.entry(name.clone()).or_default();
        *entry = *entry + *amount;
    }
}

fn max_into(peak: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let entry = peak.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn cpu(spec: serde_json::Value) -> i64 {
        total(&crate::decode::from_value(&spec).unwrap(), Side::Requests)["cpu"].milli()
    }

    fn container(cpu: &str) -> serde_json::Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu}}})
    }

    fn sidecar(cpu: &str) -> serde_json::Value {
        json!({"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": cpu}}})
    }

    #[test]
    fn the_peak_counts() {
        assert_eq!(cpu(json!({"containers": [container("1"), container("500m")]})), 1500);
        assert_eq!(cpu(json!({"initContainers": [container("2")], "containers": [container("1")]})), 2000);
        let beside_sidecar =
            json!({"initContainers": [sidecar("1"), container("2")], "containers": [container("1")]});
        assert_eq!(cpu(beside_sidecar), 3000);
        let sidecar_stays =
            json!({"initContainers": [container("2"), sidecar("1")], "containers": [container("2")]});
        assert_eq!(cpu(sidecar_stays), 3000);
    }

    #[test]
    fn pod_level_resources_win_and_overhead_is_added() {
        let spec = json!({"containers": [container("1")], "resources": {"requests": {"cpu": "4"}}, "overhead": {"cpu": "100m"}});
        assert_eq!(cpu(spec), 4100);
    }
}
