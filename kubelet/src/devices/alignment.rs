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

/// The alignment of one pod's missing CPUs and devices.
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
        let (inner, pod) = (&self.devices.0, self.pod);
        let counts = container.map_or_else(|| self.peak(), |container| self.missing(container));
        let earlier = container.zip(draft.pods.get(pod.uid()));
        let mut requests = Vec::new();
        for (resource, count) in &counts {
            let supply = if let Some(policy) = inner.cpus.as_ref().filter(|_| resource == CPU) {
                let cpus =
                    earlier.map(|(container, own)| reusable(pod, container, own, |one| (*one.cpus).clone()));
                policy.supply(draft, &CpuSet::from_iter(cpus.unwrap_or_default()))
            } else {
                let reusable =
                    earlier.map(|(container, own)| reusable(pod, container, own, |one| ids(one, resource)));
                let taken: BTreeSet<_> = draft.assignments().flat_map(|one| ids(one, resource)).collect();
                inner.inventory.lock().supply(resource, &taken, &reusable.unwrap_or_default())?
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
    fn peak(&self) -> Counts {
        let (pod_spec, mut running, mut peak) = (spec::of(self.pod), Counts::new(), Counts::new());
        for (index, container) in spec::init_and_main(pod_spec).enumerate() {
            for (resource, count) in self.missing(container) {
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
