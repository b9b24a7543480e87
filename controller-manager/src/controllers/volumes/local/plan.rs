//! The next step for one local volume on one node.

use std::sync::Arc;
use std::time::Duration;

use api::local_volume::Hold;
use api::volume::selected_node;
use client::{EventType, Object, reference};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::command::Command;
use super::volume::{self, FINALIZER};
use crate::context::EVENT_REFRESH_PERIOD;
use crate::controllers::volumes::{self, expand};
use crate::{nodes, pods};

/// How long a released volume waits for its Node to be registered again.
const NODE_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// How long a Ready node may leave `delete-if-empty` without a response.
const RESPONSE_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

/// The state that decides what happens to the directory `name` on the node `node_name`.
pub(super) struct Observed {
    pub(super) name: String,
    /// Empty for a claim without a selected node.
    pub(super) node_name: String,
    pub(super) node: Option<Arc<Node>>,
    pub(super) volume: Option<Arc<PersistentVolume>>,
    /// The claim that the volume is bound to or, without a volume, the one that it would be named after.
    pub(super) claim: Option<Arc<PersistentVolumeClaim>>,
    pub(super) class: Option<Arc<StorageClass>>,
    /// For a shared volume, the Ready node that deletes it if this one cannot.
    pub(super) next_node: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Sends the kubelet a command.
    Command(&'static str),
    /// Sends the kubelet a command with a size in bytes.
    SizedCommand(&'static str, i64),
    /// Sends the kubelet `create-shared` with this mount point.
    CreateShared(String),
    /// Leaves the deletion of a shared volume to this node.
    Reassign(String),
    /// Sends the kubelet `delete-if-empty` with the current time.
    DeleteIfEmpty,
    /// Removes the command's annotation from the Node.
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

    fn normal_event<K: Object>(self, about: &K, reason: &'static str, message: String) -> Self {
        Self { event: Some((reference(about), EventType::Normal, reason, message)), ..self }
    }

    fn warn<K: Object>(self, about: &K, reason: &'static str, message: String) -> Self {
        Self { event: Some((reference(about), EventType::Warning, reason, message)), ..self }
    }

    /// Whether a lasting failure would repeat the plan, so that it is subject to back-off.
    pub(super) fn is_attempt(&self) -> bool {
        self.steps.iter().any(|step| {
            matches!(
                step,
                Step::Command(_)
                    | Step::SizedCommand(..)
                    | Step::CreateShared(_)
                    | Step::DeleteIfEmpty
                    | Step::Reschedule
            )
        })
    }
}

pub(super) fn plan(observed: &Observed, now: Timestamp) -> Plan {
    let command = observed.node.as_ref().and_then(|node| Command::read(node, &observed.name));
    if let Some(volume) = &observed.volume {
        return match volume::node(volume) {
            Some(node) if node == observed.node_name => existing(observed, volume, command, now),
            Some(_) => abandon(observed, command, now),
            // An administrator's volume may point to this directory.
            None => Plan::of(command.map(|_| Step::Withdraw)),
        };
    }
    let Some(claim) = observed.claim.as_deref().filter(|claim| !claim.is_terminating()) else {
        return discard(observed, command, now);
    };
    if !volume::is_requested(claim) || selected_node(claim).unwrap_or_default() != observed.node_name {
        return abandon(observed, command, now);
    }
    match volume::check(claim, observed.class.as_deref()) {
        // The scheduler has yet to choose again.
        Ok(_) if observed.node_name.is_empty() => Plan::default(),
        Ok(class) => provision(observed, claim, class, command),
        Err(why) => {
            let cleanup = abandon(observed, command, now);
            if !cleanup.steps.is_empty() {
                return cleanup;
            }
            Plan { recheck: Some(EVENT_REFRESH_PERIOD), ..Plan::default() }.warn(
                claim,
                "ProvisioningFailed",
                why,
            )
        }
    }
}

fn provision(
    observed: &Observed,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    command: Option<Command<'_>>,
) -> Plan {
    let Observed { name, node_name, .. } = observed;
    let failed = |plan: Plan, why: &str| {
        let message = format!("failed to provision volume on node {node_name:?}: {why}");
        plan.warn(claim, "ProvisioningFailed", message)
    };
    let Some(node) = &observed.node else {
        return failed(Plan::of([Step::Reschedule]), "the node does not exist");
    };
    match command {
        Some(Command::Created(path)) => {
            let volume = Box::new(volume::new(claim, class, node, path));
            let mut message = format!("Successfully provisioned volume {name}");
            let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
            if let Some(mode) = modes.find(|mode| mode.ends_with("Many") && !volume::is_shared(&volume)) {
                message += &format!(
                    ". All pods of this {mode} claim run on node {node_name:?}, which has its data. The class \
                     windlass-shared serves pods on any node"
                );
            }
            Plan::of([Step::CreateVolume(volume)]).normal_event(claim, "ProvisioningSucceeded", message)
        }
        Some(Command::Failed(why)) => failed(Plan::of([Step::Reschedule, Step::Withdraw]), why),
        _ if nodes::readiness(node) == Some(false) => {
            failed(Plan::of([Step::Reschedule]), "the node is not ready")
        }
        Some(Command::Create | Command::Delete) => Plan::default(),
        None | Some(Command::DeleteIfEmpty { .. } | Command::Deleted | Command::Grow | Command::Grown(_)) => {
            let message = format!("Waiting for the kubelet of node {node_name:?} to create volume {name}");
            let sized = volume::enforces_size(class)
                .then(|| Step::SizedCommand("create", volume::size(claim).value()));
            let shared = volume::shared_path(class).map(|path| Step::CreateShared(path.to_owned()));
            Plan::of([sized.or(shared).unwrap_or(Step::Command("create"))]).normal_event(
                claim,
                "Provisioning",
                message,
            )
        }
    }
}

/// Removes a directory that its claim no longer needs, if it is empty. After a restore from before its volume was
/// created, it may hold the claim's data.
fn abandon(observed: &Observed, command: Option<Command<'_>>, now: Timestamp) -> Plan {
    let (Some(node), Some(command)) = (observed.node.as_deref(), command) else { return Plan::default() };
    let give_up = |why: &str| {
        let message = format!("the unused directory {} may remain on the node: {why}", observed.name);
        Plan::of([Step::Withdraw]).warn(node, "VolumeFailedDelete", message)
    };
    match command {
        // The response to `create` may have been lost.
        Command::Create | Command::Created(_) => Plan::of([Step::DeleteIfEmpty]),
        Command::DeleteIfEmpty { sent } => {
            let Some(ready) = nodes::ready_since(node) else { return Plan::default() };
            let remaining = RESPONSE_TIMEOUT - now.duration_since(sent.max(ready));
            if remaining.is_positive() {
                return Plan {
                    recheck: Some(remaining.min(RESPONSE_TIMEOUT).unsigned_abs()),
                    ..Plan::default()
                };
            }
            give_up("no response to delete-if-empty")
        }
        Command::Failed(why) => give_up(why),
        Command::Delete | Command::Deleted | Command::Grow | Command::Grown(_) => Plan::of([Step::Withdraw]),
    }
}

/// Removes the directory of a claim that was deleted before it had a volume.
fn discard(observed: &Observed, command: Option<Command<'_>>, now: Timestamp) -> Plan {
    let (Some(node), Some(command)) = (&observed.node, command) else { return Plan::default() };
    match command {
        Command::Create | Command::Created(_) => Plan::of([Step::Command("delete")]),
        Command::Delete => Plan::default(),
        Command::DeleteIfEmpty { .. } => abandon(observed, Some(command), now),
        Command::Deleted | Command::Grow | Command::Grown(_) => Plan::of([Step::Withdraw]),
        Command::Failed(why) => {
            let message = format!("failed to remove the unused directory {}: {why}", observed.name);
            Plan::of([Step::Command("delete")]).warn(&**node, "VolumeFailedDelete", message)
        }
    }
}

fn existing(
    observed: &Observed,
    volume: &PersistentVolume,
    command: Option<Command<'_>>,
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
        // The data may be away from its path, where a deletion would miss it, and a response proves nothing.
        if Hold::of(volume).is_some() {
            return Plan::of(command.map(|_| Step::Withdraw));
        }
        return reclaim(observed, volume, command, now);
    }
    if let Some(plan) = claim.and_then(|claim| grow_on_node(observed, volume, claim, command)) {
        return plan;
    }
    match command {
        Some(Command::Deleted) if !is_done => {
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

fn reclaim(
    observed: &Observed,
    volume: &PersistentVolume,
    command: Option<Command<'_>>,
    now: Timestamp,
) -> Plan {
    let node = &observed.node_name;
    let forget =
        || Plan::of([if volume.is_terminating() { Step::RemoveFinalizer } else { Step::DeleteVolume }]);
    if let Some(reassign) = observed.next_node.clone().map(Step::Reassign) {
        if let Some(Command::Failed(why)) = command {
            let message = format!("failed to delete volume on node {node:?}: {why}");
            return Plan::of([Step::Withdraw, reassign]).warn(volume, "VolumeFailedDelete", message);
        }
        if observed.node.as_deref().is_none_or(|node| nodes::readiness(node) == Some(false)) {
            return Plan::of([reassign]);
        }
    }
    if observed.node.is_none() {
        let released = volume.status.as_ref().and_then(|status| status.last_phase_transition_time.as_ref());
        let waited = now.duration_since(released.map_or(pods::created(volume), |time| time.0));
        if !volume.is_terminating() && waited < NODE_TIMEOUT {
            return Plan { recheck: Some((NODE_TIMEOUT - waited).unsigned_abs()), ..Plan::default() };
        }
        let message = format!("node {node:?} does not exist: the volume's directory stays on its disk");
        return forget().warn(volume, "VolumeFailedDelete", message);
    }
    // `delete` succeeds on a node that has no local directory of that name.
    let delete = Step::Command(if volume::is_shared(volume) { "delete-shared" } else { "delete" });
    match command {
        None
        | Some(
            Command::Create
            | Command::Created(_)
            | Command::DeleteIfEmpty { .. }
            | Command::Grow
            | Command::Grown(_),
        ) => Plan::of([delete]),
        Some(Command::Delete) => Plan::default(),
        Some(Command::Deleted) => forget(),
        Some(Command::Failed(why)) => {
            let message = format!("failed to delete volume on node {node:?}: {why}");
            Plan::of([delete]).warn(volume, "VolumeFailedDelete", message)
        }
    }
}

/// Has the kubelet expand a sized volume before its capacity is recorded. `None` if there is no such expansion.
fn grow_on_node(
    observed: &Observed,
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    command: Option<Command<'_>>,
) -> Option<Plan> {
    let is_too_small =
        expand::is_pending(claim, volume) && expand::capacity(volume) < expand::requested(claim);
    if !volume::is_sized(volume) || !is_too_small {
        return None;
    }
    let (node, bytes) = (&observed.node_name, volume::size(claim).value());
    let failed = |plan: Plan, why: &str| {
        plan.warn(claim, "VolumeResizeFailed", format!("failed to expand volume on node {node:?}: {why}"))
    };
    if observed.node.is_none() {
        return Some(failed(
            Plan { recheck: Some(EVENT_REFRESH_PERIOD), ..Plan::default() },
            "the node does not exist",
        ));
    }
    match command {
        None => {
            let message =
                format!("Waiting for the kubelet of node {node:?} to expand volume {}", observed.name);
            Some(Plan::of([Step::SizedCommand("grow", bytes)]).normal_event(claim, "Resizing", message))
        }
        Some(Command::Grow) => Some(Plan::default()),
        Some(Command::Grown(grown)) if grown >= bytes => Some(Plan::of([Step::GrowVolume])),
        Some(Command::Failed(why)) => Some(failed(Plan::of([Step::Withdraw]), why)),
        Some(_) => None,
    }
}

fn grow(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    if !expand::is_pending(claim, volume) {
        return Plan::default();
    }
    if expand::capacity(volume) < expand::requested(claim) {
        return Plan::of([Step::GrowVolume]);
    }
    Plan::of([Step::GrowClaim]).normal_event(
        claim,
        "VolumeResizeSuccessful",
        "Resize volume succeeded".to_owned(),
    )
}
