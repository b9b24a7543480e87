//! How much swap a container gets under `LimitedSwap` (KEP-2400). Upstream: `GetContainerSwapBehavior`.

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::spec;

/// The node's capacities in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitedSwap {
    pub(crate) memory: i64,
    pub(crate) swap: i64,
}

impl LimitedSwap {
    /// The container's limit in bytes: the same fraction of swap as it requests of memory.
    pub(crate) fn of_container(self, pod: &Pod, container: &Container) -> i64 {
        let [request, limit] = memory(container);
        let may_swap = spec::qos(pod) == "Burstable" && !spec::is_critical(pod) && request != limit;
        if !may_swap || !(1..=self.memory).contains(&request) {
            return 0;
        }
        let share = i128::from(request) * i128::from(self.swap) / i128::from(self.memory);
        i64::try_from(share).expect("it is at most the node's swap")
    }

    /// The sum of the containers' limits.
    pub(crate) fn of_pod(self, pod: &Pod) -> i64 {
        spec::init_and_main(spec::of(pod)).map(|one| self.of_container(pod, one)).fold(0, i64::saturating_add)
    }

    /// Whether a resize changes the memory request of a container with swap and does not restart it.
    pub(crate) fn forbids_resize(self, allocated: &Pod, desired: &Pod) -> bool {
        spec::init_and_main(spec::of(allocated)).zip(spec::init_and_main(spec::of(desired))).any(
            |(old, new)| {
                let mut policies = old.resize_policy.iter().flatten();
                memory(old)[0] != memory(new)[0]
                    && !policies
                        .any(|one| one.resource_name == "memory" && one.restart_policy == "RestartContainer")
                    && (self.of_container(allocated, old) > 0 || self.of_container(desired, new) > 0)
            },
        )
    }
}

/// The container's own memory request and limit; 0 for none.
fn memory(container: &Container) -> [i64; 2] {
    let Some(own) = &container.resources else { return [0; 2] };
    [&own.requests, &own.limits]
        .map(|list| api::pod::parsed(list.as_ref()).get("memory").map_or(0, |amount| amount.value()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NODE: LimitedSwap = LimitedSwap { memory: 8 << 30, swap: 2 << 30 };

    fn pod(request: &str, limit: &str, priority: i32, policy: &str) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": {"memory": request}, "limits": {"memory": limit}},
            "resizePolicy": [{"resourceName": "memory", "restartPolicy": policy}]});
        let spec = json!({"containers": [container], "priority": priority});
        serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": {"qosClass": "Burstable"}}))
            .unwrap()
    }

    #[test]
    fn swap_is_proportional_to_a_request_below_the_limit() {
        for (request, limit, priority, expected) in [
            ("1Gi", "2Gi", 0, 256 << 20),
            ("1Gi", "0", 0, 256 << 20),
            ("1Gi", "1Gi", 0, 0),
            ("0", "0", 0, 0),
            ("9Gi", "0", 0, 0),
            ("1Gi", "2Gi", spec::CRITICAL_PRIORITY, 0),
        ] {
            assert_eq!(
                NODE.of_pod(&pod(request, limit, priority, "")),
                expected,
                "{request} {limit} {priority}"
            );
        }
    }

    #[test]
    fn the_request_of_a_container_with_swap_changes_only_with_a_restart() {
        for (from, to, policy, expected) in [
            (["1Gi", "3Gi"], ["2Gi", "3Gi"], "NotRequired", true),
            (["1Gi", "1Gi"], ["2Gi", "3Gi"], "NotRequired", true),
            (["1Gi", "3Gi"], ["2Gi", "3Gi"], "RestartContainer", false),
            (["1Gi", "3Gi"], ["1Gi", "4Gi"], "NotRequired", false),
            (["1Gi", "1Gi"], ["2Gi", "2Gi"], "NotRequired", false),
        ] {
            let [old, new] = [from, to].map(|[request, limit]| pod(request, limit, 0, policy));
            assert_eq!(NODE.forbids_resize(&old, &new), expected, "{from:?} {to:?} {policy}");
        }
    }
}
