//! One scan of the autoscaler: read the groups and the cluster, scale up, scale down, and set the taints.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Instant;

use client::{EventType, Object};
use k8s_openapi::api::core::v1::Node;
use tracing::warn;

use super::groups::{ProviderGroup, by_provider_id};
use super::pods;
use super::simulation::Simulation;
use super::state::{Autoscaler, ScannedGroup, run_blocking};
use super::taints::{self, TaintState};
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo};

/// Pending pods that one scan simulates, the newest first, so that hopeless old ones crowd nobody out.
const MAX_PENDING_PODS: usize = 1000;
/// Nodes whose taints one scan changes.
const MAX_TAINT_CHANGES: usize = 30;
/// With more unready nodes than both of these, the cluster is unhealthy, and nothing is added or removed.
const MAX_UNREADY_NODES: usize = 3;
const MAX_UNREADY_PERCENT: usize = 45;

impl Autoscaler {
    pub(super) async fn scan(&mut self, now: Instant) {
        let (observed, is_complete) = self.observe().await;
        // Before the snapshot: a pod that is bound between the two is then found in both, and counted once.
        let mut pending = self.view.pods.list();
        let snapshot = (self.view.snapshot)();
        pending.retain(|pod| pods::is_pending(pod, &self.args));
        if !pending.is_empty() {
            let placed = snapshot.nodes.iter().flat_map(|node| &node.pods);
            let placed: HashSet<_> = placed.map(|pod| &*pod.uid).collect();
            pending.retain(|pod| !placed.contains(pod.uid()));
        }
        pending.sort_by(|one, other| other.metadata.creation_timestamp.cmp(&one.metadata.creation_timestamp));
        // Namespaces take turns, so that one's flood of pods crowds out no other's.
        let mut counts = std::collections::HashMap::<String, usize>::new();
        pending.sort_by_cached_key(|pod| {
            *counts.entry(pod.namespace().to_owned()).and_modify(|count| *count += 1).or_default()
        });
        let read = |pod| process::contain(|| Arc::new(PodInfo::new(pod))).ok();
        let pending = pending.into_iter().take(MAX_PENDING_PODS).filter_map(read).collect();

        let nodes = snapshot.nodes.clone();
        self.reconcile_removals(&nodes, &observed, is_complete, now).await;
        let groups = self.classify(observed, &snapshot, now);
        let starting: BTreeSet<_> =
            groups.iter().flat_map(|group| group.readiness.starting.clone()).collect();
        let is_down = |node: &&Arc<NodeInfo>| {
            !taints::is_usable(node.object())
                && !starting.contains(node.name())
                && !self.removals.contains_key(node.name())
        };
        // A starting node that has no provider ID yet is known only by number.
        let unmatched = groups
            .iter()
            .map(|group| group.readiness.upcoming.saturating_sub(group.readiness.starting.len()));
        let unready = nodes.iter().filter(is_down).count().saturating_sub(unmatched.sum());
        if unready > MAX_UNREADY_NODES && unready * 100 > nodes.len() * MAX_UNREADY_PERCENT {
            self.record_event(
                EventType::Warning,
                "ClusterUnhealthy",
                format!("{unready} nodes are not ready"),
            );
            self.stop_removing();
        } else if groups.is_empty() {
            self.stop_removing();
        } else {
            self.resize(snapshot, pending, starting, &groups, now).await;
        }
        self.set_taints(&nodes).await;
    }

    /// Reads the groups from the provider, and whether all could be read. One that could not is skipped in this scan.
    async fn observe(&mut self) -> (Vec<ProviderGroup>, bool) {
        let groups = match self.provider.list().await {
            Ok(groups) => groups,
            Err(error) => {
                self.record_event(
                    EventType::Warning,
                    "CloudProviderError",
                    format!("Cannot list node groups: {error}"),
                );
                return (Vec::new(), false);
            }
        };
        self.histories.retain(|id, _| groups.iter().any(|group| group.id == *id));
        let (mut observed, count) = (Vec::new(), groups.len());
        for group in groups {
            let id = group.id.clone();
            match ProviderGroup::read(&*self.provider, group, self.args.defaults()).await {
                Ok(group) => {
                    self.read_first_template(&group).await;
                    observed.push(group);
                }
                Err(error) => {
                    self.record_event(
                        EventType::Warning,
                        "CloudProviderError",
                        format!("Cannot read group {id}: {error}"),
                    );
                }
            }
        }
        let is_complete = observed.len() == count;
        (observed, is_complete)
    }

    /// Reads the provider's template for a group that has machines and no ready node yet.
    async fn read_first_template(&mut self, ProviderGroup { group, members, .. }: &ProviderGroup) {
        let history = self.histories.entry(group.id.clone()).or_default();
        if history.model.is_none() && history.template.is_none() && !members.is_empty() {
            match self.provider.template(&group.id).await {
                Ok(node) => history.template = node.map(super::orchestrator::template_info),
                Err(error) => warn!(group = group.id, %error, "cannot get the group's template"),
            }
        }
    }

    fn classify(
        &mut self,
        observed: Vec<ProviderGroup>,
        snapshot: &Cluster,
        now: Instant,
    ) -> Vec<ScannedGroup> {
        let nodes = by_provider_id(&snapshot.nodes);
        let is_deleted = |id: &str| self.removals.values().any(|one| one.is_deleted && one.provider_id == id);
        let classify = |observed: ProviderGroup| {
            let history = self.histories.entry(observed.group.id.clone()).or_default();
            let readiness = history.readiness(&observed, &nodes, &snapshot.volumes, is_deleted, now);
            ScannedGroup { readiness, observed }
        };
        observed.into_iter().map(classify).collect()
    }

    async fn resize(
        &mut self,
        snapshot: Cluster,
        mut pending: Vec<Arc<PodInfo>>,
        starting: BTreeSet<String>,
        groups: &[ScannedGroup],
        now: Instant,
    ) {
        for group in groups {
            if let Err(error) = self.remove_failed_machines(group, now).await {
                let message =
                    format!("Cannot give up machines of group {}: {error:#}", group.observed.group.id);
                self.record_event(EventType::Warning, "DeleteUnregisteredFailed", message);
            }
        }
        // Templates stand in for the nodes that are starting.
        let deleted =
            self.removals.iter().filter(|(_, removal)| removal.is_deleted).map(|(name, _)| name.clone());
        let (absent, plugins): (Vec<_>, _) = (deleted.chain(starting).collect(), self.plugins.clone());
        let (snapshot, pending) = run_blocking(move || {
            let mut simulation = Simulation::new(&plugins, snapshot);
            for name in &absent {
                simulation.remove(name);
            }
            pending.retain(|pod| simulation.place(pod, 0).is_err());
            (simulation.snapshot, pending)
        })
        .await;
        if let Err(error) = self.scale_up(snapshot.clone(), pending, groups, now).await {
            warn!(%error, "cannot plan a scale-up");
        }
        if self.args.scale_down_enabled {
            self.scale_down(snapshot, groups, now).await;
        }
    }

    fn stop_removing(&mut self) {
        self.unneeded.clear();
        self.removals.retain(|_, removal| removal.is_deleted);
    }

    /// Ends the drains and takes their taints back.
    pub(super) async fn stop(&mut self) {
        let nodes = (self.view.snapshot)().nodes;
        let draining: Vec<_> = self.removals.extract_if(.., |_, removal| !removal.is_deleted).collect();
        self.stop_removing();
        // The snapshot may not show their taints yet.
        for (name, removal) in draining {
            self.set_taint(&name, &removal.uid, TaintState::None).await;
        }
        self.set_taints(&nodes).await;
    }

    async fn set_taints(&self, nodes: &[Arc<NodeInfo>]) {
        let wanted = |node: &Node| {
            if self.removals.get(node.name()).is_some_and(|removal| removal.uid == node.uid()) {
                TaintState::ToBeDeleted
            } else if self.unneeded.contains_key(node.uid()) {
                TaintState::Candidate
            } else {
                TaintState::None
            }
        };
        let mut changes: Vec<_> =
            nodes.iter().map(|node| (&**node.object(), wanted(node.object()))).collect();
        changes.retain(|(node, wanted)| taints::mark(node) != *wanted);
        changes
            .sort_by_key(|(node, wanted)| ![taints::mark(node), *wanted].contains(&TaintState::ToBeDeleted));
        changes.truncate(MAX_TAINT_CHANGES);
        for (node, wanted) in changes {
            self.set_taint(node.name(), node.uid(), wanted).await;
        }
    }

    async fn set_taint(&self, name: &str, uid: &str, wanted: TaintState) {
        if let Err(error) = taints::set(&self.client, name, uid, wanted).await {
            warn!(node = name, %error, "cannot change the node's taints; the next scan tries again");
        }
    }
}
