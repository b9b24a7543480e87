//! The devices that drivers publish, and those that claims hold or are about to get.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::pod::{Amounts, parsed};
use client::{Key, Object};
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim, ResourceSlice};

use super::pool::{Generation, NodeSelection, Pool, PoolId, Slice};
use super::taints::TaintRules;
use super::{allocation_of, is_same, results};
use crate::node::NodeInfo;

/// Who uses one device. Administrative access does not count.
#[derive(Clone, Debug, Default)]
pub(super) struct DeviceUsage {
    /// Allocations of the whole device.
    pub(super) owners: usize,
    /// Allocations that share it, and the capacity that they consume together.
    pub(super) shares: usize,
    pub(super) consumed: Amounts,
}

impl DeviceUsage {
    pub(super) fn is_idle(&self) -> bool {
        self.owners == 0 && self.shares == 0
    }

    /// Counts an allocation, of the whole device if `share` is `None`, or takes one off.
    pub(super) fn count(&mut self, share: Option<&Amounts>, adds: bool) {
        let number = if share.is_some() { &mut self.shares } else { &mut self.owners };
        *number = if adds { *number + 1 } else { *number - 1 };
        for (name, amount) in share.into_iter().flatten() {
            let sum = self.consumed.entry(name.clone()).or_default();
            *sum = if adds { *sum + *amount } else { *sum - *amount };
        }
    }
}

/// A version of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimVersion {
    uid: String,
    revision: u64,
}

impl ClaimVersion {
    /// The version for a write that has this state of the claim as its precondition.
    pub(crate) fn over(claim: &ResourceClaim) -> Self {
        Self { uid: claim.uid().to_owned(), revision: claim.revision() }
    }

    /// The version for a write that this state of the claim already shows.
    pub(crate) fn within(claim: &ResourceClaim) -> Self {
        Self { revision: claim.revision().saturating_sub(1), ..Self::over(claim) }
    }
}

/// An allocation that we decided and that the watch may not have shown yet.
#[derive(Debug)]
struct InFlight {
    allocation: Arc<AllocationResult>,
    /// The last version that the watch showed; a deletion is later than any.
    seen: Option<ClaimVersion>,
    /// The precondition of the last write, once no other will be sent. A later version shows its outcome.
    written: Option<ClaimVersion>,
}

impl InFlight {
    fn is_settled(&self) -> bool {
        let both = self.seen.as_ref().zip(self.written.as_ref());
        both.is_some_and(|(seen, written)| seen.uid == written.uid && seen.revision > written.revision)
    }
}

type Slices = BTreeMap<String, Arc<Slice>>;

/// Slices and claims, indexed so that one node's devices are found without looking at the others'.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    pools: HashMap<PoolId, Pool>,
    /// Slices by the node that they name.
    local: HashMap<String, Slices>,
    shared: Slices,
    pub(crate) taint_rules: TaintRules,
    claims: HashMap<Key, Arc<ResourceClaim>>,
    in_flight: HashMap<Key, InFlight>,
    /// The usage of each pool's devices by name; idle devices are left out.
    usage: HashMap<PoolId, HashMap<String, DeviceUsage>>,
}

impl Inventory {
    /// Applies a slice's addition, change or deletion.
    pub(crate) fn set_slice(&mut self, old: Option<&ResourceSlice>, new: Option<Arc<ResourceSlice>>) {
        if let Some(old) = old {
            let id = (old.spec.driver.clone(), old.spec.pool.name.clone());
            if self.pools.get_mut(&id).is_some_and(|pool| !pool.set(old.name(), None)) {
                self.pools.remove(&id);
            }
            self.shared.remove(old.name());
            let node = old.spec.node_name.as_deref().unwrap_or_default();
            if let Some(slices) = self.local.get_mut(node) {
                slices.remove(old.name());
                if slices.is_empty() {
                    self.local.remove(node);
                }
            }
        }
        let Some(slice) = new.map(|new| Arc::new(Slice::new(new))) else { return };
        let name = slice.object.name();
        self.pools.entry(slice.pool.clone()).or_default().set(name, Some(slice.clone()));
        let slices = match slice.node_selection() {
            NodeSelection::Node(node) => self.local.entry(node.to_owned()).or_default(),
            _ => &mut self.shared,
        };
        slices.insert(name.to_owned(), slice.clone());
    }

    /// Applies a claim's change or deletion. Returns whether that ends an allocation in flight.
    pub(crate) fn set_claim(&mut self, claim: &Arc<ResourceClaim>, is_deleted: bool) -> bool {
        let key = claim.key();
        self.change(&key, |inventory| {
            if let Some(in_flight) = inventory.in_flight.get_mut(&key) {
                let revision = if is_deleted { u64::MAX } else { claim.revision() };
                in_flight.seen = Some(ClaimVersion { revision, ..ClaimVersion::over(claim) });
            }
            if is_deleted {
                inventory.claims.remove(&key);
            } else {
                inventory.claims.insert(key.clone(), claim.clone());
            }
        })
    }

    /// Keeps the devices from other claims until [`Self::finish`] lets go of them.
    pub(crate) fn assume(&mut self, key: &Key, allocation: Arc<AllocationResult>) {
        let in_flight = InFlight { allocation, seen: None, written: None };
        self.change(key, |inventory| drop(inventory.in_flight.insert(key.clone(), in_flight)));
    }

    /// No further write of the allocation will be sent. If one may have been applied, its devices count until
    /// the watch shows the outcome. Returns whether it is no longer in flight.
    pub(crate) fn finish(
        &mut self,
        key: &Key,
        allocation: &Arc<AllocationResult>,
        written: Option<ClaimVersion>,
    ) -> bool {
        if !self.holds(key, allocation) {
            return true;
        }
        self.change(key, |inventory| match inventory.in_flight.get_mut(key) {
            Some(in_flight) if written.is_some() => in_flight.written = written,
            _ => drop(inventory.in_flight.remove(key)),
        });
        !self.is_in_flight(key)
    }

    /// Whether this very allocation is in flight.
    pub(crate) fn holds(&self, key: &Key, allocation: &Arc<AllocationResult>) -> bool {
        self.in_flight.get(key).is_some_and(|known| Arc::ptr_eq(&known.allocation, allocation))
    }

    pub(crate) fn is_in_flight(&self, key: &Key) -> bool {
        self.in_flight.contains_key(key)
    }

    pub(crate) fn claim(&self, key: &Key) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    /// The current slices that serve the node, in the order in which devices are tried: those that need no
    /// time to become ready first, then by driver, pool and name.
    pub(crate) fn slices_for(&self, node: &NodeInfo) -> Vec<&Arc<Slice>> {
        let local = self.local.get(node.name()).into_iter().flat_map(BTreeMap::values);
        let near = local.chain(self.shared.values().filter(|slice| slice.serves(node)));
        let mut slices: Vec<_> =
            near.filter(|slice| slice.spec().pool.generation == self.pool(slice).number).collect();
        slices.sort_by_cached_key(|slice| {
            let slice: &Slice = slice;
            (self.pool(slice).has_binding_conditions, slice.pool.clone(), slice.object.name().to_owned())
        });
        slices
    }

    /// Names the slices that serve the node, if other nodes with those slices have the same devices.
    pub(crate) fn common_slices(&self, node: &NodeInfo) -> Option<Vec<usize>> {
        if self.local.contains_key(node.name()) {
            return None;
        }
        let serving = self.shared.values().filter(|slice| slice.serves(node));
        serving
            .map(|slice| {
                (!matches!(slice.node_selection(), NodeSelection::Unstated))
                    .then(|| Arc::as_ptr(slice).addr())
            })
            .collect()
    }

    pub(super) fn pool(&self, slice: &Slice) -> &Generation {
        self.pools.get(&slice.pool).expect("a slice is in its pool").newest()
    }

    pub(super) fn usage(&self, pool: &PoolId) -> Option<&HashMap<String, DeviceUsage>> {
        self.usage.get(pool)
    }

    /// Returns whether the change settles an allocation in flight.
    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Self)) -> bool {
        self.count(key, false);
        change(self);
        let is_settled = self.in_flight.get(key).is_some_and(InFlight::is_settled);
        if is_settled {
            self.in_flight.remove(key);
        }
        self.count(key, true);
        is_settled
    }

    fn count(&mut self, key: &Key, adds: bool) {
        let stored = self.claims.get(key).and_then(|claim| allocation_of(claim));
        let assumed = self.in_flight.get(key).map(|in_flight| &*in_flight.allocation);
        let assumed = assumed.filter(|assumed| !stored.is_some_and(|stored| is_same(stored, assumed)));
        let all = stored.into_iter().chain(assumed).flat_map(results);
        for result in all.filter(|result| result.admin_access != Some(true)) {
            let id = (result.driver.clone(), result.pool.clone());
            let pool = self.usage.entry(id.clone()).or_default();
            let usage = pool.entry(result.device.clone()).or_default();
            let share = result.share_id.as_ref().map(|_| parsed(result.consumed_capacity.as_ref()));
            usage.count(share.as_ref(), adds);
            if usage.is_idle() {
                pool.remove(&result.device);
            }
            if pool.is_empty() {
                self.usage.remove(&id);
            }
        }
    }
}
