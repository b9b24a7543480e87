//! The order of a plan's steps.

use wladm_host::cluster_file::{ClusterFile, HostSpec, State};

use super::step::Step;
use crate::model::observed::Observed;
use crate::model::{Change, first_run};

/// The variants are in the order in which they run. Within a phase, hosts keep the order of the file, and the steps of
/// one host stay together: it is reset right after its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    AbandonJoinedHosts,
    /// The founder goes last, since its marker lets a killed run resume.
    AbandonFounder,
    CreateCluster,
    /// Also completes an interrupted move of data, during which the host's services are stopped.
    StartServices(Tier),
    /// A dead store member blocks joins and upgrades.
    ForgetLostHosts(Tier),
    /// A store member that has half joined or half left blocks as much as a dead one.
    RemovePartialMembers,
    ResumeJoins(Tier),
    /// Completes a promotion, or brings back a member that a restore has dropped.
    ResumePromotions,
    /// Precedes the configuration, which may have fields of the new release.
    Upgrade(Tier),
    Configure,
    MoveData(Tier),
    ApplySettings(Tier),
    Promote,
    Join(Tier),
    Label,
    /// Hosts that must be reset to become a control plane or a witness. Each may replace one that leaves later.
    ReinstallAsMembers,
    MoveIngress,
    Demote,
    /// Follows all joins, so that the pods have their new hosts.
    RemoveWorkers,
    RemoveStoreMembers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    StoreMembers,
    Workers,
}

impl Phase {
    pub(super) fn of(step: &Step<'_>, file: &ClusterFile, observed: &Observed) -> Self {
        let host = step.host;
        let tier = if step.has_store { Tier::StoreMembers } else { Tier::Workers };
        let is_partial = is_half_changed(host, observed);
        let is_founder = first_run::founder(file, observed).is_some_and(|founder| founder.name == host.name);
        let is_moving_data = observed.member(&host.name).is_some_and(|member| member.is_changing_storage);
        let is_store_member = observed.has_store(&host.name);
        let gains_role = host.state == State::Present && (host.is_control_plane() || !is_store_member);

        match step.change {
            Change::StartOver if is_founder => Self::AbandonFounder,
            Change::StartOver => Self::AbandonJoinedHosts,
            Change::Init => Self::CreateCluster,
            Change::Start => Self::StartServices(tier),
            Change::Forget => Self::ForgetLostHosts(tier),
            Change::Resume => Self::ResumeJoins(tier),
            Change::Readmit => Self::Upgrade(Tier::Workers),
            Change::Upgrade => Self::Upgrade(tier),
            Change::Configure(_) => Self::Configure,
            Change::MoveData if is_moving_data => Self::StartServices(tier),
            Change::MoveData => Self::MoveData(tier),
            Change::Converge => Self::ApplySettings(tier),
            Change::Promote if is_partial => Self::ResumePromotions,
            Change::Promote => Self::Promote,
            Change::Join => Self::Join(tier),
            Change::Label => Self::Label,
            Change::MoveIngress => Self::MoveIngress,
            Change::Demote if is_partial => Self::RemovePartialMembers,
            Change::Demote => Self::Demote,
            Change::Remove | Change::Reset if is_partial && step.has_store => Self::RemovePartialMembers,
            Change::Remove | Change::Reset | Change::Rejoin if gains_role => Self::ReinstallAsMembers,
            Change::Remove | Change::Reset | Change::Rejoin if is_store_member => Self::RemoveStoreMembers,
            Change::Remove | Change::Reset | Change::Rejoin => Self::RemoveWorkers,
        }
    }
}

/// Whether a join or a change of role was interrupted, or the host is fenced. This is stored state: a probe can fail by
/// chance, and must not have a control plane removed before its replacement has joined.
pub(super) fn is_half_changed(host: &HostSpec, observed: &Observed) -> bool {
    observed.member(&host.name).is_some_and(|member| {
        member.is_unfinished && member.joined
            || member.control_plane != observed.has_store(&host.name)
            || member.fence.is_some()
    })
}
