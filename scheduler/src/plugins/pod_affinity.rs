//! Affinity and anti-affinity between pods.

use std::collections::HashMap;

use crate::cache::Snapshot;
use crate::framework::{Cycle, Event, Plugin, Scale, Verdict};
use crate::node::terms::PodTerm;
use crate::node::{NodeInfo, PodInfo};

/// Weight of a required affinity of another pod when it comes to preferences.
const HARD_WEIGHT: i64 = 1;

/// Pods counted by a node label and its value.
type Near<'a> = HashMap<&'a str, HashMap<&'a str, i64>>;

/// Puts pods near those they want, and away from those they, or the others, do not want.
pub(crate) struct InterPodAffinity;

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn weight(&self) -> i64 {
        2
    }

    fn woken_by(&self) -> &'static [Event] {
        &[Event::PodPlaced, Event::PodGone, Event::Node]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        let namespaces = &snapshot.namespaces;
        let (mut repelled, mut unwanted) = (Near::new(), Near::new());
        let mut near: Vec<Near<'_>> = vec![Near::new(); pod.affinity.required.len()];
        let mut preferred = Near::new();
        let quiet = !pod.is_choosy();
        for node in snapshot.nodes.iter() {
            for other in &node.choosy {
                for term in other.repels().iter().filter(|term| term.selects(pod, namespaces)) {
                    count(&mut repelled, term, node, 1);
                }
                prefer_others(&mut preferred, other, pod, node, snapshot);
            }
            for other in node.pods.iter().filter(|_| !quiet) {
                for (index, term) in pod.affinity.required.iter().enumerate() {
                    if !other.is_nominated && term.selects(other, namespaces) {
                        count(&mut near[index], term, node, 1);
                    }
                }
                for term in pod.anti_affinity.required.iter().filter(|term| term.selects(other, namespaces)) {
                    count(&mut unwanted, term, node, 1);
                }
                for (terms, sign) in [(&pod.affinity.preferred, 1), (&pod.anti_affinity.preferred, -1)] {
                    for (weight, term) in terms.iter().filter(|(_, term)| term.selects(other, namespaces)) {
                        count(&mut preferred, term, node, sign * weight);
                    }
                }
            }
        }
        // The first pod of a group that wants to be near itself must be let in somewhere.
        let first = near.iter().all(Near::is_empty)
            && pod.affinity.required.iter().all(|term| term.selects(pod, namespaces));
        let mut cycle = if quiet && repelled.is_empty() {
            Cycle::default()
        } else {
            Cycle::filter(move |node| {
                let attracted = pod.affinity.required.iter().zip(&near).all(|(term, near)| {
                    touches(near, node) || first && node.label(&term.topology_key).is_some()
                });
                if !attracted {
                    Verdict::never("node(s) didn't match pod affinity rules")
                } else if touches(&unwanted, node) {
                    Verdict::not_now("node(s) didn't match pod anti-affinity rules")
                } else if touches(&repelled, node) {
                    Verdict::not_now("node(s) didn't satisfy existing pods anti-affinity rules")
                } else {
                    Verdict::Fits
                }
            })
        };
        if !preferred.is_empty() {
            cycle = cycle.scored(Scale::Spread, move |node| {
                let weight =
                    |(key, values): (&&str, &HashMap<&str, i64>)| values.get(node.label(key)?).copied();
                preferred.iter().filter_map(weight).sum()
            });
        }
        Ok(cycle)
    }
}

/// What a placed pod thinks of having the new one near it.
fn prefer_others<'a>(
    preferred: &mut Near<'a>,
    other: &'a PodInfo,
    pod: &PodInfo,
    node: &'a NodeInfo,
    snapshot: &Snapshot,
) {
    let required = other.affinity.required.iter().map(|term| (HARD_WEIGHT, term));
    let wishes = other.affinity.preferred.iter().map(|(weight, term)| (*weight, term));
    let dislikes = other.anti_affinity.preferred.iter().map(|(weight, term)| (-*weight, term));
    for (weight, term) in required.chain(wishes).chain(dislikes) {
        if term.selects(pod, &snapshot.namespaces) {
            count(preferred, term, node, weight);
        }
    }
}

fn count<'a>(near: &mut Near<'a>, term: &'a PodTerm, node: &'a NodeInfo, by: i64) {
    if let Some(value) = node.label(&term.topology_key) {
        *near.entry(&*term.topology_key).or_default().entry(value).or_default() += by;
    }
}

fn touches(near: &Near<'_>, node: &NodeInfo) -> bool {
    near.iter().any(|(key, values)| node.label(key).is_some_and(|value| values.contains_key(value)))
}
