//! Finds feasible nodes, scores them and selects one, as upstream's `schedulePod`, `findNodesThatFitPod` and
//! `prioritizeNodes`.

use std::sync::Arc;

use super::attempt::{Attempt, Filters};
use super::result_cache::{Rejections, ResultCache, ResultCaches};
use super::{Diagnosis, Framework, MAX_NODE_SCORE, NODE_AFFINITY, Normalization, Status};
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo};

/// Nodes between two checks of the clock: most results come from the cache, which is faster than the clock.
const CLOCK_INTERVAL: usize = 16;

/// The state that is kept between searches.
#[derive(Default)]
pub(super) struct Search {
    /// Upstream's `nextStartNodeIndex`: the next search starts here, so that all nodes are considered in turn.
    start: usize,
    /// Chooses among equally good nodes.
    tie: u64,
    result_caches: ResultCaches,
}

/// The node selected for a pod, or why there is none.
#[derive(Clone, Debug)]
pub(crate) enum ScheduleResult {
    Place { node: Arc<str> },
    Unschedulable(Box<Diagnosis>),
}

/// Selects a node for one pod.
pub(crate) fn schedule_pod(framework: &Framework, pod: &PodInfo, cluster: &Cluster) -> ScheduleResult {
    let ranked = match rank(framework, pod, cluster) {
        Ok(ranked) => ranked,
        Err(diagnosis) => return ScheduleResult::Unschedulable(diagnosis),
    };
    let mut search = framework.search.lock();
    search.tie = search.tie.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let highest = ranked.iter().map(|(_, score)| *score).max();
    let mut winners = ranked.iter().filter(|(_, score)| Some(*score) == highest);
    let chosen = (search.tie >> 32) as usize % winners.clone().count();
    let (node, _) = winners.nth(chosen).expect("it was just counted");
    ScheduleResult::Place { node: node.properties.name.clone() }
}

/// Finds enough feasible nodes to choose from, at least one, with their total scores. If the pod's nominated node
/// fits, only that.
pub(crate) fn rank<'c>(
    framework: &Framework,
    pod: &PodInfo,
    cluster: &'c Cluster,
) -> Result<Vec<(&'c NodeInfo, i64)>, Box<Diagnosis>> {
    let ranked =
        process::contain(|| search(framework, &Attempt::pre_filter(framework, pod, cluster)?, cluster));
    ranked.unwrap_or_else(|panicked| {
        // A cache entry may be half written.
        *framework.search.lock() = Search::default();
        Err(Diagnosis::failed(panicked.to_string()))
    })
}

pub(super) fn search<'c>(
    framework: &Framework,
    attempt: &Attempt<'_>,
    cluster: &'c Cluster,
) -> Result<Vec<(&'c NodeInfo, i64)>, Box<Diagnosis>> {
    let pod = attempt.pod;
    let (Search { start, result_caches, .. }, count) = (&mut *framework.search.lock(), cluster.nodes.len());
    let pinned = framework.pinned(pod);
    let mut unshared = ResultCache::default();
    let result_cache = if pinned.is_some() { &mut unshared } else { result_caches.of(attempt, count) };
    let mut results = FilterResults { fitting: Vec::new(), rejected: Vec::new() };
    // Bypasses the cache, in which this pod's own nomination counts as occupying the node.
    let own = cluster.nomination(pod).and_then(|name| cluster.node(name));
    if let Some(node) = own {
        match attempt.run_filters(node, Filters::All) {
            None => return Ok(vec![(node, 0)]),
            Some(rejection) => results.rejected.push((node.index, result_cache.rejections.number(rejection))),
        }
    }
    let own = own.map(|node| node.index);
    if let Some(names) = pinned {
        let named = &mut names.iter().filter_map(|name| cluster.node(name));
        results.filter_nodes(attempt, result_cache, named.filter(|node| Some(node.index) != own), count);
    } else if count > 0 {
        let (before, after) = cluster.nodes.split_at(*start % count);
        let others = after.iter().chain(before).filter(|node| Some(node.index) != own);
        results.filter_nodes(
            attempt,
            result_cache,
            others,
            num_feasible_nodes_to_find(count, framework.profile.percentage_of_nodes),
        );
        // After a full round, elsewhere: else each preemptor would first look at the nodes of those before it.
        let step = if results.fitting.is_empty() {
            count * 5 / 8 + 1
        } else {
            results.fitting.len() + results.rejected.len()
        };
        *start = (*start + step) % count;
    }
    if results.fitting.is_empty() {
        attempt.check_time().map_err(Diagnosis::failed)?;
    }
    let is_error =
        |(_, number): &(usize, u32)| matches!(result_cache.rejections.get(*number).1, Status::Error(_));
    if results.fitting.is_empty() || results.rejected.last().is_some_and(is_error) {
        return Err(Box::new(diagnose(&results.rejected, &result_cache.rejections, count)));
    }
    Ok(score(attempt, result_cache, &results.fitting))
}

/// How many fitting nodes are enough to choose from, as upstream: all up to 100, then a share that
/// shrinks with the cluster unless it is given. Beyond upstream's largest cluster the number no longer grows.
fn num_feasible_nodes_to_find(nodes: usize, percent: usize) -> usize {
    const MIN_FEASIBLE_NODES: usize = 100;
    /// From here on the adaptive share would be more than the 500 nodes of a cluster of 5,000.
    const MAX_ADAPTIVE_NODES: usize = 10_000;
    let nodes = if percent > 0 { nodes } else { nodes.min(MAX_ADAPTIVE_NODES) };
    let percent = if percent > 0 { percent } else { 50_usize.saturating_sub(nodes / 125).max(5) };
    (nodes * percent / 100).max(MIN_FEASIBLE_NODES).min(nodes)
}

struct FilterResults<'c> {
    fitting: Vec<&'c NodeInfo>,
    /// Node index and the number of its rejection.
    rejected: Vec<(usize, u32)>,
}

impl<'c> FilterResults<'c> {
    /// Filters nodes until enough fit, a plugin fails or the time is up.
    fn filter_nodes(
        &mut self,
        attempt: &Attempt<'_>,
        result_cache: &mut ResultCache,
        nodes: impl Iterator<Item = &'c Arc<NodeInfo>>,
        enough: usize,
    ) {
        let has_other_filters = !attempt.has_only_local_filters();
        for (checked, node) in nodes.enumerate() {
            if checked.is_multiple_of(CLOCK_INTERVAL) && attempt.check_time().is_err() {
                return;
            }
            if let Some(number) = result_cache.run_filters(attempt, node) {
                self.rejected.push((node.index, number));
            } else if has_other_filters && let Some(rejection) = attempt.run_filters(node, Filters::Others) {
                let is_error = matches!(rejection.1, Status::Error(_));
                self.rejected.push((node.index, result_cache.rejections.number(rejection)));
                if is_error {
                    return;
                }
            } else {
                self.fitting.push(node);
                if self.fitting.len() == enough {
                    return;
                }
            }
        }
    }
}

fn diagnose(rejected: &[(usize, u32)], rejections: &Rejections, nodes: usize) -> Diagnosis {
    let mut diagnosis = Diagnosis { nodes, ..Diagnosis::default() };
    let mut counts = vec![0; rejections.len()];
    for (node, number) in rejected {
        counts[*number as usize] += 1;
        if matches!(rejections.get(*number).1, Status::Unschedulable { is_resolvable: true, .. }) {
            diagnosis.preemptible.push(*node);
        }
    }
    for (number, count) in (0..).zip(counts).filter(|(_, count)| *count > 0) {
        let (plugin, status) = rejections.get(number);
        diagnosis.plugins.insert(plugin);
        if let Status::Error(why) = status {
            diagnosis.error = Some(format!("running \"{plugin}\" filter plugin: {why}"));
        }
        for reason in status.reasons() {
            *diagnosis.reasons.entry(reason).or_default() += count;
        }
    }
    // A pinned pod was not filtered against the other nodes.
    if diagnosis.error.is_none() && rejected.len() < nodes {
        diagnosis.plugins.insert(NODE_AFFINITY);
        let reason = format!("node(s) didn't satisfy plugin(s) [{NODE_AFFINITY}]");
        diagnosis.reasons.insert(reason.into(), nodes - rejected.len());
    }
    diagnosis
}

fn score<'c>(
    attempt: &Attempt<'_>,
    result_cache: &ResultCache,
    nodes: &[&'c NodeInfo],
) -> Vec<(&'c NodeInfo, i64)> {
    let mut totals: Vec<_> = nodes.iter().map(|node| (*node, 0)).collect();
    let mut scores = Vec::with_capacity(nodes.len());
    for (number, (weight, scorer)) in attempt.scorers.iter().enumerate().filter(|_| nodes.len() > 1) {
        result_cache.score(attempt, number, nodes, &mut scores);
        normalize(&mut scores, scorer.normalization);
        for ((_, total), score) in totals.iter_mut().zip(scores.drain(..)) {
            *total += score * weight;
        }
    }
    totals
}

fn normalize(scores: &mut [i64], normalization: Normalization) {
    if normalization == Normalization::Identity {
        return;
    }
    let max = scores.iter().max().copied().unwrap_or(0);
    let min =
        if normalization == Normalization::MinMax { scores.iter().min().copied().unwrap_or(0) } else { 0 };
    match (max - min, normalization == Normalization::LowerIsBetter) {
        (0, is_reversed) => scores.fill(if is_reversed { MAX_NODE_SCORE } else { 0 }),
        (range, true) => {
            scores.iter_mut().for_each(|score| *score = MAX_NODE_SCORE - *score * MAX_NODE_SCORE / range)
        }
        (range, false) => {
            scores.iter_mut().for_each(|score| *score = (*score - min) * MAX_NODE_SCORE / range)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clusters_search_a_share_of_their_nodes() {
        assert_eq!(
            [3, 100, 1_000, 5_000, 50_000].map(|nodes| num_feasible_nodes_to_find(nodes, 0)),
            [3, 100, 420, 500, 500]
        );
        assert_eq!([50, 500, 5_000].map(|nodes| num_feasible_nodes_to_find(nodes, 15)), [50, 100, 750]);
    }

    #[test]
    fn scores_are_scaled_to_a_hundred() {
        let mut scores = [0, 5, 10];
        normalize(&mut scores, Normalization::LowerIsBetter);
        assert_eq!(scores, [100, 50, 0]);
        let mut scores = [-10, 0, 10];
        normalize(&mut scores, Normalization::MinMax);
        assert_eq!(scores, [0, 50, 100]);
    }

    use crate::tests::{node, pod, snapshot};
    use serde_json::json;

    #[test]
    fn an_attempt_ends_when_its_time_is_up() {
        let (framework, cluster) = (crate::plugins::default_profile(), snapshot([node("a", json!({}))]));
        let pod = pod("p", json!({}));
        let mut attempt = Attempt::pre_filter(&framework, &pod, &cluster).unwrap();
        attempt.deadline = None;
        assert_eq!(search(&framework, &attempt, &cluster).unwrap().len(), 1);
        attempt.deadline = Some(std::time::Instant::now());
        let error = search(&framework, &attempt, &cluster).unwrap_err().error;
        assert_eq!(error.as_deref(), Some("gave up: the attempt took more than 3 s"));
    }
}
