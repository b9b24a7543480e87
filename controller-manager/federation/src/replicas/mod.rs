//! How many replicas each member is assigned, and how many it keeps meanwhile. Pure functions.

mod divide;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::member::Health;
use crate::resources::Strategy;

/// What a template and its policy ask for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) total: u32,
    pub(crate) strategy: Strategy,
    /// Whether replicas stay with their claims.
    pub(crate) is_pinned: bool,
    pub(crate) toleration: Duration,
    pub(crate) stabilization: Duration,
}

/// One member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Candidate {
    /// Whether the policy selects it.
    pub(crate) is_target: bool,
    pub(crate) health: Health,
    /// The member's weight, or for [`Strategy::FreeCapacity`] how many more replicas fit.
    pub(crate) weight: u32,
    /// Breaks ties, differently for each template.
    pub(crate) rank: u64,
    /// The member's share in the previous decision.
    pub(crate) recorded: Option<u32>,
    /// The replicas of the member's copy; the default if it has none or that is unknown.
    pub(crate) running: Running,
}

/// The replicas of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Running {
    pub(crate) wanted: u32,
    pub(crate) ready: u32,
    /// Whether the status is about the current spec.
    pub(crate) is_current: bool,
}

impl Rules {
    /// Whether an assignment depends on the one before it.
    pub(crate) fn is_sticky(&self) -> bool {
        self.is_pinned || self.strategy == Strategy::FreeCapacity
    }
}

/// Each candidate's share, or `None` while there is nothing to decide by.
pub(crate) fn shares(rules: &Rules, candidates: &[Candidate]) -> Option<Vec<u32>> {
    if rules.strategy == Strategy::Duplicate || !candidates.iter().any(|one| one.is_target) {
        return Some(candidates.iter().map(|one| if one.is_target { rules.total } else { 0 }).collect());
    }
    let takes_part = |one: &Candidate| one.is_target && !is_out(rules, one, candidates);
    let parties: Vec<_> = candidates.iter().filter(|one| takes_part(one)).collect();
    let held: Vec<_> =
        parties.iter().map(|one| one.recorded.filter(|_| rules.is_sticky()).unwrap_or(0)).collect();
    let by_capacity = rules.strategy == Strategy::FreeCapacity;
    // A division by capacity is sticky, so it waits for the first probes, which take seconds.
    let is_early = by_capacity
        && held.iter().map(|share| u64::from(*share)).sum::<u64>() != u64::from(rules.total)
        && candidates.iter().any(|one| one.is_target && one.health == Health::Unknown);
    if is_early || !parties.iter().any(|one| one.health.is_ready()) {
        return None;
    }
    let weight = |one: &Candidate| match one.health {
        _ if !by_capacity => one.weight,
        Health::Ready { .. } => one.weight.saturating_add(one.running.ready),
        _ => one.recorded.unwrap_or(0),
    };
    let weights: Vec<_> = parties.iter().map(|one| (weight(one), one.rank)).collect();
    let mut shares = divide::adjust(rules.total, &weights, &held).into_iter();
    candidates.iter().map(|one| if takes_part(one) { shares.next() } else { Some(0) }).collect()
}

/// Divides a StatefulSet's partition. Each candidate holds back the pods that a scale-down to `partition` would leave
/// it, so that scaling by weight releases none of them.
pub(crate) fn partitions(
    rules: &Rules,
    candidates: &[Candidate],
    shares: &[u32],
    partition: u32,
) -> Vec<u32> {
    if partition >= rules.total {
        return vec![partition; shares.len()];
    }
    // Free capacity changes all the time.
    let party = |(one, share): (&Candidate, &u32)| {
        (if rules.strategy == Strategy::Weighted && *share > 0 { one.weight } else { *share }, one.rank)
    };
    divide::adjust(partition, &Vec::from_iter(candidates.iter().zip(shares).map(party)), shares)
}

/// Whether a member that is not ready goes without a share. One that has given its share up gets none back by a
/// restart of the hub.
fn is_out(rules: &Rules, one: &Candidate, candidates: &[Candidate]) -> bool {
    let is_outlasted = |by: &Candidate| by.is_target && by.health.has_outlasted(one.health, rules.toleration);
    match one.health {
        Health::Ready { .. } => false,
        Health::Unknown => one.recorded == Some(0),
        Health::Lost { .. } => {
            one.recorded.unwrap_or(0) == 0 || !rules.is_pinned && candidates.iter().any(is_outlasted)
        }
    }
}

/// How many replicas each candidate is to run now: its share, and those of its replicas that nothing replaces yet.
/// Their own readiness does not count, or each dip of it would cost a replica for good.
pub(crate) fn with_surplus(rules: &Rules, candidates: &[Candidate], shares: &[u32]) -> Vec<u32> {
    let dependable = |(one, share): (&Candidate, &u32)| {
        let Running { wanted, ready, is_current } = one.running;
        // An override may give a duplicate fewer replicas than the template has.
        let is_whole = rules.strategy == Strategy::Duplicate && wanted > 0 && ready >= wanted;
        let count = if is_whole { *share } else { ready.min(wanted).min(*share) };
        if is_current && one.health.is_stable(rules.stabilization) { u64::from(count) } else { 0 }
    };
    let all: u64 = candidates.iter().zip(shares).map(dependable).sum();
    let kept = |(one, share): (&Candidate, &u32)| {
        let elsewhere = u32::try_from(all - dependable((one, share))).unwrap_or(u32::MAX);
        rules.total.saturating_sub(elsewhere).min(one.running.wanted).max(*share)
    };
    candidates.iter().zip(shares).map(kept).collect()
}
