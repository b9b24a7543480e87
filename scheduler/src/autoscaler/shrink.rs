//! Removes unneeded nodes, a step in each scan: taint, evict, delete the machine, delete the Node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use client::{EventType, Key, ListOptions, Object, Target, WriteOptions, reference};
use cloud::instances::provider_id;
use cloud::node_groups::{NodeRef, State};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use serde_json::json;
use tracing::warn;

use super::groups::Observed;
use super::pods;
use super::scale_down::{self, Candidate, Rules};
use super::simulation::Simulation;
use super::state::{Autoscaler, Removal, Surveyed, compute};
use super::taints::{self, Mark};
use crate::cache::Snapshot;
use crate::node::{NodeInfo, PodInfo};

/// Nodes that are removed at a time. Only one of them has pods to evict.
const REMOVALS: usize = 10;
/// For the response to an eviction, which the client may repeat while a budget rejects it.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(5);
/// For a kubelet to report the end of a pod after its grace period.
const TERMINATION_HEADROOM: Duration = Duration::from_secs(30);

impl Autoscaler {
    /// `snapshot` has the pending pods on the nodes that they fit.
    pub(super) async fn shrink(&mut self, snapshot: Snapshot, groups: &[Surveyed], now: Instant) {
        let mut candidates = Vec::new();
        for Surveyed { observed, census } in groups {
            candidates.extend(census.nodes.iter().map(|node| Candidate {
                node: node.clone(),
                group: observed.group.id.clone(),
                options: observed.options,
                is_draining: self.removals.contains_key(node.name()),
            }));
        }
        // A node keeps its turn from scan to scan, or none would stay unneeded for long enough.
        candidates.sort_by_key(|Candidate { node, is_draining, .. }| {
            let since = self.unneeded.get(node.node.uid()).copied();
            (
                !is_draining,
                since.is_none(),
                since,
                taints::is_usable(&node.node),
                node.requested.cpu,
                node.pods.len(),
            )
        });
        let spare = |Surveyed { observed, census }: &Surveyed| {
            let size = observed.target.min(census.nodes.len());
            (observed.group.id.clone(), size.saturating_sub(observed.group.min))
        };
        let spare = groups.iter().map(spare).collect();
        let (plugins, args, budgets) = (self.plugins.clone(), self.args.clone(), self.view.budgets.list());
        let (verdicts, candidates) = compute(move || {
            let volumes = snapshot.volumes.volumes.list();
            let rules = Rules { args: &args, budgets: &budgets, volumes: &volumes };
            (scale_down::plan(Simulation::new(&plugins, snapshot), &candidates, spare, rules), candidates)
        })
        .await;
        let (before, blocked) = (std::mem::take(&mut self.unneeded), std::mem::take(&mut self.blocked));
        for (candidate, verdict) in candidates.iter().zip(verdicts) {
            let node = &candidate.node;
            match verdict {
                Err(why) if candidate.is_draining => self.abandon(&node.node, &why, now),
                Err(_) if !scale_down::is_under_used(node, &candidate.options) => {}
                Err(why) => {
                    if blocked.get(node.node.uid()) != Some(&why) {
                        let message = format!("the node is under-used but stays: {why}");
                        self.recorder.event(
                            reference(&*node.node),
                            EventType::Normal,
                            "ScaleDownBlocked",
                            message,
                        );
                    }
                    self.blocked.insert(node.node.uid().to_owned(), why);
                }
                Ok(()) if candidate.is_draining => {
                    if let Err(error) = self.drain(node, now).await {
                        self.abandon(&node.node, &format!("{error:#}"), now);
                    }
                }
                Ok(()) => {
                    let since = before.get(node.node.uid()).copied().unwrap_or(now);
                    self.unneeded.insert(node.node.uid().to_owned(), since);
                    self.begin_if_due(candidate, now - since, now);
                }
            }
        }
    }

    fn begin_if_due(
        &mut self,
        Candidate { node, group, options, .. }: &Candidate,
        unneeded: Duration,
        now: Instant,
    ) {
        let is_past = |event: Option<Instant>, delay| event.is_none_or(|event| now - event >= delay);
        let is_empty = scale_down::to_evict(node).next().is_none();
        let required =
            if taints::is_usable(&node.node) { options.unneeded_time } else { options.unready_time };
        let is_due = unneeded >= required
            && is_past(self.last_scale_up, self.args.scale_down_delay_after_add)
            && is_past(self.last_failed_removal, self.args.scale_down_delay_after_failure)
            && self.removals.len() < REMOVALS
            && (is_empty || self.removals.values().all(|other| other.is_empty || other.is_deleted));
        if !is_due {
            return;
        }
        let (name, removal) = (node.name(), removal(&node.node, group, now));
        self.removals.insert(name.to_owned(), Removal { is_empty, ..removal });
        let (reason, kind) = if is_empty { ("ScaleDownEmpty", "empty node") } else { ("ScaleDown", "node") };
        self.announce(EventType::Normal, reason, format!("Scale-down: removing {kind} {name}"));
        let message = "marked the node as toBeDeleted/unschedulable";
        self.recorder.event(reference(&*node.node), EventType::Normal, "ScaleDown", message);
    }

    fn abandon(&mut self, node: &Node, why: &str, now: Instant) {
        self.removals.remove(node.name());
        self.last_failed_removal = Some(now);
        warn!(node = node.name(), why, "the node is not removed");
        let message = format!("failed to drain and delete node: {why}");
        self.recorder.event(reference(node), EventType::Warning, "ScaleDownFailed", message);
    }

    /// One step of a drain, which judges the node anew by what the API server has now.
    async fn drain(&mut self, cached: &NodeInfo, now: Instant) -> anyhow::Result<()> {
        let removal = self.removals[cached.name()].clone();
        let is_late = now - removal.since > self.args.max_pod_eviction_time;
        // Until the scheduler has seen the taint, it may still choose the node.
        if taints::mark(&cached.node) != Mark::ToBeDeleted {
            ensure!(!is_late, "it could not be tainted");
            return Ok(());
        }
        let node = self.read(cached.name(), &removal.uid).await?;
        let volumes = self.client.api::<PersistentVolume>().list("", &ListOptions::default()).await?;
        let (volumes, budgets): (Vec<_>, _) =
            (volumes.into_iter().map(Arc::new).collect(), self.view.budgets.list());
        if let Some(why) =
            scale_down::hold(&node, Rules { args: &self.args, budgets: &budgets, volumes: &volumes })
        {
            anyhow::bail!(why);
        }
        for pod in scale_down::to_evict(&node) {
            if let Err(error) = self.evict(&pod.pod).await {
                ensure!(!is_late, "cannot evict pod {}: {error:#}", pod.key);
                return Ok(());
            }
        }
        // The cache adds pods whose binding is on its way. Pods of a node that is down never finish terminating.
        let is_up = taints::is_usable(&node.node);
        let stays = |pod: &&Arc<PodInfo>| pods::must_leave(&pod.pod) && (is_up || !pod.pod.is_terminating());
        if let Some(pod) = node.pods.iter().chain(&cached.pods).find(stays) {
            let grace = Duration::from_secs(self.args.max_graceful_termination_sec.into());
            let limit = self.args.max_pod_eviction_time + grace + TERMINATION_HEADROOM;
            ensure!(now - removal.since <= limit, "pod {} has not terminated", pod.key);
            return Ok(());
        }
        self.provider.delete(&removal.group, &[NodeRef::from(&*node.node)]).await?;
        self.removals.insert(node.name().to_owned(), Removal { is_deleted: true, since: now, ..removal });
        self.announce(EventType::Normal, "ScaleDown", format!("Scale-down: node {} removed", node.name()));
        Ok(())
    }

    /// The node and its pods, past the caches.
    async fn read(&self, name: &str, uid: &str) -> anyhow::Result<NodeInfo> {
        let node = self.client.api::<Node>().get(&Key::new("", name)).await?;
        let node = node.filter(|node| node.uid() == uid).context("it has been deleted")?;
        ensure!(taints::mark(&node) == Mark::ToBeDeleted, "somebody has removed its taint");
        let options = ListOptions { fields: format!("spec.nodeName={name}"), ..ListOptions::default() };
        let mut node = NodeInfo::new(Arc::new(node));
        for pod in self.client.api::<Pod>().list("", &options).await? {
            node.add(Arc::new(PodInfo::new(Arc::new(pod))));
        }
        Ok(node)
    }

    async fn evict(&self, pod: &Pod) -> anyhow::Result<()> {
        let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        let grace = own.map(|own| own.min(self.args.max_graceful_termination_sec.into()));
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"namespace": pod.namespace(), "name": pod.name()},
            "deleteOptions": {"gracePeriodSeconds": grace, "preconditions": {"uid": pod.uid()}},
        });
        let target = Target::of::<Pod>().in_namespace(pod.namespace()).named(pod.name()).sub("eviction");
        let options = WriteOptions::default();
        let call = self.client.create(&target, eviction.to_string().into(), &options);
        match tokio::time::timeout(EVICTION_TIMEOUT, call).await.context("it was not granted in time")? {
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
            Ok(_) => self.recorder.event(
                reference(pod),
                EventType::Normal,
                "ScaleDown",
                "deleting pod for node scale down",
            ),
        }
        Ok(())
    }

    /// Brings the removals in line with the provider's word, and deletes the Nodes whose machines are gone.
    pub(super) async fn settle_removals(
        &mut self,
        nodes: &[Arc<NodeInfo>],
        groups: &[Observed],
        now: Instant,
    ) {
        for node in nodes.iter().filter(|node| taints::mark(&node.node) == Mark::ToBeDeleted) {
            // A deletion that an earlier process began, or whose response was lost.
            let id = provider_id(&node.node);
            let found =
                groups.iter().find(|group| group.member(id).is_some_and(|one| one.state == State::Deleting));
            if let Some(group) =
                found.filter(|_| self.removals.get(node.name()).is_none_or(|known| !known.is_deleted))
            {
                let deleted = Removal { is_deleted: true, ..removal(&node.node, &group.group.id, now) };
                self.removals.insert(node.name().to_owned(), deleted);
            }
        }
        for (name, removal) in std::mem::take(&mut self.removals) {
            let exists = nodes.iter().any(|node| node.node.uid() == removal.uid);
            let group = groups.iter().find(|group| group.group.id == removal.group);
            let is_listed = group.map(|group| group.member(&removal.provider_id).is_some());
            let limit = group.map_or(self.args.defaults(), |group| group.options).provision_time;
            let goes_on = match (removal.is_deleted, is_listed) {
                (false, _) => is_listed == Some(true),
                (true, Some(false)) if exists => {
                    if let Err(error) =
                        self.client.api::<Node>().delete(&Key::new("", &name), &removal.uid).await
                    {
                        warn!(node = name, %error, "cannot delete the Node of a removed machine");
                    }
                    true
                }
                (true, _) => now - removal.since < limit,
            };
            if exists && goes_on {
                self.removals.insert(name, removal);
            }
        }
    }
}

fn removal(node: &Node, group: &str, now: Instant) -> Removal {
    Removal {
        uid: node.uid().to_owned(),
        provider_id: provider_id(node).to_owned(),
        group: group.to_owned(),
        is_empty: true,
        is_deleted: false,
        since: now,
    }
}
