//! Keeps a plan from upgrading the cluster while a host is too old for the applied release.

use std::collections::BTreeMap;

use wladm_host::releases::skew::{self, Skew};
use wladm_host::terminal::excerpt;

use super::step::Step;
use crate::model::observed::{HostState, Observed, ReleaseState};
use crate::model::{Change, bullets, spec};

/// The hosts that the applied release does not work beside, each with the cause.
pub(super) struct UnsupportedHosts(BTreeMap<String, String>);

impl UnsupportedHosts {
    /// A Node's report covers the hosts that were not inspected, and is what each control plane's upgrade checks.
    pub(super) fn of(observed: &Observed) -> Self {
        let mut hosts = BTreeMap::new();
        for (name, version) in observed.cluster.iter().flat_map(|view| view.releases()) {
            if Skew::of(&version).is_too_old()
                && observed.member(name).is_none()
                && let Err(error) = skew::ensure_supported(name, &version)
            {
                hosts.insert(name.to_owned(), error.to_string());
            }
        }

        for (name, state) in &observed.hosts {
            let cause = match state {
                HostState::Member(member) => member.unsupported.as_ref(),
                HostState::Skipped(failure) if failure.reason == spec::UNSUPPORTED => Some(&failure.cause),
                _ => None,
            };
            hosts.extend(cause.map(|cause| (name.clone(), excerpt(cause))));
        }
        Self(hosts)
    }

    /// If `steps` upgrade a control plane, leaves only those that hosts need to leave, and says why the rest waits.
    pub(super) fn hold_back(&self, steps: &mut Vec<Step<'_>>, observed: &Observed) -> Option<String> {
        let upgrades = |step: &Step<'_>| {
            let is_behind =
                observed.member(&step.host.name).is_some_and(|member| member.release != ReleaseState::Same);
            step.change == Change::Upgrade && step.has_store && is_behind
        };
        if self.0.is_empty() || !steps.iter().any(upgrades) {
            return None;
        }

        // A host that joins may be the replacement of one that leaves, and must not be newer than the control planes.
        let joins = steps.iter().any(|step| {
            matches!(step.change, Change::Join | Change::Resume | Change::Rejoin | Change::Promote)
        });
        let may_leave = |step: &Step<'_>| !joins || !step.has_store && self.0.contains_key(&step.host.name);
        steps.retain(|step| match step.change {
            Change::Forget => true,
            Change::Remove | Change::Reset => may_leave(step),
            _ => false,
        });

        Some(format!("No host is upgraded until these are upgraded or removed:{}", bullets(self.0.values())))
    }
}
