//! Plans a scale-down, as cluster-autoscaler's `RemovalSimulator`: which nodes are unneeded. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Object;
use cloud::instances::provider_id;
use cloud::node_groups::Options;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::args::AutoscalerArgs;
use super::simulation::Simulation;
use super::{pods, template};
use crate::node::{NodeInfo, PodInfo};

pub(super) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";

/// The flags and objects that can block a node's removal.
#[derive(Clone, Copy)]
pub(super) struct DrainRules<'a> {
    pub(super) args: &'a AutoscalerArgs,
    pub(super) budgets: &'a [Arc<PodDisruptionBudget>],
    pub(super) volumes: &'a [Arc<PersistentVolume>],
}

/// A node of a group.
pub(super) struct Candidate {
    pub(super) node: Arc<NodeInfo>,
    pub(super) group: String,
    pub(super) options: Options,
    /// Whether the drain has begun, so that utilization and budgets no longer count: evictions wait for the latter.
    pub(super) is_draining: bool,
}

/// For each candidate in turn, `Ok` if it can go together with those before it, else why it stays. `spare` is how
/// many nodes each group has above its minimum.
pub(super) fn plan(
    mut simulation: Simulation<'_>,
    candidates: &[Candidate],
    mut spare: BTreeMap<String, usize>,
    rules: DrainRules<'_>,
) -> Vec<Result<(), String>> {
    let mut simulate_removal = |Candidate { node, group, options, is_draining }: &Candidate| {
        let spare =
            spare.get_mut(group).filter(|spare| **spare > 0).ok_or("its group is at its minimum size")?;
        if !is_draining && !is_under_used(node, options) {
            return Err("it is not under-used".to_owned());
        }
        blocking_reason(node, simulation.snapshot.nodes.iter().map(|node| &**node.object()), rules)
            .map_or(Ok(()), Err)?;
        if let Some(pod) = to_evict(node).find(|pod| !is_draining && pods::is_protected(pod, rules.budgets)) {
            return Err(format!("a disruption budget protects pod {}", pod.key));
        }
        let mut without = simulation.clone();
        // With the pods that earlier candidates have passed on to it.
        let simulated = without.remove(node.name()).ok_or("it is gone")?;
        for pod in to_evict(&simulated).filter(|pod| !pods::is_expendable(pod.object(), rules.args)) {
            without
                .place(&pods::replacement(pod), 0)
                .map_err(|_| format!("pod {} fits nowhere else", pod.key))?;
        }
        simulation = without;
        *spare -= 1;
        Ok(())
    };
    // The simulation changes only once a candidate has passed.
    candidates
        .iter()
        .map(|one| process::contain(|| simulate_removal(one)).map_err(|panicked| panicked.to_string())?)
        .collect()
}

/// The pods that a drain still has to evict.
pub(super) fn to_evict(node: &NodeInfo) -> impl Iterator<Item = &Arc<PodInfo>> {
    node.pods.iter().filter(|pod| pods::needs_eviction(pod.object()) && !pod.is_terminating)
}

/// Why the node must not be removed, however much capacity there is on the rest of `nodes`.
pub(super) fn blocking_reason<'a>(
    node: &NodeInfo,
    nodes: impl Iterator<Item = &'a Node> + Clone,
    rules: DrainRules<'_>,
) -> Option<String> {
    if pods::annotation(&**node.object(), DISABLED) == Some("true") {
        return Some("it is annotated with scale-down-disabled".to_owned());
    }
    if node.label(CONTROL_PLANE).is_some() {
        return Some("it is a control plane".to_owned());
    }
    let others = nodes.filter(|other| other.name() != node.name());
    if let Some(duplicate) = others.clone().find(|other| provider_id(other) == provider_id(node.object())) {
        return Some(format!("node {} has the same providerID", duplicate.name()));
    }
    let sibling = template::sibling(node.object(), "another node");
    // A driver's own topology label may hold any ID of the node, so only zones and regions are known to be shared.
    let mut zone = sibling.clone();
    zone.metadata
        .labels
        .get_or_insert_default()
        .retain(|key, _| key.ends_with("zone") || key.ends_with("region"));
    let is_on_node = |volume: &&Arc<PersistentVolume>| {
        let Some(spec) = &volume.spec else { return false };
        // The built-in provisioner's `hostPath` volumes are in a filesystem that all nodes share.
        let provisioner = pods::annotation(&***volume, "pv.kubernetes.io/provisioned-by");
        if spec.host_path.is_some() && provisioner == Some(api::local_volume::PROVISIONER) {
            return false;
        }
        if spec.node_affinity.is_none() {
            let claim = spec.claim_ref.as_ref().filter(|_| spec.host_path.is_some());
            return claim.is_some_and(|claim| {
                to_evict(node).any(|pod| pods::has_local_claim(pod, claim, rules.args))
            });
        }
        let reaches = |node: &Node| api::volume::is_accessible_from(volume, node);
        let is_local = spec.local.is_some() || spec.host_path.is_some();
        reaches(node.object())
            && (is_local || !reaches(&sibling) || !reaches(&zone) && !others.clone().any(reaches))
    };
    if let Some(volume) = rules.volumes.iter().find(is_on_node) {
        return Some(format!("it has the PersistentVolume {}", volume.name()));
    }
    to_evict(node).find_map(|pod| pods::blocking_reason(pod, rules.budgets, rules.args))
}

#[allow(clippy::cast_precision_loss)]
pub(super) fn is_under_used(node: &NodeInfo, options: &Options) -> bool {
    let (mut used, mut offered) = (node.requested.clone(), node.allocatable().clone());
    for pod in node.pods.iter().filter(|pod| options.ignores_daemon_sets && pods::is_daemon(pod.object())) {
        used.change(&pod.usage.requests, -1);
        offered.change(&pod.usage.requests, -1);
    }
    let is_below = |used: i64, offered: i64, share: f64| used == 0 || (used as f64) < offered as f64 * share;
    let mut extended = used.extended.iter().filter(|(name, _)| name.contains('/'));
    is_below(used.cpu, offered.cpu, options.utilization_threshold)
        && is_below(used.memory, offered.memory, options.utilization_threshold)
        && extended.all(|(name, used)| {
            is_below(
                *used,
                offered.extended.get(name).copied().unwrap_or(0),
                options.gpu_utilization_threshold,
            )
        })
}
