//! Making room for a pod by removing less important ones. Pure: answers whom to remove and where.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::selector::Labels;
use client::Object;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use crate::cache::{Snapshot, nominated_node};
use crate::framework::{Diagnosis, Plugin, objection};
use crate::node::{NodeInfo, PodInfo};

/// Candidates to choose from, as upstream: a tenth of the cluster, and a hundred at least.
fn enough(nodes: usize) -> usize {
    (nodes / 10).max(100)
}

/// What removing pods can do for a pod that fits nowhere.
#[derive(Clone, Debug)]
pub(crate) enum Preemption {
    /// Remove these, the most important first; the node is then kept for the pod.
    Remove { node: String, victims: Vec<Arc<PodInfo>> },
    /// Nothing; the text completes the `FailedScheduling` event.
    Useless(String),
    /// Nobody may be removed for this pod now; room that is being made for it stays its own.
    Ineligible(String),
}

struct Candidate {
    node: String,
    victims: Vec<Arc<PodInfo>>,
    violations: usize,
}

/// Chooses the node where removing pods hurts least: fewest broken disruption budgets, least
/// important victims, fewest of them.
pub(crate) fn plan(
    plugins: &[Box<dyn Plugin>],
    pod: &PodInfo,
    snapshot: &Snapshot,
    diagnosis: &Diagnosis,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Preemption {
    if diagnosis.ended_early() {
        return Preemption::Ineligible("not found".to_owned());
    }
    if pod.pod.spec.as_ref().and_then(|spec| spec.preemption_policy.as_deref()) == Some("Never") {
        return Preemption::Ineligible("preemption: not eligible due to preemptionPolicy=Never.".to_owned());
    }
    if makes_room_already(pod, snapshot, diagnosis) {
        return Preemption::Ineligible(
            "preemption: not eligible due to a terminating pod on the nominated node.".to_owned(),
        );
    }
    let (mut candidates, mut spares_budgets) = (Vec::new(), false);
    let (mut tried, mut reasons) = (0, BTreeMap::<Cow<'static, str>, usize>::new());
    for index in &diagnosis.preemptible {
        // The search goes on while every candidate would break a disruption budget.
        if candidates.len() >= enough(snapshot.nodes.len()) && spares_budgets {
            break;
        }
        match victims(plugins, pod, snapshot, *index, budgets) {
            Ok(candidate) => {
                spares_budgets |= candidate.violations == 0;
                candidates.push(candidate);
            }
            Err(objections) => {
                tried += 1;
                for reason in objections {
                    *reasons.entry(reason).or_default() += 1;
                }
            }
        }
    }
    let best = candidates.into_iter().min_by_key(|candidate| {
        let importance: i64 =
            candidate.victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN)).sum();
        let highest = candidate.victims.first().map_or(i32::MIN, |victim| victim.priority);
        (candidate.violations, highest, importance, candidate.victims.len())
    });
    if let Some(Candidate { node, victims, .. }) = best {
        return Preemption::Remove { node, victims };
    }
    let rest = snapshot.nodes.len() - tried;
    if rest > 0 {
        reasons.insert("Preemption is not helpful for scheduling".into(), rest);
    }
    let mut parts: Vec<_> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    Preemption::Useless(format!(
        "preemption: 0/{} nodes are available: {}.",
        snapshot.nodes.len(),
        parts.join(", ")
    ))
}

/// Whether victims of an earlier decision are still on their way out, on a node where that still helps.
fn makes_room_already(pod: &PodInfo, snapshot: &Snapshot, diagnosis: &Diagnosis) -> bool {
    let Some(nominated) = nominated_node(&pod.pod) else { return false };
    let mut nodes = diagnosis.preemptible.iter().map(|index| &snapshot.nodes[*index]);
    nodes.find(|node| node.name() == nominated).is_some_and(|node| {
        node.pods.iter().any(|other| other.priority < pod.priority && other.pod.is_terminating())
    })
}

fn victims(
    plugins: &[Box<dyn Plugin>],
    pod: &PodInfo,
    snapshot: &Snapshot,
    index: usize,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Result<Candidate, Vec<Cow<'static, str>>> {
    let mut node: NodeInfo = (*snapshot.nodes[index]).clone();
    let mut lesser: Vec<_> =
        node.pods.iter().filter(|other| other.priority < pod.priority).cloned().collect();
    if lesser.is_empty() {
        return Err(vec!["No preemption victims found for incoming pod".into()]);
    }
    for other in &lesser {
        node.remove(&other.key);
    }
    if let Some(reasons) = objection(plugins, pod, &snapshot.with(index, node.clone()), index) {
        return Err(reasons);
    }
    // The most important first, the longest running first among equals: they are spared first.
    lesser.sort_by_key(|other| {
        (Reverse(other.priority), other.pod.metadata.creation_timestamp.clone().map(|time| time.0))
    });
    let (protected, free): (Vec<_>, Vec<_>) = split_by_budget(lesser, budgets);
    let (mut victims, mut violations) = (Vec::new(), 0);
    for (other, is_protected) in
        protected.into_iter().map(|one| (one, true)).chain(free.into_iter().map(|one| (one, false)))
    {
        node.add(other.clone());
        if objection(plugins, pod, &snapshot.with(index, node.clone()), index).is_some() {
            node.remove(&other.key);
            violations += usize::from(is_protected);
            victims.push(other);
        }
    }
    victims.sort_by_key(|victim| Reverse(victim.priority));
    Ok(Candidate { node: node.name().to_owned(), victims, violations })
}

/// Pods whose removal would break a disruption budget, and the others.
pub(crate) fn split_by_budget(
    pods: Vec<Arc<PodInfo>>,
    budgets: &[Arc<PodDisruptionBudget>],
) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
    let mut left: Vec<_> = budgets
        .iter()
        .filter_map(|budget| {
            let selector = Labels::from_object(budget.spec.as_ref()?.selector.as_ref()?).ok()?;
            Some((
                budget.namespace(),
                selector,
                budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0),
            ))
        })
        .collect();
    pods.into_iter().partition(|pod| {
        let mut breaks = false;
        for (_, _, allowed) in left.iter_mut().filter(|(namespace, selector, _)| {
            *namespace == pod.key.namespace && selector.matches(pod.labels())
        }) {
            *allowed -= 1;
            breaks |= *allowed < 0;
        }
        breaks
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framework::{Decision, decide};
    use crate::plugins::default_profile;
    use crate::tests::{node, pod_with, snapshot};
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn ranked(name: &str, priority: i32, cpu: &str) -> PodInfo {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        pod_with(name, json!({}), json!({"priority": priority, "containers": [container]}))
    }

    #[test]
    fn the_least_important_pods_go_and_no_more_than_needed() {
        let offer = json!({"allocatable": {"cpu": "4", "pods": "10"}});
        let mut nodes = [node("a", offer.clone()), node("b", offer)];
        nodes[0].add(ranked("high", 50, "3").into());
        nodes[1].add(ranked("low", 1, "2").into());
        nodes[1].add(ranked("spared", 2, "1").into());
        let (plugins, snapshot, pod) = (default_profile(), snapshot(nodes), ranked("new", 100, "3"));
        let Decision::Unfit(diagnosis) = decide(&plugins, &pod, &snapshot, 0, 0) else { panic!("it fits") };
        assert_eq!(diagnosis.message(), "0/2 nodes are available: 2 Insufficient cpu.");
        let Preemption::Remove { node, victims } = plan(&plugins, &pod, &snapshot, &diagnosis, &[]) else {
            panic!()
        };
        assert_eq!(
            (node.as_str(), victims.iter().map(|one| one.key.name.as_str()).collect::<Vec<_>>()),
            ("b", vec!["low"])
        );
    }

    #[test]
    fn a_pod_waits_for_victims_that_are_on_their_way_out() {
        let mut nodes = [node("a", json!({"allocatable": {"cpu": "2", "pods": "10"}}))];
        let mut victim = Pod::clone(&ranked("victim", 1, "2").pod);
        victim.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into());
        nodes[0].add(PodInfo::new(victim.into()).into());
        let (plugins, snapshot) = (default_profile(), snapshot(nodes));
        let mut pod = Pod::clone(&ranked("new", 100, "1").pod);
        pod.status.get_or_insert_default().nominated_node_name = Some("a".to_owned());
        let pod = PodInfo::new(pod.into());
        let Decision::Unfit(diagnosis) = decide(&plugins, &pod, &snapshot, 0, 0) else { panic!("it fits") };
        let plan = plan(&plugins, &pod, &snapshot, &diagnosis, &[]);
        assert!(matches!(plan, Preemption::Ineligible(_)), "{plan:?}");
    }

    #[test]
    fn it_says_when_nothing_helps() {
        let nodes = [node("a", json!({"allocatable": {"cpu": "2", "pods": "10"}}))];
        let (plugins, snapshot, pod) = (default_profile(), snapshot(nodes), ranked("new", 100, "1000"));
        let Decision::Unfit(diagnosis) = decide(&plugins, &pod, &snapshot, 0, 0) else { panic!("it fits") };
        let Preemption::Useless(text) = plan(&plugins, &pod, &snapshot, &diagnosis, &[]) else { panic!() };
        assert_eq!(text, "preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.");
    }

    #[test]
    fn a_victim_is_found_beyond_the_first_hundred_nodes() {
        let nodes = (0..150).map(|number| {
            let mut node = node(&format!("n{number}"), json!({}));
            node.add(ranked(&format!("p{number}"), if number == 149 { 1 } else { 200 }, "8").into());
            node
        });
        let (plugins, snapshot, pod) = (default_profile(), snapshot(nodes), ranked("new", 100, "1"));
        let Decision::Unfit(diagnosis) = decide(&plugins, &pod, &snapshot, 0, 0) else { panic!("it fits") };
        let plan = plan(&plugins, &pod, &snapshot, &diagnosis, &[]);
        assert!(matches!(&plan, Preemption::Remove { node, .. } if node == "n149"), "{plan:?}");
    }
}
