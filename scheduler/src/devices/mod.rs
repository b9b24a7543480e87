//! Dynamic resource allocation with structured parameters (KEP-4381), as upstream's `structured.Allocator`: which
//! devices a claim gets.

mod allocation;
mod candidates;
mod capacity;
pub(crate) mod conditions;
pub(crate) mod extended;
mod inventory;
mod pool;
mod request;
mod search;
mod selector;
mod taints;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use client::{Cache, Index, Object};
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequestAllocationResult, ResourceClaim,
    ResourceClaimConsumerReference,
};
use parking_lot::RwLock;

pub(crate) use self::inventory::{ClaimVersion, Inventory};
pub(crate) use self::request::PendingClaim;
pub(crate) use self::search::{Failure, Solution, StepCounter, allocate};
pub(crate) use self::taints::forbids;
use crate::node::NodeInfo;

/// Keeps an allocated claim until the claim controller has taken its devices back.
pub(crate) const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// Device classes, slices and claims. Like the listers of volumes, it may change while an attempt reads it.
#[derive(Debug)]
pub(crate) struct Devices {
    pub(crate) classes: Cache<DeviceClass>,
    by_resource: Index<DeviceClass>,
    pub(crate) inventory: RwLock<Inventory>,
    selectors: selector::SelectorCache,
}

impl Devices {
    pub(crate) fn new(classes: Cache<DeviceClass>) -> Self {
        Self {
            by_resource: classes.index(|class| class.spec.extended_resource_name.as_deref()),
            classes,
            inventory: RwLock::default(),
            selectors: selector::SelectorCache::default(),
        }
    }
}

/// A claim of a pod that was given a node.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    /// The claim as the attempt saw it; without a UID if it has yet to be created.
    pub(crate) claim: Arc<ResourceClaim>,
    /// The devices chosen for the claim; `None` if it was allocated already.
    pub(crate) allocation: Option<Arc<AllocationResult>>,
}

pub(crate) fn allocation_of(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// The length of the claim's own CEL expressions together.
pub(crate) fn selector_bytes(claim: &ResourceClaim) -> usize {
    let requests = claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten());
    let lists = requests.flat_map(|request| {
        let alternatives = request.first_available.iter().flatten().map(|one| &one.selectors);
        request.exactly.iter().map(|one| &one.selectors).chain(alternatives)
    });
    lists
        .flatten()
        .flatten()
        .filter_map(|selector| selector.cel.as_ref())
        .map(|cel| cel.expression.len())
        .sum()
}

pub(crate) fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

pub(crate) fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation.devices.as_ref().and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}

/// Whether two allocations give the same devices to the same nodes.
pub(crate) fn is_same(one: &AllocationResult, other: &AllocationResult) -> bool {
    fn identity(result: &DeviceRequestAllocationResult) -> [Option<&String>; 4] {
        [Some(&result.driver), Some(&result.pool), Some(&result.device), result.share_id.as_ref()]
    }
    one.node_selector == other.node_selector
        && results(one).iter().map(identity).eq(results(other).iter().map(identity))
}

pub(crate) fn is_owned_by(claim: &ResourceClaim, pod: &impl Object) -> bool {
    claim.controller().is_some_and(|owner| owner.uid == pod.uid())
}

/// Whether the selector admits the node; without one, all are admitted.
pub(crate) fn selects(selector: Option<&NodeSelector>, node: &NodeInfo) -> bool {
    selector.is_none_or(|selector| {
        selector.node_selector_terms.iter().any(|term| api::node::selects(term, node.name(), node.labels()))
    })
}
