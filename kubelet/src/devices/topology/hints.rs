//! Topology hints: the sets of NUMA nodes that can serve a request. Upstream: `generateCPUTopologyHints` and
//! `generateDeviceTopologyHints`.

use std::collections::BTreeMap;

/// Every subset of the NUMA nodes that have a resource is examined.
const MAX_NODES_PER_RESOURCE: u32 = 16;

/// A set of NUMA nodes: bit `n` stands for node `n`.
pub(in crate::devices) type NumaMask = u64;

/// The mask of these nodes. IDs outside 0 to 63, such as sysfs's -1 for "unknown", are left out.
pub(in crate::devices) fn mask(nodes: impl IntoIterator<Item = impl TryInto<u32>>) -> NumaMask {
    nodes
        .into_iter()
        .filter_map(|node| 1_u64.checked_shl(node.try_into().ok()?))
        .fold(0, |all, bit| all | bit)
}

/// The node's CPUs, or its devices of one resource, counted by the NUMA nodes that they are local to.
#[derive(Debug, Default)]
pub(in crate::devices) struct Supply(BTreeMap<NumaMask, Counts>);

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    /// Free or reusable.
    available: usize,
    has_reusable: bool,
}

/// The hints for one resource.
#[derive(Debug)]
pub(super) struct Hints {
    /// The sets that have enough now, in ascending order.
    pub(super) masks: Vec<NumaMask>,
    /// The fewest NUMA nodes that would do on an idle machine. Only masks of this width are preferred.
    pub(super) preferred_width: u32,
}

impl Hints {
    pub(super) fn prefers(&self, mask: NumaMask) -> bool {
        mask.count_ones() == self.preferred_width && self.masks.binary_search(&mask).is_ok()
    }
}

impl Supply {
    /// Counts a CPU or device. A reusable one, which the pod holds already, is within every hint.
    pub(in crate::devices) fn add(&mut self, nodes: NumaMask, is_free: bool, is_reusable: bool) {
        if nodes != 0 {
            let counts = self.0.entry(nodes).or_default();
            counts.all += 1;
            counts.available += usize::from(is_free || is_reusable);
            counts.has_reusable |= is_reusable;
        }
    }

    /// The hints for `count` units on a machine with the nodes `online`; `None` if the resource has no locality.
    pub(super) fn hints(&self, count: usize, online: NumaMask) -> Result<Option<Hints>, String> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let nodes = self.0.keys().fold(0, |all, mask| all | mask) & online;
        if nodes.count_ones() > MAX_NODES_PER_RESOURCE {
            return Err(format!(
                "a resource on more than {MAX_NODES_PER_RESOURCE} NUMA nodes cannot be aligned"
            ));
        }
        let mut hints = Hints { masks: Vec::new(), preferred_width: nodes.count_ones() };
        let subsets = std::iter::successors(Some(nodes), |mask| Some(mask.checked_sub(1)? & nodes));
        for mask in subsets.filter(|mask| *mask != 0) {
            let within = || self.0.iter().filter(|(own, _)| *own & mask != 0).map(|(_, counts)| counts);
            if within().map(|counts| counts.all).sum::<usize>() >= count {
                hints.preferred_width = hints.preferred_width.min(mask.count_ones());
            }
            let covers_reusable = self.0.iter().all(|(own, counts)| !counts.has_reusable || own & mask != 0);
            if covers_reusable && within().map(|counts| counts.available).sum::<usize>() >= count {
                hints.masks.push(mask);
            }
        }
        hints.masks.reverse();
        Ok(Some(hints))
    }
}
