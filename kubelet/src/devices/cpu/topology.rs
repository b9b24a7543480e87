//! How logical CPUs form cores, NUMA nodes and sockets, and which of them to give out first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::CpuSet;
use crate::error::{Context, Result};
use crate::host::files::entries;

/// The online CPUs.
#[derive(Debug)]
pub(super) struct Topology {
    /// For each NUMA node of each socket, its cores; for each core, its threads.
    domains: Vec<Vec<CpuSet>>,
    pub(super) numa_nodes: BTreeMap<u32, CpuSet>,
    /// The groups that share a level 3 cache; empty if the kernel names none.
    caches: BTreeSet<CpuSet>,
}

impl Topology {
    /// Reads `/sys/devices/system/cpu`.
    pub(super) fn read(sysfs: &Path) -> Result<Self> {
        let read = |name: &str| {
            let file = sysfs.join(name);
            std::fs::read_to_string(&file).context(format!("cannot read {}", file.display()))
        };
        let online: CpuSet = read("online")?.parse()?;
        let mut domains: BTreeMap<_, BTreeSet<CpuSet>> = BTreeMap::new();
        let (mut numa_nodes, mut caches) = (BTreeMap::<u32, CpuSet>::new(), BTreeSet::new());
        for cpu in online.iter() {
            let siblings: CpuSet = read(&format!("cpu{cpu}/topology/thread_siblings_list"))?.parse()?;
            let socket = read(&format!("cpu{cpu}/topology/physical_package_id"))?.trim().parse::<i64>().ok();
            let numa = entries(&sysfs.join(format!("cpu{cpu}")))
                .find_map(|(name, _)| name.strip_prefix("node")?.parse::<u32>().ok());
            let core = siblings.within(&online);
            let node = numa_nodes.entry(numa.unwrap_or_default()).or_default();
            *node = node.with(&core);
            domains.entry((socket, numa)).or_default().insert(core);
            if let Ok(shared) = read(&format!("cpu{cpu}/cache/index3/shared_cpu_list")) {
                caches.insert(shared.parse::<CpuSet>()?.within(&online));
            }
        }
        Ok(Self { domains: domains.into_values().map(Vec::from_iter).collect(), numa_nodes, caches })
    }

    pub(super) fn cores(&self) -> impl Iterator<Item = &CpuSet> {
        self.domains.iter().flatten()
    }

    pub(super) fn all(&self) -> CpuSet {
        self.cores().flat_map(|core| core.iter().copied()).collect()
    }

    /// Chooses `count` of the `free` CPUs, or all if they are fewer. Prefers the fullest NUMA node that has enough,
    /// whole cores first, and then threads of partly used cores.
    pub(super) fn take(&self, free: &CpuSet, count: usize) -> CpuSet {
        let free_count =
            |cores: &[CpuSet]| cores.iter().map(|core| core.intersection(free).count()).sum::<usize>();
        let mut domains: Vec<&[CpuSet]> = self.domains.iter().map(Vec::as_slice).collect();
        domains.sort_by_key(|cores| match free_count(cores) {
            fits if fits >= count => (fits, Reverse(0)),
            less => (usize::MAX, Reverse(less)),
        });
        let mut taken = BTreeSet::new();
        for core in domains.iter().copied().flatten() {
            if core.is_subset(free) && taken.len() + core.len() <= count {
                taken.extend(core.iter().copied());
            }
        }
        for cores in domains {
            let mut cores: Vec<_> = cores.iter().collect();
            cores.sort_by_key(|core| core.is_subset(free));
            for cpu in cores.into_iter().flat_map(|core| core.intersection(free)) {
                if taken.len() < count {
                    taken.insert(*cpu);
                }
            }
        }
        taken.into_iter().collect()
    }

    /// Chooses CPUs in equal parts from as few NUMA nodes as possible, in multiples of `granularity`, and packs them
    /// if no even split exists. Upstream: `takeByTopologyNUMADistributed`.
    pub(super) fn take_distributed(&self, free: &CpuSet, count: usize, granularity: usize) -> CpuSet {
        let mut nodes: Vec<_> = self.numa_nodes.values().map(|cpus| cpus.within(free)).collect();
        // Taking from the emptiest nodes leaves the best balance.
        nodes.sort_by_key(|cpus| Reverse(cpus.len()));
        let groups = count / granularity;
        let split = |width: usize| {
            let mut shares = vec![groups / width * granularity; width];
            for _ in 0..groups % width {
                let left = |index: &usize| {
                    (Reverse(nodes[*index].len().saturating_sub(shares[*index])), shares[*index])
                };
                let emptiest = (0..width).min_by_key(left)?;
                shares[emptiest] += granularity;
            }
            let parts = nodes.iter().zip(shares).map(|(cpus, share)| self.take(cpus, share));
            Some(parts.fold(CpuSet::default(), |all, part| all.with(&part))).filter(|all| all.len() == count)
        };
        (1..=nodes.len().min(groups)).find_map(split).unwrap_or_else(|| self.take(free, count))
    }

    /// Chooses whole NUMA nodes, then whole level 3 caches, and the rest within one cache if any has enough. Fuller
    /// nodes and caches come first. Upstream: `takeUncoreCache`.
    pub(super) fn take_by_cache(&self, free: &CpuSet, count: usize) -> CpuSet {
        let mut caches: Vec<_> = self.caches.iter().collect();
        caches.sort_by_cached_key(|cache| {
            let node = self.numa_nodes.iter().find(|(_, cpus)| !cpus.is_disjoint(cache));
            (node.map(|(id, cpus)| (cpus.within(free).len(), *id)), cache.within(free).len())
        });
        let (mut left, mut needed) = (free.clone(), count);
        for whole in self.numa_nodes.values().chain(caches.iter().copied()) {
            if whole.len() <= needed && whole.is_subset(&left) {
                (left, needed) = (left.without(whole), needed - whole.len());
            }
        }
        let cache = caches.iter().map(|cache| cache.within(&left)).find(|cpus| cpus.len() >= needed);
        free.without(&left).with(&self.take(cache.as_ref().unwrap_or(&left), needed))
    }
}

/// A sysfs with two NUMA nodes of two cores with two threads; CPU `n` shares a core with `n + 4`.
#[cfg(test)]
pub(in crate::devices) fn test_sysfs() -> tempfile::TempDir {
    sysfs_with(2, 2, 2)
}

/// A sysfs with one socket for each NUMA node, and two threads for each core.
#[cfg(test)]
fn sysfs_with(nodes: u32, cores_per_node: u32, cores_per_cache: u32) -> tempfile::TempDir {
    let (sysfs, cores) = (tempfile::tempdir().unwrap(), nodes * cores_per_node);
    let write = |name: String, text: String| {
        let file = sysfs.path().join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text + "\n").unwrap();
    };
    write("online".to_owned(), format!("0-{}", 2 * cores - 1));
    for cpu in 0..2 * cores {
        let sharing = |size: u32| {
            CpuSet::from_iter((0..2 * cores).filter(|other| other % cores / size == cpu % cores / size))
        };
        let node = cpu % cores / cores_per_node;
        write(format!("cpu{cpu}/topology/thread_siblings_list"), sharing(1).to_string());
        write(format!("cpu{cpu}/topology/physical_package_id"), node.to_string());
        write(format!("cpu{cpu}/cache/index3/shared_cpu_list"), sharing(cores_per_cache).to_string());
        write(format!("cpu{cpu}/node{node}"), String::new());
        write(format!("node{node}"), String::new());
    }
    sysfs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_cores_of_one_socket_come_first() {
        let topology = Topology::read(test_sysfs().path()).unwrap();
        for (free, count, expected, why) in [
            ("0-7", 1, "0", "the lowest"),
            ("0-7", 2, "0,4", "a whole core"),
            ("1-7", 1, "4", "the rest of a broken core"),
            ("1-7", 2, "1,5", "a whole core of the fuller socket"),
            ("1-7", 3, "1,4-5", "all that the fuller socket has"),
            ("1-7", 4, "2-3,6-7", "the socket that has enough"),
            ("1-7", 6, "1-3,5-7", "whole cores of both sockets"),
            ("1,2", 3, "1-2", "too few"),
        ] {
            assert_eq!(topology.take(&free.parse().unwrap(), count).to_string(), expected, "{why}");
        }
    }

    /// The expected sets are those of upstream's `TestTakeByTopologyNUMADistributed`.
    #[test]
    fn cpus_are_distributed_across_numa_nodes_as_upstream() {
        let topology = Topology::read(sysfs_with(4, 10, 10).path()).unwrap();
        let uneven = "0-8,10-18,20-48,50-58,60-79";
        for (free, count, granularity, expected) in [
            ("0-79", 26, 1, "0-6,10-16,40-45,50-55"),
            ("0-79", 26, 2, "0-6,10-15,40-46,50-55"),
            (uneven, 62, 1, "0-7,10-17,20-27,30-37,40-46,50-56,60-67,70-77"),
            (uneven, 62, 2, "0-7,10-16,20-27,30-37,40-47,50-56,60-67,70-77"),
            (
                "0-3,10-13,20-23,30-36,40-43,50-53,60-63,70-76",
                34,
                1,
                "0-3,10-13,20-23,30-34,40-43,50-53,60-63,70-74",
            ),
        ] {
            assert_eq!(
                topology.take_distributed(&free.parse().unwrap(), count, granularity).to_string(),
                expected
            );
        }
    }

    #[test]
    fn cpus_span_few_caches() {
        let topology = Topology::read(sysfs_with(1, 12, 4).path()).unwrap();
        for (free, count, expected, why) in [
            ("2-11,14-23", 4, "2-3,14-15", "the fullest cache"),
            ("2-11,14-23", 6, "4-6,16-18", "a cache that has enough"),
            ("2-11,14-23", 10, "2,4-7,14,16-19", "a whole cache and a part"),
            ("3-4,15-16", 4, "3-4,15-16", "no cache has enough"),
        ] {
            assert_eq!(topology.take_by_cache(&free.parse().unwrap(), count).to_string(), expected, "{why}");
        }
    }
}
