//! The next step for one local volume on one node.

use std::sync::Arc;
use std::time::Duration;

use api::volume::selected_node;
use client::{EventType, Object, reference};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::order::Order;
use super::volume::{self, FINALIZER};
use crate::controllers::volumes::{self, RESYNC, expand};
use crate::{nodes, pods};

/// How long a released volume waits for its Node to be registered again.
const NODE_PATIENCE: SignedDuration = SignedDuration::from_secs(60);

/// Everything that decides about the directory `name` on the node `node_name`.
pub(super) struct Observed {
    pub(super) name: String,
    /// Empty for a claim without a selected node.
    pub(super) node_name: String,
    pub(super) node: Option<Arc<Node>>,
    pub(super) volume: Option<Arc<PersistentVolume>>,
    /// The claim that the volume is bound to or, without a volume, the one that it would be named after.
    pub(super) claim: Option<Arc<PersistentVolumeClaim>>,
    pub(super) class: Option<Arc<StorageClass>>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Gives the kubelet an order.
    Order(&'static str),
    /// Removes the order from the Node.
    Withdraw,
    /// Removes the claim's selected node, so that the scheduler chooses again.
    Reschedule,
    CreateVolume(Box<PersistentVolume>),
    DeleteVolume,
    RemoveFinalizer,
    /// Records the claim's request as the volume's capacity.
    GrowVolume,
    /// Records the volume's capacity in the claim's status.
    GrowClaim,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// Recorded once the first step has succeeded: from then on, a new plan would not know the cause.
    pub(super) event: Option<(ObjectReference, EventType, &'static str, String)>,
    pub(super) recheck: Option<Duration>,
}

impl Plan {
    fn of(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { steps: steps.into_iter().collect(), ..Self::default() }
    }

    fn note<K: Object>(self, about: &K, reason: &'static str, message: String) -> Self {
        Self { event: Some((reference(about), EventType::Normal, reason, message)), ..self }
    }

    fn warn<K: Object>(self, about: &K, reason: &'static str, message: String) -> Self {
        Self { event: Some((reference(about), EventType::Warning, reason, message)), ..self }
    }

    /// Whether a lasting failure would repeat the plan, so that it is subject to back-off.
    pub(super) fn is_attempt(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Order(_) | Step::Reschedule))
    }
}

pub(super) fn plan(observed: &Observed, now: Timestamp) -> Plan {
    let order = observed.node.as_ref().and_then(|node| Order::read(node, &observed.name));
    if let Some(volume) = &observed.volume {
        let is_here = volume::node(volume) == Some(&*observed.node_name);
        return if is_here { existing(observed, volume, order, now) } else { leave(order) };
    }
    let Some(claim) = observed.claim.as_deref().filter(|claim| !claim.is_terminating()) else {
        return discard(observed, order);
    };
    if !volume::is_requested(claim) || selected_node(claim).unwrap_or_default() != observed.node_name {
        return leave(order);
    }
    match volume::check(claim, observed.class.as_deref()) {
        // The scheduler has yet to choose again.
        Ok(_) if observed.node_name.is_empty() => Plan::default(),
        Ok(class) => provision(observed, claim, class, order),
        Err(_) if order.is_some() => leave(order),
        Err(why) => Plan { recheck: Some(RESYNC), ..Plan::default() }.warn(claim, "ProvisioningFailed", why),
    }
}

fn provision(
    observed: &Observed,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    order: Option<Order<'_>>,
) -> Plan {
    let Observed { name, node_name, .. } = observed;
    let failed = |plan: Plan, why: &str| {
        let message = format!("failed to provision volume on node {node_name:?}: {why}");
        plan.warn(claim, "ProvisioningFailed", message)
    };
    let Some(node) = &observed.node else {
        return failed(Plan::of([Step::Reschedule]), "the node does not exist");
    };
    match order {
        Some(Order::Created(path)) => {
            let volume = Box::new(volume::new(claim, class, node, path));
            let message = format!("Successfully provisioned volume {name}");
            Plan::of([Step::CreateVolume(volume)]).note(claim, "ProvisioningSucceeded", message)
        }
        Some(Order::Failed(why)) => failed(Plan::of([Step::Reschedule, Step::Withdraw]), why),
        _ if nodes::readiness(node) == Some(false) => {
            failed(Plan::of([Step::Reschedule]), "the node is not ready")
        }
        Some(Order::Create | Order::Delete) => Plan::default(),
        None | Some(Order::Deleted) => {
            let message = format!("Waiting for the kubelet of node {node_name:?} to create volume {name}");
            Plan::of([Step::Order("create")]).note(claim, "Provisioning", message)
        }
    }
}

/// Gives up a directory without removing it. It is usually empty, but a restore from before its volume was
/// created makes one with the claim's data look the same.
fn leave(order: Option<Order<'_>>) -> Plan {
    Plan::of(order.map(|_| Step::Withdraw))
}

/// Removes the directory of a claim that was deleted before it had a volume.
fn discard(observed: &Observed, order: Option<Order<'_>>) -> Plan {
    let (Some(node), Some(order)) = (&observed.node, order) else { return Plan::default() };
    match order {
        Order::Create | Order::Created(_) => Plan::of([Step::Order("delete")]),
        Order::Delete => Plan::default(),
        Order::Deleted => Plan::of([Step::Withdraw]),
        Order::Failed(why) => {
            let message = format!("failed to remove the unused directory {}: {why}", observed.name);
            Plan::of([Step::Order("delete")]).warn(&**node, "VolumeFailedDelete", message)
        }
    }
}

fn existing(
    observed: &Observed,
    volume: &PersistentVolume,
    order: Option<Order<'_>>,
    now: Timestamp,
) -> Plan {
    let claim = observed.claim.as_deref();
    let is_held = volume.metadata.finalizers.iter().flatten().any(|one| one == FINALIZER);
    let is_done = volume.is_terminating() && !is_held;
    let deletes = volumes::plan::reclaim_policy(volume) == "Delete";
    // The phase alone may be older than a new binding.
    let phase = volumes::plan::phase(volume, claim);
    let recorded = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    if deletes && !is_done && phase == "Released" && recorded == Some(phase) {
        return reclaim(observed, volume, order, now);
    }
    match order {
        Some(Order::Deleted) if !is_done => {
            let message = "the directory was deleted before the volume's policy or claim changed".to_owned();
            Plan::of([Step::Withdraw]).warn(volume, "VolumeDelete", message)
        }
        Some(_) => Plan::of([Step::Withdraw]),
        None if volume.is_terminating() && is_held && (!deletes || phase == "Available") => {
            Plan::of([Step::RemoveFinalizer])
        }
        None => claim.map(|claim| grow(volume, claim)).unwrap_or_default(),
    }
}

fn reclaim(observed: &Observed, volume: &PersistentVolume, order: Option<Order<'_>>, now: Timestamp) -> Plan {
    let node = &observed.node_name;
    let forget =
        || Plan::of([if volume.is_terminating() { Step::RemoveFinalizer } else { Step::DeleteVolume }]);
    if observed.node.is_none() {
        let released = volume.status.as_ref().and_then(|status| status.last_phase_transition_time.as_ref());
        let waited = now.duration_since(released.map_or(pods::created(volume), |time| time.0));
        if !volume.is_terminating() && waited < NODE_PATIENCE {
            return Plan { recheck: Some((NODE_PATIENCE - waited).unsigned_abs()), ..Plan::default() };
        }
        let message = format!("node {node:?} does not exist: the volume's directory stays on its disk");
        return forget().warn(volume, "VolumeFailedDelete", message);
    }
    match order {
        None | Some(Order::Create | Order::Created(_)) => Plan::of([Step::Order("delete")]),
        Some(Order::Delete) => Plan::default(),
        Some(Order::Deleted) => forget(),
        Some(Order::Failed(why)) => {
            let message = format!("failed to delete volume on node {node:?}: {why}");
            Plan::of([Step::Order("delete")]).warn(volume, "VolumeFailedDelete", message)
        }
    }
}

fn grow(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    if !expand::is_pending(claim, volume) {
        return Plan::default();
    }
    if expand::capacity(volume) < expand::requested(claim) {
        return Plan::of([Step::GrowVolume]);
    }
    Plan::of([Step::GrowClaim]).note(claim, "VolumeResizeSuccessful", "Resize volume succeeded".to_owned())
}
