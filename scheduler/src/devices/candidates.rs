//! The devices that one node offers, and those of them that each request could take.

use std::collections::HashMap;

use api::Release;
use api::pod::Amounts;
use api::quantity::Quantity;
use client::Object;
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, DeviceTaint};

use super::capacity::{consumption, has_capacity};
use super::inventory::{DeviceUsage, Inventory};
use super::pool::{CounterId, PoolId, PoolState, Slice};
use super::request::{Alternative, PendingClaim};
use super::search::{Failure, StepBudget};
use super::taints::is_tolerated;
use crate::node::NodeInfo;

/// CEL cost that takes about as long as one step of the search.
const COST_OF_A_STEP: u64 = 4;
const MISSING_KEY_ADVICE: &str = ". consider using CEL optional chaining (.? followed by orValue()) or guarding the check with has() for optional fields";

/// A device that the node can use.
#[derive(Clone, Copy, Debug)]
pub(super) struct AvailableDevice<'a> {
    pub(super) slice: &'a Slice,
    /// The device's index in the slice.
    pub(super) index: usize,
    pub(super) device: &'a Device,
}

/// What a node has, and what is left of it.
#[derive(Debug, Default)]
pub(super) struct NodeDevices<'a> {
    pub(super) offers: Vec<AvailableDevice<'a>>,
    /// The usage of each offered device.
    pub(super) usage: Vec<DeviceUsage>,
    /// The taints of each offered device, from its driver and from DeviceTaintRules.
    taints: Vec<Vec<&'a DeviceTaint>>,
    /// What is left of the counters that the offers consume.
    pub(super) counters: HashMap<(&'a PoolId, &'a CounterId), Quantity>,
    /// Pools from which nothing may be taken for now.
    pub(super) unusable: Vec<(&'a PoolId, PoolState)>,
}

/// A device that a request could take.
#[derive(Debug, Default)]
pub(super) struct Candidate<'a> {
    pub(super) offer: usize,
    /// The capacity that it would consume of a device that can be shared.
    pub(super) share: Option<Amounts>,
    /// For each constraint of the claim that applies, the device's attribute.
    pub(super) attributes: Vec<Option<&'a DeviceAttribute>>,
    /// A selector or the rounding of capacity failed on the device. That matters only if the search gets as far.
    pub(super) error: Option<String>,
}

/// An alternative of a request on one node.
#[derive(Debug)]
pub(super) struct Choice<'a> {
    pub(super) alternative: &'a Alternative,
    /// How many of the candidates it takes.
    pub(super) needed: usize,
    pub(super) candidates: Vec<Candidate<'a>>,
}

impl<'a> NodeDevices<'a> {
    pub(super) fn of(inventory: &'a Inventory, node: &NodeInfo) -> Self {
        let (mut supply, mut previous) = (Self::default(), None);
        for slice in inventory.slices_for(node) {
            let slice: &'a Slice = slice;
            let (pool, usage) = (inventory.pool(slice), inventory.usage(&slice.pool));
            if pool.state != PoolState::Usable {
                supply.unusable.push((&slice.pool, pool.state));
                continue;
            }
            if previous.replace(&slice.pool) != Some(&slice.pool) && !pool.consumers.is_empty() {
                supply.counters.extend(pool.counters.iter().map(|(id, all)| ((&slice.pool, id), *all)));
                // Devices of other nodes consume the pool's counters too.
                let used = usage.into_iter().flat_map(HashMap::keys);
                for (id, amount) in used.filter_map(|name| pool.consumers.get(name)).flatten() {
                    let left = supply.counters.entry((&slice.pool, id)).or_default();
                    *left = *left - *amount;
                }
            }
            let (driver, pool_name) = &slice.pool;
            let rules = inventory.taint_rules.for_pool(pool_name);
            for (index, device) in slice.devices().iter().enumerate() {
                if slice.node_selection_of(device).includes(node) {
                    let added = rules
                        .iter()
                        .copied()
                        .filter(|rule| rule.selects(driver, pool_name, &device.name))
                        .map(|rule| &rule.spec.taint);
                    supply.taints.push(device.taints.iter().flatten().chain(added).collect());
                    supply.offers.push(AvailableDevice { slice, index, device });
                    supply
                        .usage
                        .push(usage.and_then(|all| all.get(&device.name)).cloned().unwrap_or_default());
                }
            }
        }
        supply
    }

    /// Whether the device's other users and the counters leave capacity for the candidate.
    pub(super) fn is_free(&self, candidate: &Candidate<'_>) -> bool {
        let (offer, usage) = (self.offers[candidate.offer], &self.usage[candidate.offer]);
        if usage.is_idle() {
            return offer.slice.consumes[offer.index].iter().all(|(id, amount)| {
                self.counters.get(&(&offer.slice.pool, id)).is_some_and(|left| left >= amount)
            });
        }
        let share = candidate.share.as_ref();
        usage.owners == 0 && share.is_some_and(|share| has_capacity(offer.device, &usage.consumed, share))
    }

    /// Takes a candidate, or gives it back. A device consumes its counters once, however many share it.
    pub(super) fn count(&mut self, candidate: &Candidate<'_>, takes: bool) {
        let (offer, usage) = (self.offers[candidate.offer], &mut self.usage[candidate.offer]);
        let was_idle = usage.is_idle();
        usage.count(candidate.share.as_ref(), takes);
        if was_idle != usage.is_idle() {
            for (id, amount) in &offer.slice.consumes[offer.index] {
                let left = self.counters.entry((&offer.slice.pool, id)).or_default();
                *left = if takes { *left - *amount } else { *left + *amount };
            }
        }
    }

    /// The devices that the alternative could take if it were alone.
    pub(super) fn choice(
        &self,
        wanted: &PendingClaim,
        alternative: &'a Alternative,
        steps: &mut StepBudget,
    ) -> Result<Choice<'a>, Failure> {
        let wants_all = alternative.count.is_none();
        if let Some(((driver, pool), state)) = self.unusable.first().filter(|_| wants_all) {
            let state = if *state == PoolState::Invalid { "invalid" } else { "being updated" };
            return Err(Failure::Unschedulable(format!(
                "claim {}, request {}: asks for all devices, but resource pool {driver}/{pool} is currently {state}",
                wanted.claim.key(),
                alternative.name,
            )));
        }
        let (mut candidates, mut matching) = (Vec::new(), 0);
        // Each of these makes checking a device slower, and its candidate larger.
        let tolerations = alternative.tolerations.as_ref().map_or(0, Vec::len);
        let weight = 1 + (wanted.constraints.len() + alternative.selectors.len() + tolerations) as u64 / 4;
        for (index, offer) in self.offers.iter().enumerate() {
            steps.take(weight)?;
            if self.usage[index].owners > 0 && !alternative.is_admin && !wants_all {
                continue;
            }
            let mut candidate = Candidate { offer: index, ..Candidate::default() };
            let consumed = is_selected(alternative, offer, steps)?.and_then(|is_match| {
                if is_match { consumed_by(wanted, alternative, offer.device) } else { Ok(None) }
            });
            let consumed = match consumed {
                Ok(Some(consumed)) => consumed,
                Ok(None) => continue,
                Err(error) if wants_all => return Err(Failure::Error(error)),
                Err(error) => {
                    candidates.push(Candidate { error: Some(error), ..candidate });
                    continue;
                }
            };
            candidate.share = (offer.device.allow_multiple_allocations == Some(true)).then_some(consumed);
            matching += 1;
            let is_available = alternative.is_admin || self.is_free(&candidate);
            let tolerates = |taint: &&DeviceTaint| is_tolerated(taint, alternative.tolerations.as_deref());
            let attributes = attributes(wanted, alternative, *offer);
            if let Some(attributes) =
                attributes.filter(|_| is_available && self.taints[index].iter().all(tolerates))
            {
                candidates.push(Candidate { attributes, ..candidate });
            }
        }
        Ok(Choice { alternative, needed: alternative.count.unwrap_or(matching).max(1), candidates })
    }
}

fn is_selected(
    alternative: &Alternative,
    offer: &AvailableDevice<'_>,
    steps: &mut StepBudget,
) -> Result<Result<bool, String>, Failure> {
    for (origin, selector) in &alternative.selectors {
        let match_cache = &offer.slice.match_cache[offer.index];
        let (is_match, cost) = selector.matches(&offer.slice.pool.0, offer.device, match_cache);
        steps.take(cost / COST_OF_A_STEP)?;
        if is_match != Ok(true) {
            return Ok(is_match.map_err(|why| runtime_error(origin, offer, &why, Release::served())));
        }
    }
    Ok(Ok(true))
}

/// Describes a selector's failure in the words of the release.
fn runtime_error(origin: &str, offer: &AvailableDevice<'_>, why: &str, release: Release) -> String {
    if release < Release::V1_37 {
        return format!("{origin}: CEL runtime error: {why}");
    }

    let (driver, pool) = &offer.slice.pool;
    let advice = if why.contains("no such key:") { MISSING_KEY_ADVICE } else { "" };
    format!("{origin} on device {driver}/{pool}/{}: CEL runtime error: {why}{advice}", offer.device.name)
}

/// The capacity that the alternative would consume of the device; `None` if the device has too little.
fn consumed_by(
    wanted: &PendingClaim,
    alternative: &Alternative,
    device: &Device,
) -> Result<Option<Amounts>, String> {
    consumption(device, &alternative.capacity, alternative.allows_fractions)
        .map_err(|why| format!("claim {}, request {}: {why}", wanted.claim.key(), alternative.name))
}

/// `None` if the device lacks an attribute that a constraint needs.
fn attributes<'a>(
    wanted: &PendingClaim,
    alternative: &Alternative,
    offer: AvailableDevice<'a>,
) -> Option<Vec<Option<&'a DeviceAttribute>>> {
    let values = wanted.constraints.iter().map(|constraint| {
        if !alternative.is_among(&constraint.requests) {
            return Some(None);
        }
        constraint.value(&offer.slice.pool.0, offer.device).map(Some)
    });
    values.collect()
}
