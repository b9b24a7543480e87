//! What the pod and its containers are granted, as the status shows it.

use std::collections::{BTreeMap, HashSet};

use api::pod::{Amounts, Side, total};
use api::quantity::{Notation, Quantity as Amount};
use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::allocation::{Unactuated, corrected, set as set_amount};
use crate::cri::observed::Instance;
use crate::spec::resources::{Size, pod_limits};

type Texts = BTreeMap<String, Quantity>;

/// Requests and limits of the whole pod; during a resize, those of the size that its cgroup has.
pub(crate) fn of_pod(spec: &PodSpec, applied: Option<Size>) -> ResourceRequirements {
    let (mut requests, mut limits) = (allocated(spec), texts(spec, &pod_limits(spec)));
    if let Some(size) = applied {
        set_amount(&mut requests, "cpu", Amount::from_milli(size.cpu_request));
        set_amount(&mut requests, "memory", Amount::from_value(size.memory_request));
        set_amount(&mut limits, "cpu", Amount::from_milli(size.cpu_limit));
        set_amount(&mut limits, "memory", Amount::from_value(size.memory_limit));
    }
    ResourceRequirements { limits, requests, claims: None }
}

/// What a running container has: what it was given last, unless the runtime reports otherwise.
/// Any other shows what its next instance will get.
pub(super) fn of_container(
    spec: &PodSpec,
    container: &Container,
    instance: &Instance,
    unactuated: &Unactuated,
) -> ResourceRequirements {
    let (own, size) = match unactuated.containers.get(&instance.id) {
        Some(applied) => (applied.resources.clone(), applied.size),
        None => (container.resources.clone().unwrap_or_default(), Size::of_container(spec, container)),
    };
    match instance.cgroup.filter(|_| instance.is_running()) {
        Some(actual) => corrected(own, size, actual),
        None => own,
    }
}

/// The pod's `status.allocatedResources`.
pub(crate) fn allocated(spec: &PodSpec) -> Option<Texts> {
    texts(spec, &total(spec, Side::Requests))
}

fn texts(spec: &PodSpec, amounts: &Amounts) -> Option<Texts> {
    let binary = binary_names(spec);
    let text = |name: &String, amount: &Amount| {
        amount.text(if name != "cpu" && binary.contains(name) { Notation::Binary } else { Notation::Decimal })
    };
    let texts: Texts =
        amounts.iter().map(|(name, amount)| (name.clone(), Quantity(text(name, amount)))).collect();
    (!texts.is_empty()).then_some(texts)
}

/// The resources whose amounts were written with binary suffixes: the sum is shown as its parts are.
fn binary_names(spec: &PodSpec) -> HashSet<&String> {
    let init = spec.init_containers.iter().flatten();
    let resources = init.chain(&spec.containers).filter_map(|container| container.resources.as_ref());
    let lists =
        resources.chain(&spec.resources).flat_map(|resources| [&resources.requests, &resources.limits]);
    lists.flatten().flatten().filter(|(_, text)| text.0.ends_with('i')).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_written_in_upstreams_canonical_form() {
        for (name, given, expected) in [
            ("cpu", "0.1", "100m"),
            ("cpu", "2000m", "2"),
            ("cpu", "1.5", "1500m"),
            ("memory", "16384Ki", "16Mi"),
            ("memory", "1.5Gi", "1536Mi"),
            ("memory", "100", "100"),
            ("memory", "10m", "10m"),
            ("memory", "200000000", "200M"),
            ("memory", "0", "0"),
        ] {
            let spec =
                serde_json::json!({"containers": [{"name": "a", "resources": {"requests": {name: given}}}]});
            assert_eq!(allocated(&serde_json::from_value(spec).unwrap()).unwrap()[name].0, expected);
        }
    }

    #[test]
    fn a_limit_that_the_pods_cgroup_lacks_is_not_reported() {
        let spec = serde_json::json!({"containers": [
            {"name": "a", "resources": {"limits": {"cpu": "1", "memory": "64Mi"}}},
            {"name": "b", "resources": {"limits": {"cpu": "2"}}}]});
        let limits = of_pod(&serde_json::from_value(spec).unwrap(), None).limits;
        assert_eq!(limits, Some([("cpu".to_owned(), Quantity("3".to_owned()))].into()));
    }
}
