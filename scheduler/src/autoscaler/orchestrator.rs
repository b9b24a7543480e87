//! Carries out scale-ups, as cluster-autoscaler's `ScaleUpOrchestrator`, and removes machines that never become
//! nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use client::{Error, EventType, ListOptions, Object, Target};
use cloud::instances::provider_id;
use cloud::node_groups::{NodeRef, State};
use k8s_openapi::api::core::v1::Node;
use tracing::warn;

use super::groups::ProviderGroup;
use super::scale_down::CONTROL_PLANE;
use super::scale_up::{self, Candidate, Increase};
use super::simulation::Simulation;
use super::state::{Autoscaler, ScannedGroup, run_blocking};
use super::taints;
use super::template::DaemonSet;
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo};

/// Pods that get an event about one scale-up, or in one scan about none.
const MAX_POD_EVENTS: usize = 100;

impl Autoscaler {
    /// Adds nodes for `pods`, which fit no node of `snapshot`.
    pub(super) async fn scale_up(
        &mut self,
        snapshot: Cluster,
        pods: Vec<Arc<PodInfo>>,
        groups: &[ScannedGroup],
        now: Instant,
    ) -> Result<(), Error> {
        if pods.is_empty() {
            self.reported.clear();
            return Ok(());
        }
        let daemons = self.daemon_pods().await?;
        let mut candidates = Vec::new();
        for group in groups {
            candidates.push(self.candidate(group, now).await);
        }
        let total = snapshot.nodes.len() + groups.iter().map(|group| group.readiness.upcoming).sum::<usize>();
        let max_nodes = self.args.max_nodes_total;
        let limit = if max_nodes == 0 { usize::MAX } else { max_nodes.saturating_sub(total) };
        let plugins = self.plugins.clone();
        let plan = run_blocking(move || {
            scale_up::plan(Simulation::new(&plugins, snapshot), pods, &candidates, &daemons, limit)
        })
        .await;
        for increase in &plan.increases {
            if let Some(group) = groups.iter().find(|group| group.observed.group.id == increase.group) {
                self.increase(group, increase, now).await;
            }
        }
        let mut reported = BTreeMap::new();
        for (pod, why) in plan.unschedulable_pods.into_iter().take(MAX_POD_EVENTS) {
            if self.reported.get(&*pod.uid) != Some(&why) {
                let message = format!("pod didn't trigger scale-up: {why}");
                self.recorder.event(pod.reference(), EventType::Normal, "NotTriggerScaleUp", message);
            }
            reported.insert(pod.uid.to_string(), why);
        }
        self.reported = reported;
        Ok(())
    }

    /// Lists the DaemonSets' pods on demand: a cluster without pending pods keeps no cache of them.
    async fn daemon_pods(&self) -> Result<Vec<Arc<PodInfo>>, Error> {
        let text = str::to_owned;
        let target = Target {
            group: text("apps"),
            version: text("v1"),
            resource: text("daemonsets"),
            ..Target::default()
        };
        let page = self.client.list(&target, &ListOptions::default()).await?;
        // One that cannot be read must not keep the cluster from growing.
        let pods = page.items.iter().filter_map(|json| {
            let pod = client::decode_with(json, |json| client::decode(json).map(DaemonSet::pod));
            pod.inspect_err(|error| client::report_undecodable("daemonsets", json, error)).ok()
        });
        Ok(pods.collect())
    }

    /// Describes a group for the scale-up plan. A ready node is a better template than the provider's, which may
    /// overstate what is allocatable.
    async fn candidate(
        &self,
        ScannedGroup { observed, readiness }: &ScannedGroup,
        now: Instant,
    ) -> Candidate {
        let (id, history) = (&observed.group.id, &self.histories[&observed.group.id]);
        let mut model = history.model.clone();
        if model.as_ref().is_none_or(|model| readiness.nodes.iter().all(|node| !Arc::ptr_eq(node, model))) {
            match self.provider.template(id).await {
                Ok(template) => model = template.map(template_info).or(model),
                Err(error) => warn!(group = id, %error, "cannot get the group's template"),
            }
        }
        let is_backing_off = history.is_backing_off(now);
        Candidate {
            group: id.clone(),
            model,
            // Pods do not wait for a group that fails while another could take them.
            upcoming: if is_backing_off { readiness.starting.len() } else { readiness.upcoming },
            headroom: if is_backing_off {
                Err("in backoff after failed scale-up")
            } else {
                Ok(observed.group.max.saturating_sub(observed.target))
            },
        }
    }

    async fn increase(
        &mut self,
        ScannedGroup { observed, .. }: &ScannedGroup,
        increase: &Increase,
        now: Instant,
    ) {
        let (id, max, before, count) = (&increase.group, observed.group.max, observed.target, increase.nodes);
        let pods: Vec<_> = increase.pods.iter().take(MAX_POD_EVENTS).map(|pod| pod.reference()).collect();
        self.histories.entry(id.clone()).or_default().record_scale_up(pods.clone());
        if let Err(error) = self.provider.increase(id, count).await {
            return self.handle_failed_scale_up(
                id,
                "FailedToScaleUpGroup",
                &format!("Scale-up failed for group {id}: {error}"),
                now,
            );
        }
        self.last_scale_up = Some(now);
        let after = before + count;
        let message = format!("Scale-up: group {id} size set to {after} instead of {before} (max: {max})");
        self.record_event(EventType::Normal, "ScaledUpGroup", message);
        for pod in pods {
            let message = format!("pod triggered scale-up: [{{{id} {before}->{after} (max: {max})}}]");
            self.recorder.event(pod, EventType::Normal, "TriggeredScaleUp", message);
        }
    }

    /// Backs off from a group, and records an event on the pods that wait for it.
    fn handle_failed_scale_up(&mut self, group: &str, reason: &str, message: &str, now: Instant) {
        let history = self.histories.entry(group.to_owned()).or_default();
        history.start_backoff(&self.args, now);
        for pod in std::mem::take(&mut history.waiting) {
            self.recorder.event(pod, EventType::Warning, "FailedScaleUp", message);
        }
        self.record_event(EventType::Warning, reason, message.to_owned());
    }

    /// Gives up the machines of a group that will not become nodes.
    pub(super) async fn remove_failed_machines(
        &mut self,
        ScannedGroup { observed, readiness }: &ScannedGroup,
        now: Instant,
    ) -> anyhow::Result<()> {
        let id = &observed.group.id;
        let (newly_lost, has_timed_out) =
            self.histories.entry(id.clone()).or_default().new_failures(readiness);
        let failed = observed.members.iter().any(|one| matches!(one.state, State::Failed(_)));
        if let Some((machine, why)) = newly_lost {
            let reason = if failed { "ScaleUpFailed" } else { "ScaleUpTimedOut" };
            self.handle_failed_scale_up(
                id,
                reason,
                &format!("Failed adding {machine} to group {id}: {why}"),
                now,
            );
        } else if has_timed_out {
            let time = observed.options.provision_time;
            self.handle_failed_scale_up(
                id,
                "ScaleUpTimedOut",
                &format!("Nodes added to group {id} were not ready within {time:?}"),
                now,
            );
        }
        let spare = observed.target.saturating_sub(observed.group.min);
        let unfulfilled = readiness.unfulfilled.min(spare);
        if unfulfilled > 0 {
            self.provider.decrease(id, unfulfilled).await?;
        }
        let lost: Vec<_> = readiness.lost.iter().take(spare - unfulfilled).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let has_nodes = self.histories[id].model.is_some() || !readiness.nodes.is_empty();
        self.ensure_unregistered(observed, &lost, has_nodes).await?;
        let machine =
            |id: &String| NodeRef { provider_id: id.clone(), name: id.clone(), ..NodeRef::default() };
        self.provider.delete(id, &lost.iter().map(|(id, _)| machine(id)).collect::<Vec<_>>()).await?;
        for (machine, why) in lost {
            self.record_event(
                EventType::Normal,
                "DeleteUnregistered",
                format!("Removed unregistered node {machine}: {why}"),
            );
        }
        Ok(())
    }

    /// Fails if one of these machines may be a node after all: the cache may lag, or its Node lack a provider ID.
    /// `has_nodes` says that some machine of the group has been matched with a Node.
    async fn ensure_unregistered(
        &self,
        observed: &ProviderGroup,
        lost: &[&(String, String)],
        has_nodes: bool,
    ) -> anyhow::Result<()> {
        let has_failed =
            |id: &str| observed.member(id).is_some_and(|one| matches!(one.state, State::Failed(_)));
        let may_lack_ids = !has_nodes && !lost.iter().all(|(id, _)| has_failed(id));
        for node in self.client.api::<Node>().list("", &ListOptions::default()).await? {
            let (name, id) = (node.name(), provider_id(&node));
            anyhow::ensure!(lost.iter().all(|(lost, _)| lost != id), "{name} has registered after all");
            if observed.member(id).is_none() && !taints::is_uninitialized(&node) {
                // Most providers know a node by its provider ID alone, and so cannot recognize this one.
                let is_worker =
                    node.metadata.labels.as_ref().is_none_or(|all| !all.contains_key(CONTROL_PLANE));
                anyhow::ensure!(
                    !(may_lack_ids && id.is_empty() && is_worker),
                    "no machine is deleted, since {name} has no providerID and may be one of them"
                );
                let group = self.provider.group_of(&NodeRef::from(&node)).await?;
                anyhow::ensure!(
                    group.is_none_or(|group| group.id != observed.group.id),
                    "no machine is deleted, since {name} is of the group and its providerID {id:?} is no machine's"
                );
            }
        }
        Ok(())
    }
}

/// A provider's template as the filters see it. Providers rarely declare features, so those of a default kubelet apply.
pub(super) fn template_info(mut node: k8s_openapi::api::core::v1::Node) -> Arc<NodeInfo> {
    let features = &mut node.status.get_or_insert_default().declared_features;
    features.get_or_insert_with(|| vec!["RestartAllContainersOnContainerExits".to_owned()]);
    Arc::new(NodeInfo::new(Arc::new(node)))
}
