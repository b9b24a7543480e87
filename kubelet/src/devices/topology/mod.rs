//! The topology manager: chooses the NUMA nodes from which exclusive CPUs and devices are allocated. Upstream:
//! `cm/topologymanager`.

mod hints;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::flags::{DEFAULT_MAX_NUMA_NODES, TopologyOption, TopologyPolicy, TopologyScope};
use super::{AllocationError, Flags};
use crate::host::files::entries;
use hints::Hints;

pub(super) use hints::{NumaMask, Supply, mask};

/// Where the kernel describes the NUMA nodes.
pub(super) const SYSFS: &str = "/sys/devices/system/node";
/// How many of a resource's narrowest hints `best-effort` intersects with another's: all, up to 9 NUMA nodes.
const MAX_MERGED_HINTS: usize = 512;

/// A policy other than `none`, on this machine.
#[derive(Debug)]
pub(super) struct TopologyManager {
    policy: TopologyPolicy,
    pub(super) scope: TopologyScope,
    online: NumaMask,
    /// The distance of each pair of nodes; empty without `prefer-closest-numa-nodes`.
    distances: Vec<(NumaMask, u64)>,
}

impl TopologyManager {
    /// `None` for the policy `none`. The error says why the policy cannot work on this machine.
    pub(super) fn new(flags: &Flags, sysfs: &Path) -> Result<Option<Self>, String> {
        let (policy, scope) = (flags.topology_manager_policy, flags.topology_manager_scope);
        if policy == TopologyPolicy::None {
            return Ok(None);
        }
        let (mut prefers_closest, mut max_nodes) = (false, DEFAULT_MAX_NUMA_NODES);
        for option in &flags.topology_manager_policy_options {
            match *option {
                TopologyOption::PreferClosestNumaNodes(on) => prefers_closest = on,
                TopologyOption::MaxAllowableNumaNodes(max) => max_nodes = max,
            }
        }
        let nodes: BTreeMap<u32, _> = entries(sysfs)
            .filter_map(|(name, path)| Some((name.strip_prefix("node")?.parse().ok()?, path)))
            .collect();
        if nodes.len() > max_nodes {
            return Err(format!(
                "the machine has {} NUMA nodes, and max-allowable-numa-nodes is {max_nodes}",
                nodes.len()
            ));
        }
        if let Some(node) = nodes.keys().find(|node| **node >= NumaMask::BITS) {
            return Err(format!("the machine has a NUMA node {node}, and only 0 to 63 are supported"));
        }
        let mut distances = Vec::new();
        for (from, directory) in nodes.iter().filter(|_| prefers_closest) {
            let file = directory.join("distance");
            let text = std::fs::read_to_string(&file)
                .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
            let row = text.split_whitespace().map_while(|word| word.parse::<u64>().ok());
            distances.extend(nodes.keys().map(|to| mask([*from, *to])).zip(row));
        }
        // A kernel without NUMA support lists no node.
        let online = mask(nodes.into_keys()).max(1);
        Ok(Some(Self { policy, scope, online, distances }))
    }

    /// The NUMA nodes that serve these counts of these resources best; `None` if any will do.
    pub(super) fn affinity(&self, requests: &[(usize, Supply)]) -> Result<Option<NumaMask>, AllocationError> {
        let hints =
            requests.iter().filter_map(|(count, supply)| supply.hints(*count, self.online).transpose());
        let hints = hints.collect::<Result<Vec<_>, _>>().map_err(AllocationError::Permanent)?;
        let Some(first) = hints.first() else { return Ok(None) };
        let preferred = first.masks.iter().copied().filter(|mask| hints.iter().all(|one| one.prefers(*mask)));
        match (self.policy, preferred.min_by_key(|mask| self.cost(*mask))) {
            (TopologyPolicy::BestEffort, None) => Ok(self.compromise(&hints)),
            (policy, Some(mask)) if policy != TopologyPolicy::SingleNumaNode || mask.is_power_of_two() => {
                Ok(Some(mask))
            }
            _ => Err(AllocationError::Affinity { is_transient: false }),
        }
    }

    /// The intersection of one hint for each resource that is as wide as the most scattered resource needs. Failing
    /// that, the widest below that width, or else the narrowest above it.
    fn compromise(&self, hints: &[Hints]) -> Option<NumaMask> {
        let narrowest = |mut masks: Vec<NumaMask>| {
            masks.sort_by_key(|mask| mask.count_ones());
            masks.truncate(MAX_MERGED_HINTS);
            masks
        };
        let (mut merged, mut needed) = (vec![self.online], 0);
        for masks in hints.iter().map(|one| narrowest(one.masks.clone())).filter(|masks| !masks.is_empty()) {
            needed = needed.max(masks[0].count_ones());
            let pairs: BTreeSet<_> =
                narrowest(merged).iter().flat_map(|one| masks.iter().map(move |other| one & other)).collect();
            merged = pairs.into_iter().filter(|mask| *mask != 0).collect();
        }
        merged.into_iter().min_by_key(|mask| {
            (mask.count_ones() > needed, mask.count_ones().abs_diff(needed), self.cost(*mask))
        })
    }

    /// Orders masks of one width: by the distances among their nodes, then lower nodes first.
    fn cost(&self, mask: NumaMask) -> (u64, NumaMask) {
        let within = self.distances.iter().filter(|(pair, _)| pair & !mask == 0);
        (within.map(|(_, distance)| distance).sum(), mask)
    }
}
