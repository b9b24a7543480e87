//! Gathers what a container or a pod requests of CPUs and devices, for the topology manager. Upstream: its scopes.

use std::collections::{BTreeMap, BTreeSet};

use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod};

use super::cpu::CpuSet;
use super::state::{Assignment, DeviceState};
use super::topology::{NumaMask, TopologyManager};
use super::{AllocationError, DeviceManager, ids, reusable};
use crate::spec;

const CPU: &str = "cpu";

/// Counts of exclusive CPUs and devices, by resource name.
type Counts = BTreeMap<String, usize>;

/// The alignment of one pod's missing CPUs and devices, with each other and with those that it holds.
pub(super) struct Alignment<'a> {
    pub(super) devices: &'a DeviceManager,
    pub(super) manager: &'a TopologyManager,
    pub(super) pod: &'a Pod,
}

impl Alignment<'_> {
    /// The NUMA nodes for one container, or without one for the whole pod.
    pub(super) fn affinity(
        &self,
        draft: &DeviceState,
        container: Option<&Container>,
    ) -> Result<Option<NumaMask>, AllocationError> {
        let inner = &self.devices.0;
        if container.is_some_and(|container| self.missing(container).is_empty()) {
            return Ok(None);
        }
        let counts = container.map_or_else(|| self.peak(draft), |container| self.requested(draft, container));
        let mut requests = Vec::new();
        for (resource, count) in &counts {
            let supply = if let Some(policy) = inner.cpus.as_ref().filter(|_| resource == CPU) {
                let cpus = self.own(draft, container, |one| (*one.cpus).clone());
                policy.supply(draft, &CpuSet::from_iter(cpus))
            } else {
                let own = self.own(draft, container, |one| ids(one, resource));
                let taken: BTreeSet<_> = draft.assignments().flat_map(|one| ids(one, resource)).collect();
                inner.inventory.lock().supply(resource, &taken, &own)?
            };
            requests.push((*count, supply));
        }
        let mut affinity = self.manager.affinity(&requests);
        if let Err(AllocationError::Affinity { is_transient }) = &mut affinity {
            let competes = |one: &Assignment| {
                counts.keys().any(|name| {
                    if name == CPU { !one.cpus.is_empty() } else { one.devices.contains_key(name) }
                })
            };
            *is_transient = self.devices.is_any_leaving(draft.holders(competes));
        }
        affinity
    }

    /// The CPUs or devices that every hint must cover: those held already, or else those left by init containers.
    fn own<T: Ord>(
        &self,
        draft: &DeviceState,
        container: Option<&Container>,
        of: impl Fn(&Assignment) -> BTreeSet<T>,
    ) -> BTreeSet<T> {
        let Some(own) = draft.pods.get(self.pod.uid()) else { return BTreeSet::new() };
        let Some(container) = container else { return own.values().flat_map(of).collect() };
        let held = own.get(&container.name).map(&of).filter(|held| !held.is_empty());
        held.unwrap_or_else(|| reusable(self.pod, container, own, of))
    }

    /// What a container holds, and what it lacks.
    fn requested(&self, draft: &DeviceState, container: &Container) -> Counts {
        let mut counts = self.missing(container);
        if let Some(held) = draft.container(self.pod.uid(), &container.name) {
            counts.extend(held.devices.iter().map(|(name, one)| (name.clone(), one.ids.len())));
            counts.extend((!held.cpus.is_empty()).then(|| (CPU.to_owned(), held.cpus.len())));
        }
        counts
    }

    fn missing(&self, container: &Container) -> Counts {
        let cpus = (CPU.to_owned(), self.devices.missing_cpus(self.pod, container));
        self.devices
            .missing_devices(self.pod, container)
            .into_iter()
            .chain([cpus])
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    /// The most that the pod's containers hold at any one time.
    fn peak(&self, draft: &DeviceState) -> Counts {
        let (pod_spec, mut running, mut peak) = (spec::of(self.pod), Counts::new(), Counts::new());
        for (index, container) in spec::init_and_main(pod_spec).enumerate() {
            for (resource, count) in self.requested(draft, container) {
                let held = running.entry(resource.clone()).or_default();
                let total = held.saturating_add(count);
                if index >= spec::init_containers(pod_spec).len() || spec::is_sidecar(container) {
                    *held = total;
                }
                let peak = peak.entry(resource).or_default();
                *peak = total.max(*peak);
            }
        }
        peak
    }
}
