//! Restates a workload's rules about other pods for its stand-in, which has neither its namespace nor its labels.
//!
//! The scheduler evaluates the workload's own affinity terms. What depends on the pod's identity, which is other pods'
//! anti-affinity and a hard spread, becomes a list of topology domains to avoid.

use std::collections::{BTreeMap, BTreeSet};

use client::Object;
use k8s_openapi::api::core::v1::{
    Node, Pod, PodAffinityTerm, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;
use wladm_host::cluster::eviction::{labels, selects};

use super::Group;
use crate::volumes::inventory::{Inventory, node_of, uses};
use crate::volumes::workload::{Activity, Workload};

const STRONGEST: Strength = Strength::Preferred(100);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Strength {
    Required,
    Preferred(i32),
}

pub(super) type Terms = Vec<(Strength, PodAffinityTerm)>;

/// A topology domain that a workload must or should stay out of.
pub(super) struct Avoided {
    pub key: String,
    /// `None` for the nodes without the label.
    pub value: Option<String>,
    pub strength: Strength,
    pub reason: String,
}

/// The pods outside a group, with their nodes.
pub(super) struct Peers<'a> {
    inventory: &'a Inventory,
    group: &'a Group<'a>,
    staying: Vec<(&'a Pod, &'a Node)>,
    /// Templates without a pod, which a local volume ties to a node.
    idle: Vec<(&'a Workload, &'a Node)>,
}

impl<'a> Peers<'a> {
    pub(super) fn new(inventory: &'a Inventory, group: &'a Group<'a>) -> Self {
        let nodes = BTreeMap::from_iter(inventory.nodes.iter().map(|node| (node.name(), node)));
        let leaving = BTreeSet::from_iter(group.leaving.iter().map(Object::key));
        let staying =
            inventory.pods.iter().filter(|pod| !leaving.contains(&pod.key()) && !pod.is_terminating());
        let staying = Vec::from_iter(staying.filter_map(|pod| Some((pod, *nodes.get(node_of(pod)?)?))));

        let home = |template: &'a Workload| {
            let volume = inventory
                .volumes
                .iter()
                .find(|volume| volume.node().is_some() && uses(&template.pod, volume))?;
            let is_idle = !group.moves(volume) && !staying.iter().any(|(pod, _)| uses(pod, volume));
            is_idle.then_some((template, *nodes.get(volume.node()?)?))
        };
        // Pods without a volume can be placed anew later, so only a move looks ahead.
        let idle =
            inventory.templates.iter().filter(|_| !group.volumes.is_empty()).filter_map(home).collect();
        Self { inventory, group, staying, idle }
    }

    /// The workload's pod affinity, without what holds on any node because the partner moves along.
    pub(super) fn affinity(&self, workload: &Workload) -> Terms {
        let pod = &workload.pod;
        let rules = workload.spec().affinity.clone().and_then(|all| all.pod_affinity).unwrap_or_default();
        let mut terms = terms(
            rules.required_during_scheduling_ignored_during_execution,
            rules.preferred_during_scheduling_ignored_during_execution,
        );

        terms.retain(|(_, term)| {
            let has_moving_partner = self.group.leaving.iter().any(|other| self.matches(term, pod, other));
            if self.staying.iter().any(|(other, _)| self.matches(term, pod, other)) {
                !has_moving_partner || self.matches(term, pod, pod)
            } else {
                // The partner of an idle workload may be idle too.
                !has_moving_partner && workload.activity == Activity::Running
            }
        });
        terms.into_iter().map(|(strength, term)| (strength, self.restate(term, pod))).collect()
    }

    /// The workload's pod anti-affinity, and its soft spread, which also prefers the domain with the fewest pods.
    pub(super) fn anti_affinity(&self, workload: &Workload) -> Terms {
        let pod = &workload.pod;
        let soft = spread(workload, "ScheduleAnyway").map(|rule| (STRONGEST, spread_term(rule, pod)));
        let all = anti_affinity(pod).into_iter().chain(soft);
        all.map(|(strength, term)| (strength, self.restate(term, pod))).collect()
    }

    pub(super) fn avoided(&self, workload: &Workload) -> Vec<Avoided> {
        let pod = &workload.pod;
        let mut avoided = Vec::new();
        for (template, node) in &self.idle {
            avoided.extend(self.repelled(pod, &template.pod, node, &template.name));
            avoided.extend(self.repelled(&template.pod, pod, node, &template.name));
        }
        // A claim that a scale-down has left behind must not keep a running replica off its node.
        if !self.group.leaving.is_empty() {
            avoided.iter_mut().for_each(|domain| domain.strength = STRONGEST);
        }

        for (other, node) in &self.staying {
            avoided.extend(self.repelled(other, pod, node, &format!("the pod {}", other.key())));
        }
        avoided.extend(spread(workload, "DoNotSchedule").flat_map(|rule| self.full_domains(rule, workload)));
        avoided
    }

    /// The nodes that run other replicas of the group's pods.
    pub(super) fn sibling_nodes(&self) -> BTreeSet<&str> {
        let owners =
            Vec::from_iter(self.group.workloads.iter().filter_map(|workload| workload.pod.controller()));
        let siblings = self
            .staying
            .iter()
            .filter(|(pod, _)| pod.controller().is_some_and(|owner| owners.contains(&owner)));
        siblings.map(|(_, node)| node.name()).collect()
    }

    /// The domains of `node` in which the anti-affinity of `owner` does not want `subject`.
    fn repelled(&self, owner: &Pod, subject: &Pod, node: &Node, peer: &str) -> Vec<Avoided> {
        let domain = |(strength, term): (Strength, PodAffinityTerm)| {
            let value =
                labels(node).get(&term.topology_key).filter(|_| self.matches(&term, owner, subject))?;
            let reason = format!("has anti-affinity with {peer}");
            Some(Avoided { key: term.topology_key, value: Some(value.clone()), strength, reason })
        };
        anti_affinity(owner).into_iter().filter_map(domain).collect()
    }

    /// A scheduler counts a spread only within the pod's namespace, so no stand-in can carry it.
    fn full_domains(&self, rule: &TopologySpreadConstraint, workload: &Workload) -> Vec<Avoided> {
        let spec = workload.spec();
        let domain = |node: &Node| {
            let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let is_tolerated = taints.all(|taint| {
                taint.effect == "PreferNoSchedule"
                    || spec
                        .tolerations
                        .iter()
                        .flatten()
                        .any(|toleration| api::node::tolerates(toleration, taint))
            });
            let is_labelled =
                spread(workload, "DoNotSchedule").all(|other| labels(node).contains_key(&other.topology_key));
            let is_eligible = is_labelled
                && (is_tolerated || rule.node_taints_policy.as_deref() != Some("Honor"))
                && (api::node::admits(spec, node.name(), labels(node))
                    || rule.node_affinity_policy.as_deref() == Some("Ignore"));
            labels(node).get(&rule.topology_key).filter(|_| is_eligible).cloned()
        };

        let term = spread_term(rule, &workload.pod);
        let is_counted = |pod: &Pod| self.matches(&term, &workload.pod, pod);
        let mut counts =
            BTreeMap::from_iter(self.inventory.nodes.iter().filter_map(domain).map(|name| (name, 0)));
        for name in
            self.staying.iter().filter(|(pod, _)| is_counted(pod)).filter_map(|(_, node)| domain(node))
        {
            *counts.entry(name).or_default() += 1;
        }

        let running = self.group.workloads.iter().filter(|member| member.activity == Activity::Running);
        let arriving =
            running.filter(|member| is_counted(&member.pod)).count().max(is_counted(&workload.pod).into());
        let [min_domains, max_skew] =
            [rule.min_domains.unwrap_or(1), rule.max_skew].map(|number| number.unsigned_abs() as usize);
        let is_full = |name: &&String| {
            let others = counts.iter().filter(|(other, _)| other != name).map(|(_, count)| *count);
            let least = if counts.len() < min_domains { Some(0) } else { others.min() };
            least.is_some_and(|least| counts[*name] + arriving > least + max_skew)
        };

        let avoid = |value| Avoided {
            key: rule.topology_key.clone(),
            value,
            strength: Strength::Required,
            reason: "would violate its topology spread".to_owned(),
        };
        counts.keys().filter(is_full).cloned().map(Some).chain([None]).map(avoid).collect()
    }

    /// Names the owner's namespace, and excludes each leaving pod by a label that no selected staying pod has.
    fn restate(&self, mut term: PodAffinityTerm, owner: &Pod) -> PodAffinityTerm {
        let selected = Vec::from_iter(self.staying.iter().filter(|(pod, _)| self.matches(&term, owner, pod)));
        for pod in self.group.leaving {
            let distinct = labels(pod).iter().find(|(key, value)| {
                selected.iter().all(|(other, _)| labels(*other).get(*key) != Some(*value))
            });
            if let Some((key, value)) = distinct.filter(|_| self.matches(&term, owner, pod)) {
                require(&mut term, key, "NotIn", value);
            }
        }

        if has_default_scope(&term) {
            term.namespaces = Some(vec![owner.namespace().to_owned()]);
        }
        // The API server has merged these into the selector.
        PodAffinityTerm { match_label_keys: None, mismatch_label_keys: None, ..term }
    }

    fn matches(&self, term: &PodAffinityTerm, owner: &Pod, subject: &Pod) -> bool {
        let name = subject.namespace();
        let mut namespace = self.inventory.namespaces.iter().filter(|namespace| namespace.name() == name);
        selects(term.label_selector.as_ref(), subject)
            && (has_default_scope(term) && name == owner.namespace()
                || term.namespaces.iter().flatten().any(|listed| listed == name)
                || namespace.any(|namespace| selects(term.namespace_selector.as_ref(), namespace)))
    }
}

fn anti_affinity(pod: &Pod) -> Terms {
    let rules = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.clone())
        .unwrap_or_default();
    terms(
        rules.required_during_scheduling_ignored_during_execution,
        rules.preferred_during_scheduling_ignored_during_execution,
    )
}

fn terms(required: Option<Vec<PodAffinityTerm>>, preferred: Option<Vec<WeightedPodAffinityTerm>>) -> Terms {
    let preferred = preferred
        .into_iter()
        .flatten()
        .map(|term| (Strength::Preferred(term.weight), term.pod_affinity_term));
    required.into_iter().flatten().map(|term| (Strength::Required, term)).chain(preferred).collect()
}

fn spread<'a>(workload: &'a Workload, mode: &'a str) -> impl Iterator<Item = &'a TopologySpreadConstraint> {
    workload
        .spec()
        .topology_spread_constraints
        .iter()
        .flatten()
        .filter(move |rule| rule.when_unsatisfiable == mode)
}

/// A term for the pods that a spread counts.
fn spread_term(rule: &TopologySpreadConstraint, owner: &Pod) -> PodAffinityTerm {
    let mut term = PodAffinityTerm {
        label_selector: rule.label_selector.clone(),
        topology_key: rule.topology_key.clone(),
        ..PodAffinityTerm::default()
    };
    for (key, value) in
        rule.match_label_keys.iter().flatten().filter_map(|key| labels(owner).get_key_value(key))
    {
        require(&mut term, key, "In", value);
    }
    term
}

fn require(term: &mut PodAffinityTerm, key: &str, operator: &str, value: &str) {
    if let Some(selector) = &mut term.label_selector {
        selector.match_expressions.get_or_insert_default().push(LabelSelectorRequirement {
            key: key.to_owned(),
            operator: operator.to_owned(),
            values: Some(vec![value.to_owned()]),
        });
    }
}

fn has_default_scope(term: &PodAffinityTerm) -> bool {
    term.namespace_selector.is_none() && term.namespaces.as_ref().is_none_or(Vec::is_empty)
}
