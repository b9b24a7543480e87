//! The PodTopologySpread plugin.

use std::cell::LazyCell;
use std::sync::Arc;

use crate::cache::{Cluster, DomainTally, Domains, Query, SpreadSelector};
use crate::framework::{ClusterEvent, CycleState, EventContext, Normalization, Plugin, Status};
use crate::node::{Constraint, NodeInfo, PodInfo};
use crate::profile::Profile;

/// Keeps the number of alike pods in each domain even, as the pod's constraints say. For a pod without
/// constraints, the profile's apply to the pods of its ReplicaSet, StatefulSet or ReplicationController, or else to
/// those of its Services.
pub(crate) struct PodTopologySpread {
    defaults: Vec<Constraint>,
    /// Whether the defaults are upstream's own, which pass over a node that lacks a label.
    are_built_in: bool,
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn events_to_register(&self) -> &'static [ClusterEvent] {
        &[ClusterEvent::PodPlaced, ClusterEvent::PodRemoved, ClusterEvent::Node, ClusterEvent::Service]
    }

    fn should_requeue(&self, pod: &PodInfo, context: &EventContext<'_>, cluster: &Cluster) -> bool {
        if context.event == ClusterEvent::Service {
            return pod.signature().spread.is_empty() && !pod.is_replica();
        }

        context.pod.is_none_or(|other| {
            self.constraints(pod, cluster, true)
                .into_iter()
                .any(|(_, alike)| query(alike, pod).weigh(other, &cluster.namespaces) > 0)
        })
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let mut cycle = CycleState::default();
        let hard = self.tallies(pod, cluster, self.constraints(pod, cluster, true));
        let hard: Vec<_> = hard.map(|(constraint, tally)| (constraint, tally.weigh(pod), tally)).collect();
        if !hard.is_empty() {
            cycle = CycleState::filter(move |node| {
                hard.iter()
                    .find_map(|(one, self_match, tally)| check_skew(one, *self_match, tally, node))
                    .unwrap_or(Status::Success)
            });
        }

        let soft = self.constraints(pod, cluster, false);
        if !soft.is_empty() {
            let needs_labels = self.needs_labels(pod);
            // Lazy: a single feasible node is not scored.
            let soft = LazyCell::new(move || {
                let soft = self.tallies(pod, cluster, soft);
                soft.map(|(constraint, tally)| (constraint, weight(&tally), tally)).collect::<Vec<_>>()
            });
            cycle = cycle.scored(Normalization::LowerIsBetter, move |node| {
                let penalties = soft.iter().filter_map(|(constraint, weight, tally)| {
                    // Outside of all domains pods would escape the constraint.
                    let here = tally.at(node).or_else(|| needs_labels.then(|| tally.max_sum() + 1))?;
                    Some(i64::from(here) * weight + i64::from(constraint.allowed_skew - 1) * 1000)
                });
                penalties.sum()
            });
        }
        Ok(cycle)
    }
}

impl PodTopologySpread {
    pub(super) fn new(profile: &Profile) -> Self {
        let built_in = |(key, allowed_skew): (&str, i32)| Constraint {
            key: key.to_owned(),
            allowed_skew,
            min_domain_count: 1,
            is_hard: false,
            selector: None,
            label_keys: Vec::new(),
            honours_affinity: true,
            honours_taints: false,
        };
        let defaults = match &profile.default_constraints {
            Some(listed) => listed.iter().map(Constraint::new).collect(),
            None => [("kubernetes.io/hostname", 3), ("topology.kubernetes.io/zone", 5)].map(built_in).into(),
        };
        Self { defaults, are_built_in: profile.default_constraints.is_none() }
    }

    /// The pod's hard or soft constraints, each with the pods that it counts.
    fn constraints<'a>(
        &'a self,
        pod: &'a PodInfo,
        cluster: &Cluster,
        hard: bool,
    ) -> Vec<(&'a Constraint, SpreadSelector)> {
        let is_wanted = |constraint: &&Constraint| constraint.is_hard == hard;
        let declared = &pod.signature().spread;
        if !declared.is_empty() {
            return declared
                .iter()
                .filter(is_wanted)
                .map(|constraint| (constraint, declared_selector(constraint, pod)))
                .collect();
        }

        let alike = LazyCell::new(|| default_selector(pod, cluster));
        self.defaults
            .iter()
            .filter(is_wanted)
            .filter_map(|constraint| Some((constraint, (*alike).clone()?)))
            .collect()
    }

    /// Whether a node that lacks the label of one constraint counts for none.
    fn needs_labels(&self, pod: &PodInfo) -> bool {
        !self.are_built_in || !pod.signature().spread.is_empty()
    }

    /// Alike pods in each domain that the pod could go to.
    fn tallies<'a>(
        &'a self,
        pod: &'a PodInfo,
        cluster: &'a Cluster,
        constraints: Vec<(&'a Constraint, SpreadSelector)>,
    ) -> impl Iterator<Item = (&'a Constraint, Arc<DomainTally>)> {
        let all: Vec<_> = constraints.iter().map(|(constraint, _)| *constraint).collect();
        constraints.into_iter().map(move |(constraint, alike)| {
            let others = all.iter().filter(|other| other.key != constraint.key);
            let domains = Domains {
                key: constraint.key.clone(),
                other_keys: others
                    .filter(|_| self.needs_labels(pod))
                    .map(|other| other.key.clone())
                    .collect(),
                admission: pod.signature().admission.clone().filter(|_| constraint.honours_affinity),
                tolerations: constraint.honours_taints.then(|| pod.signature().tolerations.clone()),
            };
            (constraint, cluster.tally(query(alike, pod), domains))
        })
    }
}

fn declared_selector(constraint: &Constraint, pod: &PodInfo) -> SpreadSelector {
    let shared: Vec<_> = constraint
        .label_keys
        .iter()
        .filter_map(|key| Some((key.clone(), pod.labels().get(key)?.clone())))
        .collect();

    // Unlike elsewhere, an empty selector counts no pod, as in upstream's `countPodsMatchSelector`.
    let selector = constraint.selector.clone().filter(|selector| !selector.is_empty() || !shared.is_empty());
    SpreadSelector::Selected(selector, shared)
}

fn default_selector(pod: &PodInfo, cluster: &Cluster) -> Option<SpreadSelector> {
    if pod.is_replica() {
        return Some(SpreadSelector::Siblings(pod.owner()?.to_owned()));
    }

    let peers = cluster.services.peers_of(pod)?;
    Some(SpreadSelector::Selected(Some(Arc::new(peers)), Vec::new()))
}

fn query(alike: SpreadSelector, pod: &PodInfo) -> Query {
    Query::Spread { alike, namespace: pod.key.namespace.clone() }
}

/// Rejects a node where the pod would exceed `maxSkew`. `self_match` is 1 if the constraint counts the new pod.
fn check_skew(
    constraint: &Constraint,
    self_match: i32,
    tally: &DomainTally,
    node: &NodeInfo,
) -> Option<Status> {
    let Some(here) = tally.at(node) else {
        return Some(Status::unresolvable(
            "node(s) didn't match pod topology spread constraints (missing required label)",
        ));
    };
    let min_sum = if tally.domains() < constraint.min_domain_count { 0 } else { tally.min_sum(node) };
    (here + self_match - min_sum > constraint.allowed_skew)
        .then(|| Status::unschedulable("node(s) didn't match pod topology spread constraints"))
}

/// What a pod in a domain costs, in thousandths: more where there are many domains, so that nodes count beside zones.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
fn weight(tally: &DomainTally) -> i64 {
    ((tally.domains() as f64 + 2.0).ln() * 1000.0) as i64
}

#[cfg(test)]
mod tests {
    use crate::framework::{ScheduleResult, schedule_pod};
    use crate::node::{Detail, PodInfo};
    use crate::plugins::{default_profile, framework};
    use crate::profile::Profile;
    use crate::tests::{node, pod_with, reasons, snapshot};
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
        let plugins = default_profile();
        let second = web("second");
        for _ in 0..2 {
            let decision = schedule_pod(&plugins, &second, &snapshot(nodes.clone()));
            assert!(matches!(decision, ScheduleResult::Place { node } if &*node == "b"));
        }
    }

    #[test]
    fn an_empty_selector_counts_pods_only_by_label_keys() {
        for (keys, fits) in [(json!([]), true), (json!(["absent"]), true), (json!(["app"]), false)] {
            let spec = json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone",
                "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}, "matchLabelKeys": keys}]});
            let web = |name: &str| pod_with(name, json!({"app": "x"}), spec.clone());
            let mut nodes = ["a", "b"].map(|name| node(name, json!({"labels": {"zone": name}})));
            nodes[0].add(web("first").into());

            assert_eq!(reasons(&web("second"), &snapshot(nodes))[0].is_empty(), fits, "{keys}");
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
        let plugins = default_profile();
        let decision = schedule_pod(&plugins, &web("second"), &snapshot(nodes));
        assert!(matches!(decision, ScheduleResult::Place { node } if &*node == "b"));
    }

    #[test]
    fn default_constraints_leave_the_pods_of_jobs_and_daemon_sets_alone() {
        let constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
        let default_constraints = Some(vec![serde_json::from_value(constraint).unwrap()]);
        let plugins = framework(Profile { default_constraints, ..Profile::default() });
        for (version, kind, applies) in [
            ("apps/v1", "ReplicaSet", true),
            ("apps/v1", "StatefulSet", true),
            ("v1", "ReplicationController", true),
            ("apps/v1", "DaemonSet", false),
            ("batch/v1", "Job", false),
        ] {
            let owner = json!({"apiVersion": version, "kind": kind, "uid": "o", "controller": true});
            let pod = json!({"metadata": {"name": "p", "ownerReferences": [owner]}}).to_string();
            let pod = PodInfo::decode(pod.as_bytes(), Detail::Usage).unwrap();
            let decision = schedule_pod(&plugins, &pod, &snapshot([node("bare", json!({}))]));
            assert_eq!(matches!(decision, ScheduleResult::Unschedulable(_)), applies, "{kind}");
        }
    }
}
