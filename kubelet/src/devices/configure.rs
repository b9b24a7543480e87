//! Puts a container's devices and CPUs into the configuration that the runtime gets.

use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod};

use super::admit::Denial;
use super::checkpoint::{self, Allocation};
use super::edits::Edits;
use super::{Devices, cdi, dra};
use crate::cri::message::ContainerConfig;

/// CRI's value for no CPU quota.
const UNLIMITED: i64 = -1;

impl Devices {
    /// Adds device nodes, mounts, variables, annotations, CDI devices and the cpuset, and calls
    /// `PreStartContainer`. The error is for the pod's owner; a later call may succeed.
    pub(crate) async fn configure(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut ContainerConfig,
    ) -> Result<(), String> {
        // The pod is older than the plugin.
        if !self.missing_devices(pod, container).is_empty() {
            self.admit(pod).await.map_err(|rejection| rejection.message)?;
        }
        let record = self.0.checkpoint.read();
        let assignment = record.container(pod.uid(), &container.name).cloned().unwrap_or_default();
        for (resource, mut allocation) in assignment.devices {
            if allocation.boot_id != self.0.boot_id {
                allocation = self.reallocate(pod, container, &resource, allocation).await?;
            }
            if allocation.pre_start {
                let plugin = self.0.inventory.lock().plugin(&resource)?;
                plugin.pre_start(&allocation.ids).await?;
            }
            allocation.edits.apply(config);
        }
        for usage in dra::usages(pod, container)? {
            let claim = record.claims.get(&usage.key).filter(|claim| claim.pods.contains(pod.uid()));
            let claim = claim.ok_or_else(|| format!("ResourceClaim {} is not prepared", usage.key))?;
            let cdi = claim.devices(usage.request).flat_map(|device| device.cdi.clone()).collect();
            Edits { cdi, ..Edits::default() }.apply(config);
        }
        if let Some(runtime) = &self.0.runtime {
            cdi::resolve_unless_supported(&**runtime, &self.0.cdi_directories, config).await?;
        }
        if let Some(policy) = &self.0.cpus {
            let resources = config.linux.get_or_insert_default().resources.get_or_insert_default();
            resources.cpuset_cpus =
                policy.cpuset(&self.0.checkpoint.read(), pod.uid(), &container.name).to_string();
            // The cpuset is the limit; a quota on top would only throttle.
            if !assignment.cpus.is_empty() {
                resources.cpu_quota = UNLIMITED;
            }
        }
        Ok(())
    }

    /// After a reboot the container keeps its devices, but the plugin must set them up again.
    async fn reallocate(
        &self,
        pod: &Pod,
        container: &Container,
        resource: &str,
        old: Allocation,
    ) -> Result<Allocation, String> {
        let offer = self.0.inventory.lock().offer(resource);
        let (plugin, healthy) = offer
            .map_err(|(Denial::NotYet(cause) | Denial::Never(cause) | Denial::Unaligned(cause))| cause)?;
        if !old.ids.is_subset(&healthy) {
            return Err(format!(
                "previously allocated devices are no longer healthy; cannot allocate unhealthy devices {resource}"
            ));
        }
        let new = plugin.allocate(old.ids, &self.0.boot_id).await?;
        let stored = self.0.checkpoint.update(|record| {
            let assignment = record.pods.get_mut(pod.uid())?.get_mut(&container.name)?;
            assignment.devices.insert(resource.to_owned(), new.clone())
        });
        stored.map_err(checkpoint::unsaved)?;
        Ok(new)
    }
}
