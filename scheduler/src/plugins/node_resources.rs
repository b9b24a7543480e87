//! The NodeResourcesFit and NodeResourcesBalancedAllocation plugins.

use std::borrow::Cow;

use crate::cache::Cluster;
use crate::devices::extended::{self, Classes};
use crate::framework::{ClusterEvent, CycleState, MAX_NODE_SCORE, Normalization, Plugin, Status};
use crate::node::{NodeInfo, PodInfo, digest};
use crate::profile::{Profile, Strategy};

/// The highest score in the points of `RequestedToCapacityRatio`.
const MAX_SHAPE_SCORE: i64 = 10;

/// Filters out nodes without enough left, and prefers nodes as the profile's strategy says.
pub(crate) struct Fit {
    strategy: Strategy,
    scored: Vec<(String, i64)>,
    ignored: Vec<String>,
    ignored_groups: Vec<String>,
}

impl Plugin for Fit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn is_local(&self) -> bool {
        true
    }

    fn events_to_register(&self) -> &'static [ClusterEvent] {
        &[ClusterEvent::DeviceClass]
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let classes = extended::classes(pod, &cluster.devices);
        let stamp = if classes.is_empty() { 0 } else { digest(&classes) };
        let cycle =
            CycleState { stamp, ..CycleState::filter(move |node| self.check_fit(pod, node, &classes)) };
        Ok(cycle.scored(Normalization::Identity, |node| self.score(pod, node)))
    }
}

impl Fit {
    pub(super) fn new(profile: &Profile) -> Self {
        Self {
            strategy: profile.strategy.clone(),
            scored: profile.scored_resources.clone(),
            ignored: profile.ignored_resources.clone(),
            ignored_groups: profile.ignored_resource_groups.clone(),
        }
    }

    /// What one of the `classes` provides is left to dynamic resource allocation, unless the node advertises it.
    fn check_fit(&self, pod: &PodInfo, node: &NodeInfo, classes: &Classes<'_>) -> Status {
        let (mut first, mut more, mut is_resolvable) = (None, Vec::new(), true);
        let mut add_reason = |reason: Cow<'static, str>, can_resolve: bool| {
            is_resolvable &= can_resolve;
            if first.is_none() { first = Some(reason) } else { more.push(reason) }
        };
        if node.pods.len() + 1 > node.properties.allowed_pods {
            add_reason("Too many pods".into(), true);
        }
        let (wanted, used, all) = (&pod.usage.requests, &node.requested, node.allocatable());
        for (name, wanted, used, all) in [
            ("Insufficient cpu", wanted.cpu, used.cpu, all.cpu),
            ("Insufficient memory", wanted.memory, used.memory, all.memory),
            ("Insufficient ephemeral-storage", wanted.storage, used.storage, all.storage),
        ] {
            if wanted > 0 && wanted > all - used {
                add_reason(name.into(), wanted <= all);
            }
        }
        for (name, wanted) in wanted.extended.iter().filter(|(name, _)| !self.ignores(name)) {
            let is_of_class = classes.contains_key(name.as_str()) && !extended::is_advertised(name, node);
            if !is_of_class && *wanted > 0 && *wanted > all.get(name) - used.get(name) {
                add_reason(format!("Insufficient {name}").into(), *wanted <= all.get(name));
            }
        }
        first.map_or(Status::Success, |reason| Status::Unschedulable { reason, more, is_resolvable })
    }

    fn ignores(&self, resource: &str) -> bool {
        resource.split_once('/').is_some_and(|(group, _)| {
            self.ignored.iter().any(|name| name == resource)
                || self.ignored_groups.iter().any(|name| name == group)
        })
    }

    fn score(&self, pod: &PodInfo, node: &NodeInfo) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for (name, weight) in &self.scored {
            let Some((used, all)) = load(name, pod, node) else { continue };
            let used = match name.as_str() {
                "cpu" => node.non_zero_requested.0.saturating_add(pod.usage.non_zero_requested.0),
                "memory" => node.non_zero_requested.1.saturating_add(pod.usage.non_zero_requested.1),
                _ => used,
            };
            let used = used.min(all);
            let score = match &self.strategy {
                Strategy::LeastAllocated => percent(all - used, all),
                Strategy::MostAllocated => percent(used, all),
                Strategy::RequestedToCapacityRatio(points) => match interpolate(points, percent(used, all)) {
                    0 => continue,
                    score => score,
                },
            };
            (sum, weights) = (sum + score * weight, weights + weight);
        }
        let rounding =
            if matches!(self.strategy, Strategy::RequestedToCapacityRatio(_)) { weights / 2 } else { 0 };
        if weights == 0 { 0 } else { (sum + rounding) / weights }
    }
}

/// For `0 <= part <= all`. [`MAX_NODE_SCORE`] is 100, so this is a score too.
pub(super) fn percent(part: i64, all: i64) -> i64 {
    part.checked_mul(100).map_or_else(|| (part / (all / 100)).min(100), |scaled| scaled / all)
}

/// The score from 0 to [`MAX_NODE_SCORE`] on the lines between the points, which are level before the first and after the last.
pub(super) fn interpolate(points: &[(i64, i64)], utilization: i64) -> i64 {
    let scaled = |(at, score): &(i64, i64)| (*at, score * MAX_NODE_SCORE / MAX_SHAPE_SCORE);
    let before = points.iter().rfind(|(at, _)| *at < utilization).map(scaled);
    let after = points.iter().find(|(at, _)| *at >= utilization).map(scaled);
    match (before, after) {
        (Some((from, low)), Some((to, high))) => low + (high - low) * (utilization - from) / (to - from),
        (one, other) => one.or(other).map_or(0, |(_, score)| score),
    }
}

/// How much of a resource would be requested with the pod, and how much there is. `None` for one that does not
/// count in scores: the node lacks it, or it is an extended one that the pod does not ask for.
fn load(name: &str, pod: &PodInfo, node: &NodeInfo) -> Option<(i64, i64)> {
    let (wanted, all) = (pod.usage.requests.get(name), node.allocatable().get(name));
    let counts = all > 0 && (wanted > 0 || matches!(name, "cpu" | "memory" | "ephemeral-storage"));
    counts.then(|| (node.requested.get(name).saturating_add(wanted), all))
}

/// Prefers nodes on which the pod brings the used shares of these resources closer together.
pub(crate) struct BalancedAllocation(pub(super) Vec<String>);

impl Plugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn is_local(&self) -> bool {
        true
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, _cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        if self.0.iter().all(|name| pod.usage.requests.get(name) == 0) {
            return Ok(CycleState::default());
        }
        Ok(CycleState::default().scored(Normalization::Identity, |node| self.score(pod, node)))
    }
}

impl BalancedAllocation {
    /// Scores from 50 to 100, and 75 if the pod does not change the balance.
    fn score(&self, pod: &PodInfo, node: &NodeInfo) -> i64 {
        let loads = self.0.iter().filter_map(|name| Some((name, load(name, pod, node)?)));
        let before = balance_score(loads.clone().map(|(name, (_, all))| (node.requested.get(name), all)));
        let after = balance_score(loads.map(|(_, load)| load));
        MAX_NODE_SCORE / 2 + (MAX_NODE_SCORE / 2 + after - before) / 2
    }
}

/// [`MAX_NODE_SCORE`] less the standard deviation of the used shares, in percent.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
fn balance_score(loads: impl Iterator<Item = (i64, i64)> + Clone) -> i64 {
    let shares = loads.map(|(used, all)| (used as f64 / all as f64).min(1.0));
    let (count, sum) = shares.clone().fold((0.0_f64, 0.0), |(count, sum), share| (count + 1.0, sum + share));
    let count = count.max(1.0);
    let variance = shares.map(|share| (share - sum / count).powi(2)).sum::<f64>() / count;
    ((1.0 - variance.sqrt()) * MAX_NODE_SCORE as f64) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{node, pod};
    use serde_json::json;

    #[test]
    fn what_no_node_could_ever_give_is_not_worth_preempting_for() {
        let (fit, classes) = (Fit::new(&Profile::default()), Classes::new());
        let node = node("n", json!({"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "110"}}));
        let large = pod("large", json!({"requests": {"cpu": "1000"}}));
        assert_eq!(fit.check_fit(&large, &node, &classes), Status::unresolvable("Insufficient cpu"));
        let mut busy = node.clone();
        busy.add(pod("other", json!({"requests": {"cpu": "1500m"}})).into());
        let small = pod("small", json!({"requests": {"cpu": "1"}}));
        assert_eq!(fit.check_fit(&small, &node, &classes), Status::Success);
        assert_eq!(fit.check_fit(&small, &busy, &classes), Status::unschedulable("Insufficient cpu"));
    }

    #[test]
    fn a_strategy_scores_the_weighted_utilization() {
        // A quarter of the CPUs, three quarters of the memory, and none of the GPUs that the pod does not ask for.
        let node = node("n", json!({"allocatable": {"cpu": "4", "memory": "4Gi", "a.test/gpu": "1"}}));
        let pod = pod("p", json!({"requests": {"cpu": "1", "memory": "3Gi"}}));
        let scored_resources =
            [("cpu", 3), ("memory", 1), ("a.test/gpu", 9)].map(|(name, weight)| (name.to_owned(), weight));
        for (strategy, expected) in [
            (Strategy::LeastAllocated, (75 * 3 + 25) / 4),
            (Strategy::MostAllocated, (25 * 3 + 75) / 4),
            (Strategy::RequestedToCapacityRatio(vec![(0, 0), (50, 10)]), 63),
            (Strategy::RequestedToCapacityRatio(vec![(50, 0), (100, 8)]), 40),
        ] {
            let profile =
                Profile { strategy, scored_resources: scored_resources.to_vec(), ..Profile::default() };
            assert_eq!(Fit::new(&profile).score(&pod, &node), expected, "{:?}", profile.strategy);
        }
    }

    #[test]
    fn an_ignored_resource_need_not_fit() {
        let profile = Profile {
            ignored_resources: vec!["a.test/x".to_owned()],
            ignored_resource_groups: vec!["b.test".to_owned()],
            ..Profile::default()
        };
        let pod = pod("p", json!({"requests": {"a.test/x": "1", "a.test/y": "1", "b.test/x": "1"}}));
        let status = Fit::new(&profile).check_fit(&pod, &node("n", json!({})), &Classes::new());
        assert_eq!(status, Status::unresolvable("Insufficient a.test/y"));
    }

    #[test]
    fn balance_scores_what_the_pod_changes() {
        let balance = BalancedAllocation(Profile::default().balanced_resources);
        let asking = |cpu: &str, memory: &str| pod("p", json!({"requests": {"cpu": cpu, "memory": memory}}));
        // Half of the CPUs and none of the memory are in use.
        let mut node = node("n", json!({}));
        node.add(asking("4", "0").into());
        for (cpu, memory, expected) in [("2", "2Gi", 75), ("0", "4Gi", 87), ("4", "0", 62)] {
            assert_eq!(balance.score(&asking(cpu, memory), &node), expected, "{cpu}, {memory}");
        }
    }
}
