//! Spreading pods over nodes, zones and other domains.

use std::cell::LazyCell;
use std::collections::HashMap;

use api::selector::Labels;
use client::Object;
use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;

use crate::cache::Snapshot;
use crate::framework::{Cycle, Event, Plugin, Scale, Verdict};
use crate::node::{NodeInfo, PodInfo};
use crate::plugins::node_taints::TaintToleration;

/// Keeps the number of alike pods in each domain even, as the pod's constraints say; pods without
/// constraints are spread over nodes and zones as a preference.
pub(crate) struct PodTopologySpread;

/// Which pods are alike.
enum Alike {
    /// Without a selector, none.
    Selected(Option<Labels>),
    /// Those of the same owner: what the default constraints count.
    Siblings(String),
}

impl Alike {
    fn counts(&self, pod: &PodInfo, namespace: &str) -> bool {
        pod.key.namespace == namespace
            && !pod.pod.is_terminating()
            && match self {
                Self::Selected(labels) => labels.as_ref().is_some_and(|labels| labels.matches(pod.labels())),
                Self::Siblings(owner) => pod.pod.controller().is_some_and(|other| other.uid == *owner),
            }
    }
}

struct Constraint {
    key: String,
    skew: i64,
    least_domains: usize,
    hard: bool,
    alike: Alike,
    honour_affinity: bool,
    honour_taints: bool,
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn weight(&self) -> i64 {
        2
    }

    fn woken_by(&self) -> &'static [Event] {
        &[Event::PodPlaced, Event::PodGone, Event::Node]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        let constraints = constraints(pod);
        if constraints.is_empty() {
            return Ok(Cycle::default());
        }
        let (hard, soft): (Vec<_>, Vec<_>) = constraints.into_iter().partition(|constraint| constraint.hard);
        let counted = |constraints: Vec<Constraint>| -> Vec<_> {
            let declared = constraints.iter().filter(|one| matches!(one.alike, Alike::Selected(_)));
            let keys: Vec<_> = declared.map(|one| one.key.clone()).collect();
            let all = constraints.into_iter();
            all.map(|constraint| (count(&constraint, &keys, pod, snapshot), constraint)).collect()
        };
        let hard = counted(hard);
        let mut cycle = Cycle::default();
        if !hard.is_empty() {
            cycle = Cycle::filter(move |node| {
                hard.iter()
                    .map(|(domains, one)| even(domains, one, pod, node))
                    .find(|verdict| *verdict != Verdict::Fits)
                    .unwrap_or(Verdict::Fits)
            });
        }
        if !soft.is_empty() {
            // Counted when there is a choice.
            let soft = LazyCell::new(move || counted(soft));
            cycle = cycle.scored(Scale::LowIsGood, move |node| {
                soft.iter().map(|(domains, one)| crowd(domains, one, node)).sum()
            });
        }
        Ok(cycle)
    }
}

fn constraints(pod: &PodInfo) -> Vec<Constraint> {
    let declared = pod
        .pod
        .spec
        .as_ref()
        .and_then(|spec| spec.topology_spread_constraints.as_deref())
        .unwrap_or_default();
    if !declared.is_empty() {
        return declared.iter().map(|one| parse(one, pod)).collect();
    }
    let Some(owner) = pod.pod.controller() else { return Vec::new() };
    let default = |key: &str, skew| Constraint {
        key: key.to_owned(),
        skew,
        least_domains: 1,
        hard: false,
        alike: Alike::Siblings(owner.uid.clone()),
        honour_affinity: true,
        honour_taints: false,
    };
    vec![default("kubernetes.io/hostname", 3), default("topology.kubernetes.io/zone", 5)]
}

fn parse(declared: &TopologySpreadConstraint, pod: &PodInfo) -> Constraint {
    let TopologySpreadConstraint {
        label_selector,
        match_label_keys,
        max_skew,
        min_domains,
        node_affinity_policy,
        node_taints_policy,
        topology_key,
        when_unsatisfiable,
    } = declared;
    let alike = match_label_keys.iter().flatten().filter_map(|key| {
        let values = Some(vec![pod.labels().get(key)?.clone()]);
        Some(LabelSelectorRequirement { key: key.clone(), operator: "In".to_owned(), values })
    });
    let selector = label_selector.clone().and_then(|mut selector| {
        selector.match_expressions.get_or_insert_default().extend(alike);
        Labels::from_object(&selector).ok()
    });
    Constraint {
        key: topology_key.clone(),
        skew: (*max_skew).into(),
        least_domains: min_domains.and_then(|least| usize::try_from(least).ok()).unwrap_or(1),
        hard: when_unsatisfiable == "DoNotSchedule",
        alike: Alike::Selected(selector),
        honour_affinity: node_affinity_policy.as_deref() != Some("Ignore"),
        honour_taints: node_taints_policy.as_deref() == Some("Honor"),
    }
}

/// Alike pods in each domain that the pod could go to. A node that lacks one of `keys` is in none.
fn count(
    constraint: &Constraint,
    keys: &[String],
    pod: &PodInfo,
    snapshot: &Snapshot,
) -> HashMap<String, i64> {
    let taints = constraint
        .honour_taints
        .then(|| TaintToleration.begin(pod, snapshot).ok().and_then(|cycle| cycle.filter))
        .flatten();
    let mut domains = HashMap::new();
    for node in snapshot.nodes.iter() {
        let Some(value) = node.label(&constraint.key) else { continue };
        let counts = keys.iter().all(|key| node.label(key).is_some())
            && (!constraint.honour_affinity || pod.admits(node))
            && taints.as_ref().is_none_or(|filter| filter(node) == Verdict::Fits);
        if counts {
            *domains.entry(value.to_owned()).or_default() += alike_on(node, constraint, pod, false);
        }
    }
    domains
}

fn alike_on(node: &NodeInfo, constraint: &Constraint, pod: &PodInfo, nominated: bool) -> i64 {
    let others = node.pods.iter().filter(|other| other.is_nominated == nominated);
    others.map(|other| i64::from(constraint.alike.counts(other, &pod.key.namespace))).sum()
}

fn even(domains: &HashMap<String, i64>, constraint: &Constraint, pod: &PodInfo, node: &NodeInfo) -> Verdict {
    let Some(value) = node.label(&constraint.key) else {
        return Verdict::never(
            "node(s) didn't match pod topology spread constraints (missing required label)",
        );
    };
    let fewest = if domains.len() < constraint.least_domains {
        0
    } else {
        domains.values().min().copied().unwrap_or(0)
    };
    let itself = i64::from(constraint.alike.counts(pod, &pod.key.namespace));
    let here = domains.get(value).copied().unwrap_or(0) + alike_on(node, constraint, pod, true);
    if here + itself - fewest > constraint.skew {
        return Verdict::not_now("node(s) didn't match pod topology spread constraints");
    }
    Verdict::Fits
}

/// How crowded the node's domain is, in thousandths of a pod; domains of few values weigh more, so
/// that zones count beside nodes.
fn crowd(domains: &HashMap<String, i64>, constraint: &Constraint, node: &NodeInfo) -> i64 {
    let here = match (node.label(&constraint.key), &constraint.alike) {
        (Some(value), _) => domains.get(value).copied().unwrap_or(0),
        // Outside of all domains pods would escape the constraint.
        (None, Alike::Selected(_)) => domains.values().max().map_or(0, |most| most + 1),
        (None, Alike::Siblings(_)) => return 0,
    };
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
    let weight = ((domains.len() as f64 + 2.0).ln() * 1000.0) as i64;
    here * weight + (constraint.skew - 1) * 1000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framework::{Decision, decide};
    use crate::tests::{node, pod_with, snapshot};
    use serde_json::json;

    #[test]
    fn a_hard_constraint_holds_the_skew() {
        let labels = |name: &str| json!({"kubernetes.io/hostname": name});
        let mut nodes =
            [node("a", json!({"labels": labels("a")})), node("b", json!({"labels": labels("b")}))];
        let spec = json!({"containers": [], "topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "x"}}}]});
        let web = |name: &str| pod_with(name, json!({"app": "x"}), spec.clone());
        nodes[0].add(web("first").into());
        let plugins: Vec<Box<dyn Plugin>> = vec![Box::new(PodTopologySpread)];
        let second = web("second");
        for (start, tie) in [(0, 0), (1, 1)] {
            let decision = decide(&plugins, &second, &snapshot(nodes.clone()), start, tie);
            assert!(matches!(decision, Decision::Place { node, .. } if node == "b"));
        }
    }

    #[test]
    fn a_node_without_the_label_is_no_way_around_a_preference() {
        let zone = |name: &str| json!({"labels": {"topology.kubernetes.io/zone": name}});
        let mut nodes = [node("bare", json!({})), node("a", zone("a")), node("b", zone("b"))];
        let spec = json!({"containers": [], "topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {"app": "x"}}}]});
        let web = |name: &str| pod_with(name, json!({"app": "x"}), spec.clone());
        nodes[1].add(web("first").into());
        let plugins: Vec<Box<dyn Plugin>> = vec![Box::new(PodTopologySpread)];
        let decision = decide(&plugins, &web("second"), &snapshot(nodes), 0, 0);
        assert!(matches!(decision, Decision::Place { node, .. } if node == "b"));
    }
}
