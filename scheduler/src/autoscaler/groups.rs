//! A node group's state within a scan and between scans, as cluster-autoscaler's `ClusterStateRegistry`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cloud::instances::provider_id;
use cloud::node_groups::{Group, Member, NodeGroups, Options, State};
use k8s_openapi::api::core::v1::ObjectReference;
use process::Backoff;

use super::args::AutoscalerArgs;
use super::taints::{self, TaintState};
use crate::cache::Volumes;
use crate::node::NodeInfo;

/// After so long without a failure, a group's back-off starts afresh.
const BACKOFF_RESET: Duration = Duration::from_secs(3 * 3600);

/// What the provider says of a group.
#[derive(Clone, Debug)]
pub(super) struct ProviderGroup {
    pub(super) group: Group,
    pub(super) options: Options,
    pub(super) target: usize,
    pub(super) members: Vec<Member>,
}

impl ProviderGroup {
    pub(super) async fn read(
        provider: &dyn NodeGroups,
        group: Group,
        defaults: Options,
    ) -> cloud::Result<Self> {
        Ok(Self {
            options: provider.options(&group.id, defaults).await?,
            target: provider.target_size(&group.id).await?,
            members: provider.members(&group.id).await?,
            group,
        })
    }

    pub(super) fn member(&self, provider_id: &str) -> Option<&Member> {
        self.members.iter().find(|member| !provider_id.is_empty() && member.provider_id == provider_id)
    }
}

/// A group's machines by how far they have come.
#[derive(Clone, Debug, Default)]
pub(super) struct Readiness {
    /// Nodes that have finished starting, whether or not they are still ready.
    pub(super) nodes: Vec<Arc<NodeInfo>>,
    /// Names of the nodes that are registered and still starting.
    pub(super) starting: Vec<String>,
    /// How many nodes are coming up, including the starting ones.
    pub(super) upcoming: usize,
    /// Machines without a Node whose creation failed or is overdue, each with the reason.
    pub(super) lost: Vec<(String, String)>,
    /// How much of the target size has been without a machine for too long.
    pub(super) unfulfilled: usize,
    /// Whether a node has just used up its time without becoming ready.
    pub(super) has_timed_out: bool,
}

/// What is remembered of a group.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    /// For each machine, since when it is starting; `None` once it has started.
    machines: BTreeMap<String, Option<Instant>>,
    /// Since when the target size exceeds the machines.
    short_since: Option<Instant>,
    /// The time of the last failure, and the back-off that followed.
    backoff: Option<(Instant, Duration)>,
    /// The lost machines that have been reported.
    lost: BTreeSet<String>,
    /// Whether the unfulfilled part of the target size has been reported.
    is_unfulfilled: bool,
    /// The pods for which the group was last scaled up.
    pub(super) waiting: Vec<ObjectReference>,
    /// The last ready node, which is the template while the group is empty and its provider has none.
    pub(super) model: Option<Arc<NodeInfo>>,
    /// The provider's template, which says what the group's first node is to offer.
    pub(super) template: Option<Arc<NodeInfo>>,
}

impl GroupHistory {
    /// Classifies the group's machines. `is_deleted` says of a provider ID whether we have asked for the machine's
    /// deletion.
    pub(super) fn readiness(
        &mut self,
        observed: &ProviderGroup,
        nodes: &BTreeMap<&str, &Arc<NodeInfo>>,
        volumes: &Volumes,
        is_deleted: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Readiness {
        let (mut readiness, limit) = (Readiness::default(), observed.options.provision_time);
        let mut machines = BTreeMap::new();
        for Member { provider_id, state } in &observed.members {
            if *state == State::Deleting || is_deleted(provider_id) {
                continue;
            }
            let node = nodes.get(provider_id.as_str());
            let known = self.machines.get(provider_id).copied();
            let mut since =
                known.unwrap_or_else(|| (!node.is_some_and(|node| is_old(node, limit))).then_some(now));
            let is_overdue = since.is_some_and(|since| now - since > limit);
            match (node, state) {
                (Some(node), _) if since.is_none() || is_overdue || self.has_started(node, volumes) => {
                    readiness.has_timed_out |= is_overdue && !self.has_started(node, volumes);
                    readiness.nodes.push(Arc::clone(node));
                    since = None;
                }
                (None, State::Failed(why)) => readiness.lost.push((provider_id.clone(), why.clone())),
                (Some(node), _) => readiness.starting.push(node.name().to_owned()),
                (None, _) if is_overdue => {
                    readiness
                        .lost
                        .push((provider_id.clone(), format!("it did not register within {limit:?}")));
                }
                // Somebody may have deleted its Node; it gets the same time to register again.
                (None, _) => since = since.or(Some(now)),
            }
            machines.insert(provider_id.clone(), since);
        }
        let missing = observed.target.saturating_sub(machines.len());
        self.machines = machines;
        self.short_since = self.short_since.or(Some(now)).filter(|_| missing > 0);
        if self.short_since.is_some_and(|since| now - since > limit) {
            readiness.unfulfilled = missing;
        }
        readiness.upcoming = observed
            .target
            .saturating_sub(readiness.nodes.len() + readiness.lost.len() + readiness.unfulfilled);
        let is_typical = |node: &&Arc<NodeInfo>| {
            let is_cordoned =
                node.object().spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
            taints::is_usable(node.object())
                && !is_cordoned
                && taints::mark(node.object()) != TaintState::ToBeDeleted
        };
        if let Some(node) = readiness.nodes.iter().find(is_typical) {
            self.model = Some(node.clone());
        }
        readiness
    }

    /// Device plugins and CSI drivers register after a node is ready. Until they have, its pods would ask for another node.
    fn has_started(&self, node: &NodeInfo, volumes: &Volumes) -> bool {
        let model = self.model.as_ref().or(self.template.as_ref());
        let mut expected = model.into_iter().flat_map(|model| &model.allocatable().extended);
        let offers = |name: &str| node.allocatable().extended.get(name).is_some_and(|amount| *amount > 0);
        taints::is_usable(node.object())
            && expected.all(|(name, amount)| !name.contains('/') || *amount == 0 || offers(name))
            && model.is_none_or(|model| volumes.has_drivers_of(node.name(), model.name()))
    }

    /// A lost machine that has not been reported, and whether a scale-up has timed out otherwise. Each counts once,
    /// or one that cannot be given up would keep the group in back-off forever.
    pub(super) fn new_failures<'a>(
        &mut self,
        readiness: &'a Readiness,
    ) -> (Option<&'a (String, String)>, bool) {
        let before =
            std::mem::replace(&mut self.lost, readiness.lost.iter().map(|(id, _)| id.clone()).collect());
        let was_unfulfilled = std::mem::replace(&mut self.is_unfulfilled, readiness.unfulfilled > 0);
        let lost = readiness.lost.iter().find(|(id, _)| !before.contains(id));
        (lost, readiness.has_timed_out || self.is_unfulfilled && !was_unfulfilled)
    }

    /// Records a request for more machines, which get their full time.
    pub(super) fn record_scale_up(&mut self, waiting: Vec<ObjectReference>) {
        (self.waiting, self.short_since) = (waiting, None);
    }

    /// Begins a back-off, unless one is in force.
    pub(super) fn start_backoff(&mut self, args: &AutoscalerArgs, now: Instant) {
        if !self.is_backing_off(now) {
            let recent = self.backoff.filter(|(since, _)| now - *since < BACKOFF_RESET);
            let backoff =
                Backoff::new(args.initial_node_group_backoff_duration, args.max_node_group_backoff_duration);
            self.backoff =
                Some((now, backoff.next_or_initial(recent.map(|(_, time)| time)).min(backoff.max)));
        }
    }

    pub(super) fn is_backing_off(&self, now: Instant) -> bool {
        self.backoff.is_some_and(|(since, time)| now - since < time)
    }
}

/// The nodes by their provider IDs.
pub(super) fn by_provider_id(nodes: &[Arc<NodeInfo>]) -> BTreeMap<&str, &Arc<NodeInfo>> {
    nodes.iter().map(|node| (provider_id(node.object()), node)).filter(|(id, _)| !id.is_empty()).collect()
}

/// Whether a node that we see for the first time, as after a restart, had used up its time to start by the last
/// change of its conditions.
fn is_old(node: &NodeInfo, limit: Duration) -> bool {
    let conditions =
        node.object().status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let changed = conditions.iter().filter_map(|one| one.last_transition_time.as_ref()).max();
    let age = changed.zip(node.object().metadata.creation_timestamp.as_ref());
    age.is_some_and(|(changed, created)| changed.0.duration_since(created.0).unsigned_abs() > limit)
}
