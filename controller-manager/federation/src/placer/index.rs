//! The current decisions, with a reverse index from each dependency to the templates that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::Object;

use super::decision::{Decision, Progress};
use crate::kinds::Id;
use crate::policy::Policy;

/// The decisions in force, one for each template.
#[derive(Default)]
pub(super) struct DecisionIndex {
    pub(super) decisions: BTreeMap<Id, Arc<Decision>>,
    /// For each ConfigMap, Secret and ServiceAccount, the templates that depend on it.
    users: BTreeMap<Id, BTreeSet<Id>>,
}

impl DecisionIndex {
    pub(super) fn inherited(&self, id: &Id, member: &str) -> Option<Arc<Policy>> {
        self.users.get(id)?.iter().find_map(|user| {
            let decision = self.decisions.get(user)?;
            let slot = decision.slots.get(member)?;
            decision.dependencies_of(slot).binary_search(id).is_ok().then(|| slot.policy.clone())?
        })
    }

    /// Stores or removes a decision. Returns the other templates that have to be decided again.
    pub(super) fn put(&mut self, id: &Id, now: Option<Arc<Decision>>) -> Vec<Id> {
        let before = match now.clone() {
            Some(decision) => self.decisions.insert(id.clone(), decision),
            None => self.decisions.remove(id),
        };
        let [before, now] = [before.as_deref(), now.as_deref()];
        let mut affected = Vec::new();
        if !demands(before).eq(demands(now)) {
            for dependency in before.map(Decision::dependencies).unwrap_or_default() {
                if self.users.get_mut(dependency).is_some_and(|users| users.remove(id) && users.is_empty()) {
                    self.users.remove(dependency);
                }
                affected.push(dependency.clone());
            }
            for dependency in now.map(Decision::dependencies).unwrap_or_default() {
                self.users.entry(dependency.clone()).or_default().insert(id.clone());
                affected.push(dependency.clone());
            }
        }
        let mandatory = [before, now].map(|decision| decision.map(|decision| decision.template.is_mandatory));
        if mandatory[0] != mandatory[1] || !progress(before).eq(progress(now)) {
            affected.extend(self.users.get(id).into_iter().flatten().cloned());
            if mandatory.contains(&Some(true)) {
                affected
                    .extend(self.decisions.keys().filter(|other| other.namespace == id.namespace).cloned());
            }
        }
        affected
    }
}

/// The parts of a decision that affect its dependencies.
fn demands(decision: Option<&Decision>) -> impl Iterator<Item = (&String, &[Id], &str, Option<i64>)> {
    decision.into_iter().flat_map(|decision| {
        decision.slots.iter().filter_map(|(name, slot)| {
            let policy = &slot.policy.as_ref()?.object;
            Some((name, decision.dependencies_of(slot), policy.uid(), policy.metadata.generation))
        })
    })
}

pub(super) fn progress(decision: Option<&Decision>) -> impl Iterator<Item = (&String, &Progress)> {
    decision.into_iter().flat_map(|decision| &decision.slots).map(|(name, slot)| (name, &slot.progress))
}
