//! Finds a node for workloads before any of their pods stops: the cluster's scheduler places a stand-in pod for each,
//! and that node's kubelet pulls its images.

mod own_objects;
mod peers;
mod placeholders;
mod rehearsal;
mod stand_in;
#[cfg(test)]
mod tests;
mod trials;

use anyhow::{Result, anyhow, ensure};
use client::{Client, Object};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use wladm_host::cluster;
use wladm_host::cluster::eviction::labels;
use wladm_host::terminal::excerpt;

use self::peers::{Avoided, Peers, Strength};
pub(crate) use self::placeholders::{Placeholders, obstacle};
pub(crate) use self::rehearsal::Rehearsal;
use self::stand_in::{StandIn, Verdict};
pub(crate) use self::trials::Trials;
use super::inventory::{Inventory, is_accessible, uses};
use super::model::Volume;
use super::workload::{Activity, Admission, Workload};

const MAX_REASONS: usize = 10;

/// Workloads that need one node together.
pub(super) struct Group<'a> {
    pub source: &'a str,
    pub workloads: Vec<Workload>,
    /// The volumes that go with them.
    pub volumes: &'a [Volume],
    /// The pods that will be gone from the source.
    pub leaving: &'a [Pod],
}

/// What a search looks for.
#[derive(Clone, Copy)]
enum Goal<'a> {
    Node(&'a str),
    /// Up to this many nodes, in the scheduler's order.
    Best(usize),
}

/// The result of a search.
#[derive(Default)]
pub(super) struct Choice {
    /// The nodes that fit, the best first.
    pub nodes: Vec<String>,
    /// Why nodes that the scheduler chose cannot get an image.
    pub missing_images: Vec<String>,
    other_reasons: Vec<String>,
}

/// The cluster's scheduler and kubelets.
trait Scheduler {
    async fn place(&self, stand_in: &StandIn<'_>, excluded: &[&str]) -> Result<(Pod, Verdict)>;
    /// Returns once the pods' capacity is free.
    async fn remove(&self, pods: &[Pod]) -> Result<()>;
}

/// Finds a node for volumes and all workloads that name them, or checks the node `to`. `accept` has the last word.
pub(crate) async fn target(
    client: &Client,
    trials: &Trials<'_>,
    inventory: &Inventory,
    volumes: &[Volume],
    to: Option<&str>,
    accept: impl AsyncFn(&str) -> Result<()>,
) -> Result<String> {
    let mut workloads = Vec::new();
    for mut workload in inventory.workloads(volumes) {
        // A stand-in runs in kube-system, and must have nothing that the workload's own namespace forbids.
        if let Admission::Rejected(why) = workload.admit(client).await? {
            eprintln!(
                "Warning: {} can have no pods, so it does not choose the node: {}",
                workload.name,
                excerpt(&why)
            );
            continue;
        }
        ensure!(
            to.is_some() || workload.spec().resource_claims.as_ref().is_none_or(Vec::is_empty),
            "{} has resource claims: choose a node with `{move_volume}`",
            workload.name,
            move_volume = command!("wladm volume move {} --to NODE", volumes[0].label())
        );
        workloads.push(workload);
    }
    if workloads.is_empty() && to.is_none() {
        let pod = Pod { spec: Some(PodSpec::default()), ..Pod::default() };
        workloads.push(Workload {
            name: "a pod without tolerations".to_owned(),
            pod,
            activity: Activity::Idle,
        });
    }

    let leaving = inventory.running(volumes);
    let group =
        Group { source: volumes[0].node().unwrap_or_default(), workloads, volumes, leaving: &leaving };
    let choice = group.search(trials, inventory, to.map_or(Goal::Best(1), Goal::Node), accept).await?;
    let summary = to.map_or_else(|| "no other node fits".to_owned(), |node| format!("{node} does not fit"));
    choice.nodes.first().cloned().ok_or_else(|| anyhow!("{summary}{}", choice.reasons()))
}

impl Choice {
    /// Each reason is on a line of its own.
    pub(super) fn reasons(&self) -> String {
        let all = self.missing_images.iter().chain(self.other_reasons.iter().rev());
        let mut text = String::from_iter(all.take(MAX_REASONS).map(|reason| format!("\n  {reason}")));
        if !self.missing_images.is_empty() {
            text += "\nFor an image that is in no registry, run `wladm image load FILE` on the node that lacks it.";
        }
        text
    }
}

impl Group<'_> {
    async fn search(
        &self,
        scheduler: &impl Scheduler,
        inventory: &Inventory,
        goal: Goal<'_>,
        accept: impl AsyncFn(&str) -> Result<()>,
    ) -> Result<Choice> {
        let (to, count) = match goal {
            Goal::Node(name) => (Some(name), 1),
            Goal::Best(count) => (None, count),
        };
        let peers = Peers::new(inventory, self);
        let stand_ins = StandIn::all(&self.workloads, &peers);
        let avoided = Vec::from_iter(self.workloads.iter().map(|workload| peers.avoided(workload)));

        let mut choice = Choice::default();
        let mut candidates = Vec::new();
        for node in inventory
            .nodes
            .iter()
            .filter(|node| node.name() != self.source && to.is_none_or(|to| to == node.name()))
        {
            match self.ensure_candidate(inventory, node, &avoided) {
                Ok(()) => candidates.push(node.name()),
                Err(error) => choice.other_reasons.push(format!("{}: {error}", node.name())),
            }
        }

        // Volumes that no known workload names go by the nodes' names, so that those of an idle operator stay together.
        let is_unused = self.workloads.iter().all(|workload| workload.spec().containers.is_empty());
        while choice.nodes.len() < count && !candidates.is_empty() {
            let offered = if is_unused { &candidates[..1] } else { &candidates[..] };
            let tried = try_nodes(scheduler, inventory, &stand_ins, offered.to_vec(), &mut choice).await?;
            candidates.retain(|node| !tried.contains(node));

            if let Some(node) = choice.nodes.last().filter(|node| tried.contains(&node.as_str()))
                && let Err(error) = accept(node).await
            {
                choice.other_reasons.push(format!("{error:#}"));
                choice.nodes.pop();
            }
        }
        Ok(choice)
    }

    fn moves(&self, volume: &Volume) -> bool {
        self.volumes.iter().any(|member| member.name() == volume.name())
    }

    /// Checks what a stand-in cannot carry. `avoided` has an entry for each workload.
    fn ensure_candidate(&self, inventory: &Inventory, node: &Node, avoided: &[Vec<Avoided>]) -> Result<()> {
        ensure!(cluster::is_ready(node), "it is not Ready");
        ensure!(node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true)), "it is cordoned");

        for class in &inventory.classes {
            let terms = class.allowed_topologies.as_deref().unwrap_or_default();
            let is_used = self
                .volumes
                .iter()
                .any(|volume| volume.spec.storage_class_name.as_deref() == Some(class.name()));
            let is_allowed = terms.iter().any(|term| {
                let mut required = term.match_label_expressions.iter().flatten();
                required.all(|label| {
                    labels(node).get(&label.key).is_some_and(|value| label.values.contains(value))
                })
            });
            ensure!(
                !is_used || terms.is_empty() || is_allowed,
                "it is outside the allowedTopologies of {}",
                class.name()
            );
        }

        for (workload @ Workload { name, pod, .. }, domains) in self.workloads.iter().zip(avoided) {
            let pinned = workload.spec().node_name.as_deref().unwrap_or_default();
            ensure!(pinned.is_empty() || pinned == node.name(), "{name} sets nodeName to {pinned}");
            for volume in inventory.volumes.iter().filter(|volume| uses(pod, volume) && !self.moves(volume)) {
                ensure!(
                    is_accessible(volume, node),
                    "{name} needs the volume {}, which is elsewhere",
                    volume.label()
                );
            }
            for domain in domains.iter().filter(|domain| domain.strength == Strength::Required) {
                ensure!(labels(node).get(&domain.key) != domain.value.as_ref(), "{name} {}", domain.reason);
            }
        }
        Ok(())
    }
}

/// Offers `nodes` to the first stand-in, and its node to the others. Records the result in `choice`, and returns the
/// nodes that it holds for.
async fn try_nodes<'a>(
    scheduler: &impl Scheduler,
    inventory: &Inventory,
    stand_ins: &[StandIn<'_>],
    mut nodes: Vec<&'a str>,
    choice: &mut Choice,
) -> Result<Vec<&'a str>> {
    let mut held = Vec::new();
    let mut fitting = 0;
    for stand_in in stand_ins {
        let Workload { name, activity, .. } = stand_in.workload;
        let excluded =
            Vec::from_iter(inventory.nodes.iter().map(Object::name).filter(|node| !nodes.contains(node)));
        let (pod, verdict) = scheduler.place(stand_in, &excluded).await?;
        match activity {
            Activity::Running => held.push(pod),
            Activity::Idle | Activity::Periodic => scheduler.remove(&[pod]).await?,
        }

        if let Verdict::Fits { node } | Verdict::Rejected { node, .. } | Verdict::LacksImage { node, .. } =
            &verdict
        {
            nodes.retain(|offered| offered == node);
            ensure!(!nodes.is_empty(), "{node} has joined meanwhile: run the command again");
        }
        let place = if let [node] = nodes[..] { node } else { "the remaining nodes" };
        match verdict {
            Verdict::Fits { .. } => {
                fitting += 1;
                continue;
            }
            Verdict::LacksImage { why, .. } => {
                choice.missing_images.push(format!("{place}: cannot get an image of {name}: {why}"))
            }
            Verdict::Unschedulable { why } | Verdict::Rejected { why, .. } => {
                choice.other_reasons.push(format!("{place}: {name} cannot run there: {why}"));
            }
        }
        break;
    }

    scheduler.remove(&held).await?;
    choice.nodes.extend((fitting == stand_ins.len()).then(|| nodes[0].to_owned()));
    Ok(nodes)
}
