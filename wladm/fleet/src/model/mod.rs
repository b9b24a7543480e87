//! One model of the cluster, for `status`, `apply` and `upgrade`.
//!
//! `observe` collects the `observed` state, and [`compare`] lists each [`Difference`] from the desired one: from the
//! `health` that every cluster should have, and from the `spec` of a cluster `file` if there is one. A new kind of
//! difference is a rule in one of these two, and a [`Change`] if `wladm apply` can repair it.

pub(crate) mod certificates;
pub(crate) mod claims;
pub mod clocks;
pub(crate) mod first_run;
pub(crate) mod health;
pub(crate) mod kubeconfig;
pub mod observe;
pub mod observed;
pub mod quorum;
pub mod sandboxes;
pub mod serving;
pub mod slow_disks;
pub(crate) mod spec;

mod difference;
mod history;
mod kubelets;
mod node_conditions;
mod served;

use wladm_host::cluster_file::ClusterFile;

pub(crate) use self::difference::Change;
pub use self::difference::{Difference, Repair, Severity, bullets, sort_causes_first};
use self::observed::Observed;

/// Lists all differences. Pure: each observation has the time of the host that made it.
pub fn compare(file: Option<&ClusterFile>, observed: &Observed) -> Vec<Difference> {
    let conflicts = history::conflicts(file, observed);
    if !conflicts.is_empty() {
        return conflicts;
    }

    let mut found = health::differences(observed);
    let Some(file) = file else { return found };
    if let Some(mut resets) = first_run::start_over(file, observed) {
        resets.extend(spec::differences(file, observed).into_iter().filter(|one| one.repair == Repair::Skip));
        return resets;
    }
    found.retain_mut(|one| {
        let Some(name) = &one.host else { return true };
        let Some(host) = file.host(name) else {
            one.repair = Repair::Manual;
            return true;
        };
        // All else about a host follows from its being unreachable, half installed or about to leave.
        let is_needed_to_leave = (one.failure.reason == "ServiceDown" && one.repair == Repair::Wait
            || matches!(one.repair, Repair::Step(Change::Start | Change::MoveData)))
            && observed.lists(name);
        (!observed.is_leaving(host) || is_needed_to_leave)
            && observed.member(name).is_some_and(|member| !member.is_unfinished)
    });
    found.extend(spec::differences(file, observed));
    found.extend(kubeconfig::difference(Some(file), observed));
    for one in found.iter_mut().filter(|one| matches!(one.repair, Repair::Step(_))) {
        difference::APPLY.clone_into(&mut one.failure.remedy);
    }
    found
}

#[cfg(test)]
mod tests;
