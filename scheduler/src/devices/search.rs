//! Finds devices on one node for all claims of a pod at once: depth first, with a bound on the steps.

use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::api::resource::v1::AllocationResult;

use super::allocation;
use super::candidates::{Candidate, Choice, NodeDevices};
use super::inventory::Inventory;
use super::pool::PoolState;
use super::request::{CLAIM_LIMIT, PendingClaim};
use crate::node::NodeInfo;

/// The step budget for one node; a step is one check of a device.
const MAX_NODE_STEPS: u64 = 1_000_000;
/// Steps for all nodes of one attempt to place a pod.
const MAX_ATTEMPT_STEPS: u64 = 20_000_000;
/// New devices for one pod, which bounds the depth of the search.
const MAX_POD_DEVICES: usize = 512;
/// The most entries of `firstAvailable`.
const MAX_ALTERNATIVES: i64 = 8;

/// The steps that one attempt has taken so far.
#[derive(Debug, Default)]
pub(crate) struct StepCounter(AtomicU64);

/// The steps that are left for a node.
pub(super) struct StepBudget(u64);

impl StepBudget {
    pub(super) fn take(&mut self, steps: u64) -> Result<(), Failure> {
        self.0 = self.0.saturating_sub(steps);
        if self.0 == 0 {
            return Err(Failure::Unschedulable(
                "gave up trying to allocate devices: too many combinations".to_owned(),
            ));
        }
        Ok(())
    }
}

/// Why the claims get no devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The claims cannot be allocated on this node.
    Unschedulable(String),
    /// A selector or a request for capacity is wrong; the pod is not placed anywhere, so that this gets noticed.
    Error(String),
}

/// Devices for all claims.
#[derive(Debug)]
pub(crate) struct Solution {
    /// The allocations, in the order of the claims.
    pub(crate) allocations: Vec<AllocationResult>,
    /// Higher if earlier entries of `firstAvailable` were satisfied.
    pub(crate) score: i64,
}

/// A request of one of the claims.
struct RequestSlot<'a> {
    claim: usize,
    choices: Vec<Choice<'a>>,
}

/// A device that the search has taken.
#[derive(Clone, Copy)]
pub(super) struct Pick<'a> {
    claim: usize,
    pub(super) choice: &'a Choice<'a>,
    pub(super) candidate: &'a Candidate<'a>,
}

/// Chooses devices that the node reaches and that are free. It changes nothing.
pub(crate) fn allocate(
    claims: &[&PendingClaim],
    inventory: &Inventory,
    node: &NodeInfo,
    effort: &StepCounter,
) -> Result<Solution, Failure> {
    let allowed = MAX_ATTEMPT_STEPS.saturating_sub(effort.0.load(Ordering::Relaxed)).min(MAX_NODE_STEPS);
    let mut steps = StepBudget(allowed);
    let solution = solve(claims, inventory, node, &mut steps);
    effort.0.fetch_add(allowed - steps.0, Ordering::Relaxed);
    solution
}

fn solve(
    claims: &[&PendingClaim],
    inventory: &Inventory,
    node: &NodeInfo,
    steps: &mut StepBudget,
) -> Result<Solution, Failure> {
    steps.take(1)?;
    let (supply, mut slots) = (NodeDevices::of(inventory, node), Vec::new());
    for (claim, wanted) in claims.iter().enumerate() {
        for alternatives in &wanted.requests {
            let choices = alternatives.iter().map(|alternative| supply.choice(wanted, alternative, steps));
            slots.push(RequestSlot { claim, choices: choices.collect::<Result<_, _>>()? });
        }
    }
    let mut search = Search { claims, slots: &slots, supply, picks: Vec::new(), score: 0, steps };
    if !search.satisfy(0)? {
        let mut candidates =
            slots.iter().flat_map(|slot| &slot.choices).flat_map(|choice| &choice.candidates);
        if let Some(error) = candidates.find_map(|candidate| candidate.error.clone()) {
            return Err(Failure::Error(error));
        }
        let is_invalid = search.supply.unusable.iter().any(|(_, state)| *state == PoolState::Invalid);
        let why =
            if is_invalid { "invalid resource pools were encountered" } else { "cannot allocate all claims" };
        return Err(Failure::Unschedulable(why.to_owned()));
    }
    let allocations = claims.iter().enumerate().map(|(claim, wanted)| {
        let picks: Vec<_> = search.picks.iter().filter(|pick| pick.claim == claim).copied().collect();
        allocation::describe(&wanted.claim, &picks, &search.supply.offers, node.name())
    });
    Ok(Solution { allocations: allocations.collect(), score: search.score })
}

struct Search<'a, 's> {
    claims: &'a [&'a PendingClaim],
    slots: &'a [RequestSlot<'a>],
    supply: NodeDevices<'s>,
    picks: Vec<Pick<'a>>,
    score: i64,
    steps: &'a mut StepBudget,
}

impl<'a> Search<'a, '_> {
    /// Satisfies this request and all later ones, or leaves everything as it was.
    fn satisfy(&mut self, slot: usize) -> Result<bool, Failure> {
        let slots = self.slots;
        let Some(RequestSlot { claim, choices }) = slots.get(slot) else { return Ok(true) };
        for (rank, choice) in (0..).zip(choices) {
            let total = self.of_claim(*claim).count().saturating_add(choice.needed);
            if total > CLAIM_LIMIT {
                continue;
            }
            if self.picks.len() + choice.needed > MAX_POD_DEVICES {
                return Err(Failure::Unschedulable(format!(
                    "cannot allocate more than {MAX_POD_DEVICES} devices for one pod"
                )));
            }
            if self.pick(slot, choice, 0, choice.needed)? {
                self.score += if choice.alternative.name.contains('/') { MAX_ALTERNATIVES - rank } else { 0 };
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes `missing` more candidates from `first` on. They are taken in order, so no set is tried twice.
    fn pick(
        &mut self,
        slot: usize,
        choice: &'a Choice<'a>,
        first: usize,
        missing: usize,
    ) -> Result<bool, Failure> {
        if missing == 0 {
            return self.satisfy(slot + 1);
        }
        let end = (choice.candidates.len() + 1).saturating_sub(missing);
        for (index, candidate) in choice.candidates.iter().enumerate().take(end).skip(first) {
            self.steps.take(1)?;
            let pick = Pick { claim: self.slots[slot].claim, choice, candidate };
            if !self.allows(pick) {
                continue;
            }
            if let Some(error) = &candidate.error {
                return Err(Failure::Error(error.clone()));
            }
            self.count(pick, true);
            self.picks.push(pick);
            if self.is_promising(slot, choice, index + 1, missing - 1)?
                && self.pick(slot, choice, index + 1, missing - 1)?
            {
                return Ok(true);
            }
            self.picks.pop();
            self.count(pick, false);
        }
        Ok(false)
    }

    /// Whether this request and each later one, taken alone, still has enough candidates.
    fn is_promising(
        &mut self,
        slot: usize,
        choice: &'a Choice<'a>,
        first: usize,
        missing: usize,
    ) -> Result<bool, Failure> {
        let (slots, mut checks) = (self.slots, 0);
        let mut has_enough = |claim: usize, choice: &'a Choice<'a>, first: usize, needed: usize| {
            let allowed = choice.candidates[first..].iter().filter(|candidate| {
                checks += 1;
                self.allows(Pick { claim, choice, candidate })
            });
            allowed.take(needed).count() == needed
        };
        let is_promising = has_enough(slots[slot].claim, choice, first, missing)
            && slots[slot + 1..].iter().all(|later| {
                later.choices.iter().any(|choice| has_enough(later.claim, choice, 0, choice.needed))
            });
        // A check compares each constraint with each device that the claim has.
        let claim = slots[slot].claim;
        let comparisons = self.claims[claim].constraints.len() * self.of_claim(claim).count();
        self.steps.take(checks * (1 + comparisons as u64 / 16))?;
        Ok(is_promising)
    }

    /// Whether the device can be taken beside those that are.
    fn allows(&self, Pick { claim, choice, candidate }: Pick<'_>) -> bool {
        if !choice.alternative.is_admin && !self.supply.is_free(candidate) {
            return false;
        }
        self.of_claim(claim).all(|other| {
            let values = candidate.attributes.iter().zip(&other.candidate.attributes);
            let holds =
                values.zip(&self.claims[claim].constraints).all(|(values, constraint)| match values {
                    (Some(one), Some(other)) => (one != other) == constraint.is_distinct,
                    _ => true,
                });
            holds && (other.candidate.offer != candidate.offer || candidate.share.is_some())
        })
    }

    /// The picks of the claim that is being searched, or none for a later one.
    fn of_claim(&self, claim: usize) -> impl Iterator<Item = &Pick<'a>> {
        self.picks.iter().rev().take_while(move |pick| pick.claim == claim)
    }

    fn count(&mut self, pick: Pick<'_>, takes: bool) {
        if !pick.choice.alternative.is_admin {
            self.supply.count(pick.candidate, takes);
        }
    }
}
