//! Attaches CSI volumes to the nodes whose pods need them, and detaches them once they are unmounted. Upstream:
//! `attachDetachController` and its `reconciler`.
//!
//! Reads a node, its pods, their claims, volumes and drivers. The VolumeAttachments are the only record of what is
//! attached, so a restart loses nothing but the time that a forced detach has waited.

mod desired;
mod plan;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Key, ListOptions, Next, Object, PatchKind, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;
use tracing::warn;

use self::desired::{Attachments, Storage, Volume};
use self::plan::{Observed, Plan, UNMOUNT_TIMEOUT};
use super::{claim_of, volume_of};
use crate::caches::{self, Caches};
use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, live, nodes, pods};

const NAME: &str = "persistentvolume-attach-detach-controller";
const WORKERS: usize = 4;
/// How often a node is requeued while an attach or a detach is pending.
const RECHECK_DELAY: Duration = Duration::from_secs(10);

pub(in crate::controllers) fn register(setup: &mut Setup) {
    let (queue, caches) = (WorkQueue::new(), setup.caches.clone());
    watch_nodes(setup, &queue);
    watch_volumes(setup, &queue);
    let controller = Controller {
        ctx: setup.context("attachdetach-controller"),
        storage: Storage {
            claims: caches.claims.clone(),
            volumes: caches.volumes.clone(),
            drivers: caches.csi_drivers.clone(),
        },
        forces_detach: !setup.flags.disable_force_detach_on_timeout,
        state: Mutex::default(),
        attaching: tokio::sync::Mutex::default(),
    };
    let subject = |caches: &_, name: &String| caches::subject::<Node>(caches, &Key::new("", name));
    setup.workers(NAME, WORKERS, &queue).sync_keys(subject, controller, Controller::sync);
}

fn watch_nodes(setup: &mut Setup, queue: &WorkQueue<String>) {
    setup.watch(queue, move |change: &Change<Pod>, queue, _| {
        let [old, new] = [&change.old, &change.new].map(|pod| {
            let pod = pod.as_deref().filter(|pod| !pod.volumes.is_empty() && !pods::is_terminated(pod));
            pod.map(pods::node_name).filter(|node| !node.is_empty())
        });
        if let Some(node) = new.or(old).filter(|_| old != new) {
            queue.add(node.to_owned());
        }
    });
    setup.watch(queue, move |change: &Change<Node>, queue, _| {
        let [old, new] = [&change.old, &change.new].map(|node| {
            let node = node.as_deref()?;
            let health = (nodes::is_ready(node), nodes::has_out_of_service_taint(node));
            Some((plan::is_managed_node(node), plan::in_use(node), plan::reported(node), health))
        });
        if old != new {
            queue.add(change.object().name().to_owned());
        }
    });
    setup.watch(queue, move |_: &Change<CSIDriver>, queue, caches| {
        caches.nodes.list().iter().for_each(|node| queue.add(node.name().to_owned()))
    });
}

fn watch_volumes(setup: &mut Setup, queue: &WorkQueue<String>) {
    setup.watch(queue, move |change: &Change<PersistentVolume>, queue, caches| {
        enqueue_users(caches, change.object(), queue)
    });
    setup.watch(queue, move |change: &Change<PersistentVolumeClaim>, queue, caches| {
        if let Some(volume) = volume_of(change.object()).and_then(|key| caches.volumes.get(&key)) {
            enqueue_users(caches, &volume, queue);
        }
    });
    setup.watch(queue, move |change: &Change<VolumeAttachment>, queue, caches| {
        stats::observe(change.old.as_deref(), change.new.as_deref());
        let spec = &change.object().spec;
        // A sync reads all of the node's volumes, and each of them causes events.
        batch::add(queue, spec.node_name.clone(), caches.attachments_by_node.count(&spec.node_name));
        let freed = spec.source.persistent_volume_name.as_deref().filter(|_| change.new.is_none());
        if let Some(volume) = freed.and_then(|name| caches.volumes.get(&Key::new("", name))) {
            enqueue_users(caches, &volume, queue);
        }
    });
}

/// Queues the nodes whose pods use a CSI volume.
fn enqueue_users(caches: &Caches, volume: &PersistentVolume, queue: &WorkQueue<String>) {
    let is_csi = volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    let Some(claim) = claim_of(volume).filter(|_| is_csi) else { return };
    for pod in caches.pods_by_volume_claim.get(&claim.to_string()) {
        let node = pods::node_name(&pod);
        if !node.is_empty() {
            queue.add(node.to_owned());
        }
    }
}

/// The in-memory state of a node with pending operations.
#[derive(Clone, Default)]
struct NodeState {
    /// Since when no pod has needed an attachment.
    unneeded: HashMap<String, Instant>,
    /// The warnings in force, by pod UID, so that each is recorded once.
    warnings: HashSet<(String, String)>,
}

type Warnings = Vec<(Arc<Pod>, String)>;

struct Controller {
    ctx: Context,
    storage: Storage,
    forces_detach: bool,
    state: Mutex<HashMap<String, NodeState>>,
    /// Held from the check that no node has a volume until its attachment exists.
    attaching: tokio::sync::Mutex<()>,
}

impl Controller {
    async fn sync(self: Arc<Self>, name: String) -> Result<Next, SyncError> {
        let name = name.as_str();
        let state = self.state.lock().get(name).cloned().unwrap_or_default();
        let overdue = state
            .unneeded
            .iter()
            .filter(|(_, since)| self.forces_detach && since.elapsed() >= UNMOUNT_TIMEOUT);
        let overdue: HashSet<_> = overdue.map(|(name, _)| name.clone()).collect();
        let attachments = self.ctx.caches.attachments_by_node.get(name);
        let key = Key::new("", name);
        let mut node = self.ctx.caches.nodes.get(&key);
        let mut desired = self.storage.desired(name, &self.ctx.caches.pods_by_node.get(name));
        let base = Observed {
            name,
            node: None,
            attachments: &attachments,
            overdue: &overdue,
            now: Timestamp::now(),
        };
        let proposed = plan::plan(&Observed { node: node.as_deref(), ..base }, &desired).detach.len();
        if proposed > 0 {
            let options = ListOptions { fields: format!("spec.nodeName={name}"), ..ListOptions::default() };
            desired = self.storage.desired(name, &live::list(&self.ctx.client, "", options, |_| true).await?);
            node = self.ctx.api::<Node>().get(&key).await?.map(Arc::new);
        }
        let plan = plan::plan(&Observed { node: node.as_deref(), ..base }, &desired);

        // The kubelet mounts only what is reported, so the report goes before the detach.
        let mut steps = Steps::default();
        if let Some(node) = &node {
            steps.record(self.report(node, &plan).await)?;
        }
        let detach = if steps.has_failed() { &[][..] } else { &plan.detach };
        for attachment in detach {
            if overdue.contains(attachment.name()) {
                warn!(
                    node = name,
                    attachment = attachment.name(),
                    "force-detaching a volume that the node did not unmount in time"
                );
            }
            if steps.record(self.ctx.delete(&**attachment).await)?.is_some()
                && let Some(reason) = plan.forced.get(attachment.name())
            {
                stats::FORCED_DETACHES.with_label_values(&[*reason]).inc();
            }
        }
        let mut warnings = Warnings::new();
        for (volume, failure) in &plan.pending {
            warnings.extend(failure.iter().flat_map(|message| to_pods(volume, message)));
        }
        let attached = self.attach(name, &plan.attach, &mut warnings).await;
        // A forced detach that was rejected stays overdue.
        let mut mounted = plan.mounted.clone();
        mounted.extend(plan.forced.keys().filter(|_| steps.has_failed()).cloned());
        self.save_state(name, &state, &mounted, warnings);
        steps.record(attached)?;

        let waits = !(plan.attach.is_empty() && plan.pending.is_empty() && plan.mounted.is_empty());
        // No event may follow a stale cache: a relist skips a pod that came and went.
        steps.finish_with(if waits || proposed > plan.detach.len() {
            Next::After(RECHECK_DELAY)
        } else {
            Next::Wait
        })
    }

    /// Fails with a conflict if the kubelet has reported since the node was read.
    async fn report(&self, node: &Node, plan: &Plan<'_>) -> Result<(), Error> {
        if plan::reported(node) == plan.reported {
            return Ok(());
        }
        let patch = json!({
            "metadata": live::precondition(node),
            "status": {"volumesAttached": (!plan.reported.is_empty()).then_some(&plan.reported)},
        });
        self.ctx.patch_status(node, PatchKind::Merge, &patch).await?;
        for volume in &plan.attached {
            for (pod, message) in
                to_pods(volume, &format!("AttachVolume.Attach succeeded for volume {:?} ", volume.name))
            {
                self.ctx.normal(&*pod, "SuccessfulAttachVolume", message);
            }
        }
        Ok(())
    }

    async fn attach(&self, node: &str, volumes: &[&Volume], warnings: &mut Warnings) -> Result<(), Error> {
        if volumes.is_empty() {
            return Ok(());
        }
        let _attaching = self.attaching.lock().await;
        // Other attachments need no digest.
        let drivers: HashSet<_> =
            volumes.iter().filter(|it| it.is_exclusive).map(|it| &it.identity.driver).collect();
        let mut attachments = Attachments::default();
        let cached = self.ctx.caches.attachments.list().into_iter();
        cached.filter(|one| drivers.contains(&one.spec.attacher)).for_each(|one| attachments.insert(one));
        // A create whose response was lost, or a former leader's, may not have reached the cache.
        if volumes
            .iter()
            .any(|volume| volume.is_exclusive && attachments.of(&volume.identity).next().is_none())
        {
            let is_relevant = |one: &VolumeAttachment| drivers.contains(&one.spec.attacher);
            let live = live::list(&self.ctx.client, "", ListOptions::default(), is_relevant).await?;
            live.into_iter().for_each(|one| attachments.insert(one));
        }
        let (mut result, mut desired_elsewhere) = (Ok(()), HashMap::new());
        for volume in volumes {
            let holder = || attachments.of(&volume.identity).find(|one| one.spec.node_name != node);
            if let Some(holder) = volume.is_exclusive.then(holder).flatten() {
                let other = &holder.spec.node_name;
                let there = desired_elsewhere
                    .entry(other)
                    .or_insert_with(|| self.storage.desired(other, &self.ctx.caches.pods_by_node.get(other)));
                let users = there.volumes.get(holder.name()).map_or(&[][..], |volume| &volume.pods);
                let mut messages = HashMap::new();
                for pod in &volume.pods {
                    let message = messages
                        .entry(pod.namespace())
                        .or_insert_with(|| plan::multi_attach_error(volume, pod, users));
                    warnings.push((pod.clone(), message.clone()));
                }
                continue;
            }
            match self.ctx.create(&volume.attachment(node)).await {
                Ok(_) => {}
                Err(error) if error.is_already_exists() => {}
                Err(error) => {
                    warnings.extend(to_pods(volume, &plan::attach_failed(volume, &error.to_string())));
                    result = Err(error);
                }
            }
        }
        result
    }

    /// Records the warnings that are new, and keeps what the next sync needs.
    fn save_state(&self, node: &str, before: &NodeState, mounted: &[String], warnings: Warnings) {
        let since = |name: &String| before.unneeded.get(name).copied().unwrap_or_else(Instant::now);
        let unneeded = mounted.iter().map(|name| (name.clone(), since(name))).collect();
        let mut state = NodeState { unneeded, warnings: HashSet::new() };
        for (pod, message) in warnings {
            let warning = (pod.uid().to_owned(), message.clone());
            if !before.warnings.contains(&warning) {
                self.ctx.warn(&*pod, "FailedAttachVolume", message);
            }
            state.warnings.insert(warning);
        }
        if state.unneeded.is_empty() && state.warnings.is_empty() {
            self.state.lock().remove(node);
        } else {
            self.state.lock().insert(node.to_owned(), state);
        }
    }
}

fn to_pods(volume: &Volume, message: &str) -> Warnings {
    volume.pods.iter().map(|pod| (pod.clone(), message.to_owned())).collect()
}
