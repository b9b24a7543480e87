//! The health of a pod's devices, in `allocatedResourcesStatus` (KEP-4680).

use std::collections::BTreeMap;

use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceHealth, ResourceStatus};

use super::checkpoint::Record;
use super::{Devices, dra};
use crate::spec;

impl Devices {
    /// Sets `allocatedResourcesStatus` of the pod's regular containers.
    pub(crate) fn add_status(&self, pod: &Pod, status: &mut PodStatus) {
        let record = self.0.checkpoint.read();
        if !record.pods.contains_key(pod.uid())
            && !record.claims.values().any(|one| one.pods.contains(pod.uid()))
        {
            return;
        }
        for shown in status.container_statuses.iter_mut().flatten() {
            let container = spec::of(pod).containers.iter().find(|container| container.name == shown.name);
            let resources = container.map(|container| self.health(&record, pod, container));
            shown.allocated_resources_status = resources.filter(|resources| !resources.is_empty());
        }
    }

    fn health(&self, record: &Record, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        // By resource name and ID: the API server accepts neither twice.
        let mut found: BTreeMap<String, BTreeMap<String, (&str, Option<String>)>> = BTreeMap::new();
        for (resource, allocation) in
            record.container(pod.uid(), &container.name).iter().flat_map(|one| &one.devices)
        {
            let inventory = self.0.inventory.lock();
            let devices =
                allocation.ids.iter().map(|id| (id.clone(), (inventory.health(resource, id), None)));
            found.insert(resource.clone(), devices.collect());
        }
        for usage in dra::usages(pod, container).unwrap_or_default() {
            let Some((name, claim)) = usage.status_name.zip(record.claims.get(&usage.key)) else { continue };
            for device in claim.devices(usage.request) {
                let id = device.cdi.first().cloned().unwrap_or_else(|| device.id());
                found.entry(name.clone()).or_default().insert(id, self.0.drivers.health(device));
            }
        }
        let one = |(resource_id, (health, message)): (String, (&str, _))| ResourceHealth {
            resource_id,
            health: Some(health.to_owned()),
            message,
        };
        let all = found.into_iter();
        all.map(|(name, devices)| ResourceStatus {
            name,
            resources: Some(devices.into_iter().map(one).collect()),
        })
        .collect()
    }
}
