//! Orders the steps that repair the differences, and stops before the first that is not safe now.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::config::new_fields::NEW_FIELDS;

use super::phase::{Phase, is_half_changed};
use super::skew::UnsupportedHosts;
use super::step::Step;
use crate::model::observed::{ControlPlaneView, Observed, ReleaseState};
use crate::model::{Change, Difference, Repair, bullets, health, quorum, spec};

#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    pub steps: Vec<Step<'a>>,
    /// The step before which the plan ends, and why.
    pub held: Option<String>,
}

impl<'a> Plan<'a> {
    /// Fails if the hosts contradict the file or each other. `force` upgrades beside unhealthy control planes.
    pub(super) fn new(
        file: &'a ClusterFile,
        observed: &Observed,
        differences: &[Difference],
        force: bool,
    ) -> Result<Self> {
        let conflicts = bullets(differences.iter().filter(|one| one.repair == Repair::Reject));
        ensure!(conflicts.is_empty(), "the file cannot be applied:{conflicts}");
        let mut plan = Self::default();
        // The control planes as they will be when each step begins.
        let mut planes =
            observed.cluster.as_ref().map(|view| view.control_planes.clone()).unwrap_or_default();
        let mut has_api = observed.cluster.as_ref().is_some_and(|view| view.error.is_none());
        let mut successor = None;
        let mut steps = ordered(file, observed, differences);
        plan.held = UnsupportedHosts::of(observed, force).hold_back(&mut steps, observed);
        for mut step in steps {
            has_api |= step.change == Change::Init;
            let resumes_storage = step.change == Change::MoveData
                && observed.member(&step.host.name).is_some_and(|one| one.is_changing_storage);
            if !has_api && !resumes_storage && !matches!(step.change, Change::Start | Change::StartOver) {
                break;
            }
            let leaves = matches!(step.change, Change::Forget | Change::Demote | Change::Remove);
            if leaves && step.host.name == step.leader.name {
                let serves = |name: &str| {
                    planes
                        .iter()
                        .any(|one| one.name == name && one.api_error.is_none() && one.store_error.is_none())
                };
                successor = file.hosts.iter().find(|host| {
                    host.is_control_plane()
                        && host.state == State::Present
                        && !observed.is_unreachable(&host.name)
                        && serves(&host.name)
                });
            }
            step.leader = successor.unwrap_or(step.leader);
            if let Err(error) = step.ensure_safe(file, observed, &planes, force) {
                plan.held = Some(format!("The step \"{step}\" is held back: {error}"));
                break;
            }
            let joins = matches!(
                step.change,
                Change::Init | Change::Resume | Change::Join | Change::Rejoin | Change::Promote
            );
            planes.retain(|one| !(joins || leaves) || one.name != step.host.name);
            if joins && (step.has_store || step.change == Change::Promote) {
                planes.push(ControlPlaneView { name: step.host.name.clone(), ..ControlPlaneView::default() });
            }
            plan.steps.push(step);
        }
        Ok(plan)
    }
}

impl Step<'_> {
    fn ensure_safe(
        &self,
        file: &ClusterFile,
        observed: &Observed,
        planes: &[ControlPlaneView],
        force: bool,
    ) -> Result<()> {
        let name = &self.host.name;
        let member = observed.member(name);
        let others_work = || {
            let faults = health::of_control_planes(planes);
            match faults.iter().find(|one| one.host.as_ref() != Some(name)) {
                Some(fault) => {
                    bail!("it needs all control planes, so that the store keeps its quorum, but {fault}")
                }
                None => anyhow::Ok(()),
            }
        };
        let mut skipped = file.hosts.iter().filter(|host| observed.is_unreachable(&host.name));
        match self.change {
            // It only records the release.
            Change::Upgrade if member.is_some_and(|one| one.release == ReleaseState::Same) => Ok(()),
            Change::Upgrade => match skipped.find(|host| planes.iter().any(|one| one.name == host.name)) {
                Some(host) => bail!("control planes are upgraded together, and {} is unreachable", host.name),
                None if force => quorum::ensure_can_restart(planes, name),
                None => others_work(),
            },
            Change::StartOver => skipped.next().map_or(Ok(()), |host| bail!("{} is unreachable", host.name)),
            Change::Configure(_) => others_work().and_then(|()| ensure_skipped_can_follow(file, observed)),
            Change::Join | Change::Rejoin if self.has_store => others_work(),
            Change::Promote => others_work(),
            Change::MoveData => quorum::ensure_can_restart(planes, name),
            // A host's own settings do not concern the store.
            Change::Converge
                if member.is_some_and(|one| one.config != Some(spec::config(file, observed))) =>
            {
                quorum::ensure_can_restart(planes, name)
            }
            Change::Forget => quorum::ensure_can_leave(planes, name),
            Change::Remove | Change::Demote if *name == self.leader.name => {
                bail!("no other control plane can take over")
            }
            Change::MoveIngress | Change::Remove | Change::Demote => {
                let is_awaited = |host: &&HostSpec| {
                    host.state == State::Present
                        && (!observed.lists(&host.name)
                            || observed.is_broken(&host.name)
                            || self.has_store && host.has_store() && !observed.has_store(&host.name))
                };
                match skipped.find(is_awaited).filter(|_| !is_half_changed(self.host, observed)) {
                    Some(host) => bail!("{} must join first, since it may be the replacement", host.name),
                    None if self.change == Change::MoveIngress => {
                        others_work().and_then(|()| ensure_skipped_can_follow(file, observed))
                    }
                    None => quorum::ensure_can_leave(planes, name),
                }
            }
            _ => Ok(()),
        }
    }
}

/// An agent that cannot decode the stored configuration stops following the record, and cannot be sent orders.
fn ensure_skipped_can_follow(file: &ClusterFile, observed: &Observed) -> Result<()> {
    let Some(view) = &observed.cluster else { return Ok(()) };
    let stored = &view.record.config;

    // The other hosts are upgraded before this step.
    let is_skipped = |name: &str| file.host(name).is_none() || observed.is_unreachable(name);
    let skipped = view.releases().filter(|(name, _)| is_skipped(name));
    NEW_FIELDS.ensure_hosts_can_read(stored, &file.config_beside(stored), skipped)?;

    for name in view.nodes.keys() {
        let is_unlisted = file.host(name).is_none();
        ensure!(
            !(is_unlisted && !view.has_store(name) && file.config.has_wireguard() != stored.has_wireguard()),
            "{name} would be cut off from the pod network: add it to the file"
        );
    }
    Ok(())
}

fn ordered<'a>(file: &'a ClusterFile, observed: &Observed, differences: &[Difference]) -> Vec<Step<'a>> {
    let Some(leader) = spec::leader(file, observed) else { return Vec::new() };
    let changes = Vec::from_iter(differences.iter().filter_map(|one| match &one.repair {
        Repair::Step(change) => Some((one.host.as_ref().unwrap_or(&leader.name), change)),
        _ => None,
    }));
    let upgrades = changes.iter().any(|(_, change)| **change == Change::Upgrade);
    let configures = changes.iter().any(|(_, change)| matches!(change, Change::Configure(_)));
    let mut steps = Vec::new();
    for host in &file.hosts {
        let mut own = BTreeSet::from_iter(
            changes.iter().filter(|(name, _)| **name == host.name).map(|(_, change)| (*change).clone()),
        );
        let member = observed.member(&host.name);
        let is_early = is_half_changed(host, observed);
        let changes_role = own.contains(&Change::Promote) || own.contains(&Change::Demote);
        // On a worker's own word, it would be invited as a control plane, and get the cluster's keys.
        let settled = member.filter(|member| !(is_early && changes_role || member.is_unconfirmed));
        let has_store = settled.map_or(host.has_store(), |member| member.control_plane);
        // A worker upgrades only once every control plane has recorded the release, which its upgrade does.
        if upgrades && member.is_some() && has_store && !(is_early && observed.is_leaving(host)) {
            own.insert(Change::Upgrade);
        }
        if configures && member.is_some_and(|one| one.settings == host.settings()) {
            own.remove(&Change::Converge);
        }
        steps.extend(own.into_iter().map(|change| Step {
            host,
            leader,
            has_store: if change == Change::Rejoin { host.has_store() } else { has_store },
            change,
        }));
    }

    steps.sort_by_cached_key(|step| Phase::of(step, file, observed));
    steps
}
