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
    /// Includes the nodes at which a control plane's upgrade would stop, since removals follow that step. Only those
    /// that report no release yield to `force`.
    pub(super) fn of(observed: &Observed, force: bool) -> Self {
        let reported = Vec::from_iter(observed.cluster.iter().flat_map(|view| view.releases()));
        let is_new_minor = reported
            .iter()
            .any(|(name, version)| observed.has_store(name) && Skew::of(version) == Skew::Adjacent);

        let mut hosts = BTreeMap::new();
        for (name, version) in &reported {
            // A store member speaks for itself, and a host whose join is resumed has yet to report.
            if observed.member(name).is_some_and(|member| observed.has_store(name) || member.is_unfinished) {
                continue;
            }
            let result = match Skew::of(version) {
                Skew::TooOld { .. } => {
                    skew::ensure_supported(name, version).map_err(|error| error.to_string())
                }
                Skew::Unknown if is_new_minor && !force => {
                    Err(format!("{name} reports no release. If wladm did not install it, use --force"))
                }
                _ => Ok(()),
            };
            hosts.extend(result.err().map(|cause| ((*name).to_owned(), cause)));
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
