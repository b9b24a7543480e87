//! CPU, memory and everything else that nodes have a limited amount of.

use std::borrow::Cow;

use crate::cache::Snapshot;
use crate::devices::extended::{self, Classes};
use crate::framework::{BEST, Cycle, Event, Plugin, Scale, Verdict};
use crate::node::{NodeInfo, PodInfo};

/// Leaves out nodes without enough left, and prefers those with most left.
pub(crate) struct Fit;

impl Plugin for Fit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn woken_by(&self) -> &'static [Event] {
        &[Event::PodGone, Event::Node, Event::DeviceClass]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        let classes = extended::classes(pod, &snapshot.devices);
        let cycle = Cycle::filter(move |node| shortage(pod, node, &classes));
        Ok(cycle.scored(Scale::AsIs, |node| {
            let left =
                |used: i64, all: i64| if all <= 0 || used > all { 0 } else { (all - used) * BEST / all };
            let cpu = left(node.weight.0 + pod.weight.0, node.allocatable.cpu);
            let memory = left(node.weight.1 + pod.weight.1, node.allocatable.memory);
            (cpu + memory) / 2
        }))
    }
}

/// What one of the `classes` provides is left to dynamic resource allocation, unless the node advertises it.
fn shortage(pod: &PodInfo, node: &NodeInfo, classes: &Classes<'_>) -> Verdict {
    let mut reasons: Vec<Cow<'static, str>> = Vec::new();
    let mut ever = true;
    if node.pods.len() + 1 > node.allowed_pods {
        reasons.push("Too many pods".into());
    }
    let (wanted, used, all) = (&pod.requests, &node.requested, &node.allocatable);
    for (name, wanted, used, all) in [
        ("Insufficient cpu", wanted.cpu, used.cpu, all.cpu),
        ("Insufficient memory", wanted.memory, used.memory, all.memory),
        ("Insufficient ephemeral-storage", wanted.storage, used.storage, all.storage),
    ] {
        if wanted > 0 && wanted > all - used {
            reasons.push(name.into());
            ever &= wanted <= all;
        }
    }
    for (name, wanted) in &wanted.extended {
        if classes.contains_key(name.as_str()) && !extended::is_advertised(name, node) {
            continue;
        }
        let amount = |of: &std::collections::BTreeMap<String, i64>| of.get(name).copied().unwrap_or(0);
        if *wanted > 0 && *wanted > amount(&all.extended) - amount(&used.extended) {
            reasons.push(format!("Insufficient {name}").into());
            ever &= *wanted <= amount(&all.extended);
        }
    }
    if reasons.is_empty() { Verdict::Fits } else { Verdict::Unfit { reasons, ever } }
}

/// Prefers nodes on which CPU and memory would be used in equal shares.
pub(crate) struct Balance;

impl Plugin for Balance {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn woken_by(&self) -> &'static [Event] {
        &[]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, _snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        if pod.requests.cpu == 0 && pod.requests.memory == 0 {
            return Ok(Cycle::default());
        }
        Ok(Cycle::default().scored(Scale::AsIs, |node| {
            let share = |used: i64, all: i64| if all <= 0 { 1000 } else { (used * 1000 / all).min(1000) };
            let cpu = share(node.requested.cpu + pod.requests.cpu, node.allocatable.cpu);
            let memory = share(node.requested.memory + pod.requests.memory, node.allocatable.memory);
            // The standard deviation of two shares is half their distance.
            BEST - (cpu - memory).abs() * BEST / 2000
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{node, pod};
    use serde_json::json;

    #[test]
    fn what_no_node_could_ever_give_is_not_worth_preempting_for() {
        let node = node("n", json!({"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "110"}}));
        let large = pod("large", json!({"requests": {"cpu": "1000"}}));
        assert_eq!(shortage(&large, &node, &Classes::new()), Verdict::never("Insufficient cpu"));
        let mut busy = node.clone();
        busy.add(pod("other", json!({"requests": {"cpu": "1500m"}})).into());
        let small = pod("small", json!({"requests": {"cpu": "1"}}));
        assert_eq!(shortage(&small, &node, &Classes::new()), Verdict::Fits);
        assert_eq!(shortage(&small, &busy, &Classes::new()), Verdict::not_now("Insufficient cpu"));
    }
}
