//! The invariants that must hold after every write, checked on the store and never on a cache.

/// Returns a description of the violation unless the condition holds.
macro_rules! require {
    ($condition:expr, $($detail:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($detail)+));
        }
    };
}

mod capacity;
mod collection;
pub(crate) mod convergence;
pub(crate) mod federation;
mod leadership;
mod placement;
mod rollout;
#[cfg(test)]
mod tests;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;

pub(crate) use self::rollout::Budget;
use crate::server::{Actor, Change, Store};

/// An invariant's name and what violated it.
pub(crate) type Violation = (&'static str, String);
type CheckResult = Result<(), String>;

#[derive(Default)]
pub(crate) struct Invariants {
    /// Set by a scenario in which nothing but a rollout takes pods down.
    pub(crate) budget: Option<Budget>,
    /// What the hub may do in its members; set by federation scenarios.
    pub(crate) expected: federation::Expected,
    pub(crate) leaders: leadership::Leaders,
    orphans: collection::Orphans,
}

impl Invariants {
    /// Returns the violations of a change that `store` already has. `delete` holds the options if a DELETE made it.
    pub(crate) fn check(
        &mut self,
        store: &Store,
        actor: Actor,
        change: &Change,
        delete: Option<&DeleteOptions>,
    ) -> Vec<Violation> {
        let delete = delete.filter(|_| matches!(actor, Actor::Daemon(..) | Actor::Hub(_)));
        let outcomes = [
            ("availability", self.budget.as_ref().map_or(Ok(()), |budget| budget.check(store, change))),
            ("quota", capacity::quota(store, change)),
            ("overcommit", capacity::node(store, change)),
            ("leadership", self.leaders.check(actor, change)),
            ("precondition", delete.map_or(Ok(()), |options| collection::precondition(change, options))),
            (
                "collection",
                delete.map_or(Ok(()), |options| collection::deletion(store, actor, change, options)),
            ),
            ("collection", collection::volume(store, change)),
            ("retention", collection::retention(store, change)),
            ("templates", federation::templates(store, change)),
            ("orphaning", self.orphans.check(store, actor, change)),
        ];
        outcomes.into_iter().filter_map(|(name, outcome)| Some((name, outcome.err()?))).collect()
    }
}
