//! What a plugin is, and how the verdicts of all make a decision. Pure: no clock, no I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use crate::cache::Snapshot;
use crate::node::{NodeInfo, PodInfo};

/// The highest score a node can get from one plugin.
pub(crate) const BEST: i64 = 100;

/// Whether a pod fits a node in the eyes of one plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Fits,
    /// Not now; the reasons are counted over the nodes and shown. `ever`: removing pods could help.
    Unfit {
        reasons: Vec<Cow<'static, str>>,
        ever: bool,
    },
    /// The plugin could not tell, which ends the attempt for all nodes.
    Broken(String),
}

impl Verdict {
    /// It cannot fit as the node is, whatever pods go.
    pub(crate) fn never(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Unfit { reasons: vec![reason.into()], ever: false }
    }

    /// It would fit if some pods went.
    pub(crate) fn not_now(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Unfit { reasons: vec![reason.into()], ever: true }
    }
}

/// Something in the cluster that changed and may make room for a waiting pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Event {
    /// A node came, or offers more, or has other labels, taints or marks.
    Node,
    /// A pod that had a place is gone, or asks for less, or has other labels.
    PodGone,
    /// A pod got a place.
    PodPlaced,
    /// A PersistentVolumeClaim, volume, storage class, CSI driver or its capacity changed.
    Volume,
    /// A volume was detached, or a node's limits on volumes changed.
    Attachment,
    /// A ResourceSlice or ResourceClaim changed, or an allocation in flight ended.
    Device,
    /// A DeviceClass changed.
    DeviceClass,
}

type Filter<'a> = Box<dyn Fn(&NodeInfo) -> Verdict + 'a>;

/// How raw scores become 0 to [`BEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scale {
    /// They already are.
    AsIs,
    /// The highest becomes [`BEST`].
    HighIsGood,
    /// The highest becomes 0.
    LowIsGood,
    /// As `HighIsGood`, but the lowest becomes 0: for scores that may be negative.
    Spread,
}

/// A plugin's preference among nodes.
pub(crate) struct Scorer<'a> {
    pub(crate) score: Box<dyn Fn(&NodeInfo) -> i64 + 'a>,
    pub(crate) scale: Scale,
}

/// One plugin's part in placing one pod; what it computed beforehand lives in the closures.
#[derive(Default)]
pub(crate) struct Cycle<'a> {
    pub(crate) filter: Option<Filter<'a>>,
    pub(crate) scorer: Option<Scorer<'a>>,
}

impl<'a> Cycle<'a> {
    /// A part that only filters.
    pub(crate) fn filter(filter: impl Fn(&NodeInfo) -> Verdict + 'a) -> Self {
        Self { filter: Some(Box::new(filter)), scorer: None }
    }

    /// Adds a preference.
    pub(crate) fn scored(mut self, scale: Scale, score: impl Fn(&NodeInfo) -> i64 + 'a) -> Self {
        self.scorer = Some(Scorer { score: Box::new(score), scale });
        self
    }
}

/// One concern of scheduling. `begin` looks at the pod and the cluster once; a refusal there means
/// that no node can do.
pub(crate) trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    fn weight(&self) -> i64 {
        1
    }

    /// What may change this plugin's mind about a pod it turned down.
    fn woken_by(&self) -> &'static [Event];

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String>;
}

/// Why no node will do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) nodes: usize,
    /// A plugin refused the pod on every node at once.
    pub(crate) refusal: Option<String>,
    /// A plugin failed.
    pub(crate) error: Option<String>,
    pub(crate) reasons: BTreeMap<Cow<'static, str>, usize>,
    /// Names of the plugins that said no.
    pub(crate) plugins: BTreeSet<&'static str>,
    /// Indices of nodes where it could help to remove pods.
    pub(crate) preemptible: Vec<usize>,
}

impl Diagnosis {
    /// Whether the attempt ended before resource claims were looked at.
    pub(crate) fn ended_early(&self) -> bool {
        self.refusal.is_some() && !self.plugins.contains(DYNAMIC_RESOURCES)
    }

    /// The text of the `FailedScheduling` event, before what preemption has to say.
    pub(crate) fn message(&self) -> String {
        if let Some(error) = &self.error {
            return error.clone();
        }
        if self.nodes == 0 {
            return "no nodes available to schedule pods".to_owned();
        }
        let mut text = format!("0/{} nodes are available:", self.nodes);
        if let Some(refusal) = &self.refusal {
            let _ = write!(text, " {refusal}.");
            return text;
        }
        let mut parts: Vec<_> =
            self.reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        parts.sort();
        if !parts.is_empty() {
            let _ = write!(text, " {}.", parts.join(", "));
        }
        text
    }
}

/// Where a pod goes, or why nowhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Place {
        node: String,
        /// Where the search ended: the next one goes on from there, so that all nodes get their turn.
        next: usize,
    },
    Unfit(Diagnosis),
}

/// How many fitting nodes are enough to choose from, as upstream: all up to 100, then a share that
/// shrinks with the cluster.
fn enough(nodes: usize) -> usize {
    const ALWAYS: usize = 100;
    if nodes <= ALWAYS {
        return nodes;
    }
    let percent = 50_usize.saturating_sub(nodes / 125).max(5);
    (nodes * percent / 100).max(ALWAYS)
}

/// Places one pod. `start` is where to begin the search; `tie` chooses among equally good nodes.
pub(crate) fn decide(
    plugins: &[Box<dyn Plugin>],
    pod: &PodInfo,
    snapshot: &Snapshot,
    start: usize,
    tie: u64,
) -> Decision {
    let count = snapshot.nodes.len();
    let mut diagnosis = Diagnosis { nodes: count, ..Diagnosis::default() };
    let mut cycles = Vec::with_capacity(plugins.len());
    for plugin in plugins {
        match plugin.begin(pod, snapshot) {
            Ok(cycle) => cycles.push((plugin.as_ref(), cycle)),
            Err(refusal) => {
                diagnosis.refusal = Some(refusal);
                diagnosis.plugins.insert(plugin.name());
                return Decision::Unfit(diagnosis);
            }
        }
    }
    let mut fitting = Vec::new();
    let mut searched = 0;
    while searched < count && fitting.len() < enough(count) {
        let index = (start + searched) % count;
        searched += 1;
        match judge(&cycles, &snapshot.nodes[index]) {
            None | Some((_, Verdict::Fits)) => fitting.push(&*snapshot.nodes[index]),
            Some((plugin, Verdict::Broken(why))) => {
                diagnosis.plugins.insert(plugin);
                diagnosis.error = Some(format!("running \"{plugin}\" filter plugin: {why}"));
                return Decision::Unfit(diagnosis);
            }
            Some((plugin, Verdict::Unfit { reasons, ever })) => {
                diagnosis.plugins.insert(plugin);
                if ever {
                    diagnosis.preemptible.push(index);
                }
                for reason in reasons {
                    *diagnosis.reasons.entry(reason).or_default() += 1;
                }
            }
        }
    }
    match fitting.as_slice() {
        [] => Decision::Unfit(diagnosis),
        _ => {
            let node = best(&cycles, &fitting, tie).name().to_owned();
            Decision::Place { node, next: (start + searched) % count }
        }
    }
}

/// The first plugin that does not find the node fit, and its verdict.
fn judge(cycles: &[(&dyn Plugin, Cycle<'_>)], node: &NodeInfo) -> Option<(&'static str, Verdict)> {
    cycles.iter().find_map(|(plugin, cycle)| match cycle.filter.as_ref()?(node) {
        Verdict::Fits => None,
        verdict => Some((plugin.name(), verdict)),
    })
}

/// Why the pod does not fit one node of the snapshot, if so: what preemption asks of a changed copy.
pub(crate) fn objection(
    plugins: &[Box<dyn Plugin>],
    pod: &PodInfo,
    snapshot: &Snapshot,
    node: usize,
) -> Option<Vec<Cow<'static, str>>> {
    plugins.iter().find_map(|plugin| match plugin.begin(pod, snapshot) {
        Err(refusal) => Some(vec![refusal.into()]),
        Ok(cycle) => match cycle.filter?(&snapshot.nodes[node]) {
            Verdict::Fits => None,
            Verdict::Unfit { reasons, .. } => Some(reasons),
            Verdict::Broken(why) => Some(vec![why.into()]),
        },
    })
}

/// The first node from index `first` on that the pod fits, or why it does not fit the last one.
pub(crate) fn first_fit(
    plugins: &[Box<dyn Plugin>],
    pod: &PodInfo,
    snapshot: &Snapshot,
    first: usize,
) -> Result<usize, String> {
    let cycles = plugins.iter().map(|plugin| Ok((plugin.as_ref(), plugin.begin(pod, snapshot)?)));
    let cycles = cycles.collect::<Result<Vec<_>, String>>()?;
    let mut reasons = Vec::new();
    for (index, node) in snapshot.nodes.iter().enumerate().skip(first) {
        match judge(&cycles, node) {
            None | Some((_, Verdict::Fits)) => return Ok(index),
            Some((_, Verdict::Broken(why))) => return Err(why),
            Some((_, Verdict::Unfit { reasons: last, .. })) => reasons = last,
        }
    }
    Err(reasons.join(", "))
}

fn best<'a>(cycles: &[(&dyn Plugin, Cycle<'_>)], nodes: &[&'a NodeInfo], tie: u64) -> &'a NodeInfo {
    if let [only] = nodes {
        return only;
    }
    let mut totals = vec![0; nodes.len()];
    for (plugin, cycle) in cycles {
        let Some(scorer) = &cycle.scorer else { continue };
        let mut scores: Vec<_> = nodes.iter().map(|node| (scorer.score)(node)).collect();
        rescale(&mut scores, scorer.scale);
        for (total, score) in totals.iter_mut().zip(scores) {
            *total += score * plugin.weight();
        }
    }
    let highest = totals.iter().max().copied().unwrap_or(0);
    let winners: Vec<_> = (0..nodes.len()).filter(|index| totals[*index] == highest).collect();
    let chosen = usize::try_from(tie % winners.len() as u64).unwrap_or(0);
    nodes[winners[chosen]]
}

fn rescale(scores: &mut [i64], scale: Scale) {
    let most = scores.iter().max().copied().unwrap_or(0);
    let least = if scale == Scale::Spread { scores.iter().min().copied().unwrap_or(0) } else { 0 };
    let range = most - least;
    match scale {
        Scale::AsIs => {}
        Scale::LowIsGood if range == 0 => scores.fill(BEST),
        Scale::LowIsGood => scores.iter_mut().for_each(|score| *score = BEST - *score * BEST / range),
        Scale::HighIsGood | Scale::Spread if range == 0 => scores.fill(0),
        Scale::HighIsGood | Scale::Spread => {
            scores.iter_mut().for_each(|score| *score = (*score - least) * BEST / range);
        }
    }
}

pub(crate) const DYNAMIC_RESOURCES: &str = "DynamicResources";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clusters_search_a_share_of_their_nodes() {
        assert_eq!(
            [enough(3), enough(100), enough(1_000), enough(5_000), enough(50_000)],
            [3, 100, 420, 500, 2_500]
        );
    }

    #[test]
    fn scores_are_scaled_to_a_hundred() {
        let mut scores = [0, 5, 10];
        rescale(&mut scores, Scale::LowIsGood);
        assert_eq!(scores, [100, 50, 0]);
        let mut scores = [-10, 0, 10];
        rescale(&mut scores, Scale::Spread);
        assert_eq!(scores, [0, 50, 100]);
    }
}
