//! The node's pressure conditions, and admission under pressure. Upstream: the eviction manager's `Admit`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Taint};
use parking_lot::RwLock;

use crate::spec::rejection::{self, Rejection};
use crate::spec::{self, is_critical};

/// The current pressure conditions. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pressure(Arc<RwLock<Conditions>>);

impl Pressure {
    /// Rejects a new pod that the conditions keep off the node. Critical pods always pass, and under memory
    /// pressure alone so do those that are not best-effort or tolerate its taint.
    pub(crate) fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        let active = self.get().active();
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".to_owned(),
            effect: "NoSchedule".to_owned(),
            ..Taint::default()
        };
        let mut tolerations = spec::of(pod).tolerations.iter().flatten();
        let bears_memory_pressure =
            spec::qos(pod) != "BestEffort" || tolerations.any(|one| api::node::tolerates(one, &taint));
        if active.is_empty() || is_critical(pod) || (active == ["MemoryPressure"] && bears_memory_pressure) {
            return Ok(());
        }
        Err(Rejection::new(rejection::EVICTED, format!("The node had condition: [{}]. ", active.join(" "))))
    }

    pub(crate) fn get(&self) -> Conditions {
        *self.0.read()
    }

    /// Replaces the conditions; true if they have changed.
    pub(crate) fn set(&self, conditions: Conditions) -> bool {
        std::mem::replace(&mut *self.0.write(), conditions) != conditions
    }
}

impl Conditions {
    /// The names of those that hold.
    pub(crate) fn active(self) -> Vec<&'static str> {
        let all = [("MemoryPressure", self.memory), ("DiskPressure", self.disk), ("PIDPressure", self.pids)];
        all.into_iter().filter(|(_, holds)| *holds == Some(true)).map(|(name, _)| name).collect()
    }
}

/// MemoryPressure, DiskPressure and PIDPressure; `None` where the signal could not be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) memory: Option<bool>,
    pub(crate) disk: Option<bool>,
    pub(crate) pids: Option<bool>,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::spec::CRITICAL_PRIORITY;

    #[test]
    fn pressure_keeps_new_pods_off_the_node() {
        let only = |memory, disk| Conditions { memory, disk, pids: Some(false) };
        let (memory, both) = (only(Some(true), None), only(Some(true), Some(true)));
        let tolerant =
            json!({"tolerations": [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]});
        for (conditions, qos, pod_spec, expected) in [
            (only(Some(false), None), "BestEffort", json!({}), None),
            (memory, "BestEffort", json!({}), Some("[MemoryPressure]")),
            (memory, "BestEffort", tolerant.clone(), None),
            (memory, "Burstable", json!({}), None),
            (only(None, Some(true)), "Guaranteed", json!({}), Some("[DiskPressure]")),
            (both, "Burstable", tolerant, Some("[MemoryPressure DiskPressure]")),
            (both, "BestEffort", json!({"priority": CRITICAL_PRIORITY}), None),
        ] {
            let pressure = Pressure::default();
            assert!(pressure.set(conditions) && !pressure.set(conditions));
            let pod =
                from_value(json!({"metadata": {}, "spec": pod_spec, "status": {"qosClass": qos}})).unwrap();
            let expected =
                expected.map(|names| Rejection::new("Evicted", format!("The node had condition: {names}. ")));
            assert_eq!(pressure.admit(&pod).err(), expected);
        }
    }
}
