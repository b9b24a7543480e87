//! The devices that plugins report, and what the Node advertises of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::NodeStatus;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use proto::device_plugin::Device;
use tokio::time::Instant;

use super::endpoint::Plugin;
use crate::devices::AllocationError;
use crate::devices::topology::{Supply, mask};

/// How long the devices of a plugin that is gone stay in the capacity.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(300);
const HEALTHY: &str = "Healthy";

/// The resources of device plugins, by name.
#[derive(Default)]
pub(in crate::devices) struct Inventory(BTreeMap<String, Resource>);

#[derive(Default)]
struct Resource {
    /// By ID; `None` until a plugin has listed them to this kubelet.
    devices: Option<BTreeMap<String, Device>>,
    plugin: Option<Plugin>,
    /// Set while there is no plugin.
    disconnected_at: Option<Instant>,
}

impl Resource {
    fn healthy(&self) -> impl Iterator<Item = &String> {
        let devices = self.devices.iter().flatten();
        devices
            .filter(|(_, device)| self.disconnected_at.is_none() && device.health == HEALTHY)
            .map(|(id, _)| id)
    }
}

impl Inventory {
    /// The resources of an earlier kubelet, whose plugins are expected to register again.
    pub(in crate::devices) fn awaiting(names: BTreeSet<String>, now: Instant) -> Self {
        Self(
            names
                .into_iter()
                .map(|name| (name, Resource { disconnected_at: Some(now), ..Resource::default() }))
                .collect(),
        )
    }

    /// Whether a plugin provides the resource, or did within the grace period.
    pub(in crate::devices) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(in crate::devices) fn names(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }

    /// Registers a plugin, replacing any earlier one. Nothing is allocated until it has sent a list.
    pub(super) fn connect(&mut self, name: &str, plugin: Plugin) {
        let resource = self.0.entry(name.to_owned()).or_default();
        resource.disconnected_at.get_or_insert_with(Instant::now);
        if let Some(old) = resource.plugin.replace(plugin) {
            old.ended.cancel();
        }
    }

    /// Stores a plugin's device list; false if the plugin was replaced or nothing changed.
    pub(super) fn update(&mut self, name: &str, plugin: &Plugin, devices: Vec<Device>) -> bool {
        let Some(resource) = self.of_plugin(name, plugin) else { return false };
        let devices = Some(devices.into_iter().map(|device| (device.id.clone(), device)).collect());
        let has_changed = resource.disconnected_at.take().is_some() || resource.devices != devices;
        resource.devices = devices;
        has_changed
    }

    /// Marks a plugin as disconnected; false if it was replaced.
    pub(super) fn disconnect(&mut self, name: &str, plugin: &Plugin, now: Instant) -> bool {
        let Some(resource) = self.of_plugin(name, plugin) else { return false };
        (resource.plugin, resource.disconnected_at) = (None, Some(now));
        true
    }

    fn of_plugin(&mut self, name: &str, plugin: &Plugin) -> Option<&mut Resource> {
        self.0.get_mut(name).filter(|resource| resource.plugin.as_ref().is_some_and(|own| own.is(plugin)))
    }

    /// The plugin of a resource.
    pub(in crate::devices) fn plugin(&self, name: &str) -> Result<Plugin, String> {
        let plugin = self.0.get(name).and_then(|resource| resource.plugin.clone());
        plugin.ok_or_else(|| format!("the device plugin of {name} is not registered"))
    }

    /// The plugin of a resource with its healthy devices, of which there is at least one.
    pub(in crate::devices) fn healthy_devices(
        &self,
        name: &str,
    ) -> Result<(Plugin, BTreeSet<String>), AllocationError> {
        let Some(resource) = self.0.get(name).filter(|resource| resource.devices.is_some()) else {
            return Err(AllocationError::Transient(format!("cannot allocate unregistered device {name}")));
        };
        let healthy: BTreeSet<_> = resource.healthy().cloned().collect();
        let cause = format!("no healthy devices present; cannot allocate unhealthy devices {name}");
        match &resource.plugin {
            Some(plugin) if !healthy.is_empty() => Ok((plugin.clone(), healthy)),
            // The plugin is restarting.
            _ if resource.disconnected_at.is_some() => Err(AllocationError::Transient(cause)),
            _ => Err(AllocationError::Permanent(cause)),
        }
    }

    /// A device's health as a pod's status shows it.
    pub(in crate::devices) fn health(&self, name: &str, id: &str) -> &'static str {
        match self.0.get(name).filter(|resource| resource.disconnected_at.is_none()) {
            Some(resource) if resource.healthy().any(|healthy| healthy == id) => HEALTHY,
            Some(_) => "Unhealthy",
            None => "Unknown",
        }
    }

    /// Resource names and IDs of all healthy devices.
    pub(in crate::devices) fn all_healthy(&self) -> Vec<(String, String)> {
        let all = self.0.iter();
        all.flat_map(|(name, resource)| resource.healthy().map(move |id| (name.clone(), id.clone())))
            .collect()
    }

    /// The NUMA nodes that the plugin names for a device.
    pub(in crate::devices) fn numa_nodes(&self, name: &str, id: &str) -> Vec<i64> {
        let topology =
            self.0.get(name).and_then(|resource| resource.devices.as_ref()?.get(id)?.topology.as_ref());
        topology.iter().flat_map(|topology| &topology.nodes).map(|node| node.id).collect()
    }

    /// A resource's devices, for the topology manager. Fails as [`Self::healthy_devices`] does.
    pub(in crate::devices) fn supply(
        &self,
        name: &str,
        taken: &BTreeSet<String>,
        reusable: &BTreeSet<String>,
    ) -> Result<Supply, AllocationError> {
        let (_, healthy) = self.healthy_devices(name)?;
        let mut supply = Supply::default();
        for (id, _) in self.0[name].devices.iter().flatten() {
            let is_healthy = healthy.contains(id);
            supply.add(
                mask(self.numa_nodes(name, id)),
                is_healthy && !taken.contains(id),
                is_healthy && reusable.contains(id),
            );
        }
        Ok(supply)
    }

    /// Writes all devices as capacity and the healthy ones as allocatable. Past its grace period a
    /// resource is set to 0, and forgotten once `status` arrives with that; then the result is true.
    pub(in crate::devices) fn advertise(&mut self, status: &mut NodeStatus, now: Instant) -> bool {
        let before = self.0.len();
        self.0.retain(|name, resource| {
            let has_expired = resource.plugin.is_none()
                && resource.disconnected_at.is_some_and(|since| now >= since + STOP_GRACE_PERIOD);
            let all = if has_expired { 0 } else { resource.devices.as_ref().map_or(0, BTreeMap::len) };
            let set = |amounts: &mut Option<BTreeMap<String, Quantity>>, count: usize| {
                // Canonical form (1000 is 1k), or the status would always differ from the stored one.
                let text = count.to_string();
                let text = api::quantity::canonical(&text).unwrap_or(text);
                amounts.get_or_insert_default().insert(name.clone(), Quantity(text))
            };
            set(&mut status.allocatable, resource.healthy().count());
            let shown = set(&mut status.capacity, all);
            !has_expired || shown.is_some_and(|shown| shown.0 != "0")
        });
        self.0.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vanished_plugin_keeps_its_capacity_for_the_grace_period() {
        let (start, name) = (Instant::now(), "a.test/gpu");
        let device = Device { id: "0".to_owned(), health: HEALTHY.to_owned(), topology: None };
        let devices = Some([("0".to_owned(), device)].into());
        let resource = Resource { devices, plugin: None, disconnected_at: Some(start) };
        let mut inventory = Inventory([(name.to_owned(), resource)].into());
        let capacity = Some([("by.hand/dongle".to_owned(), Quantity("4".to_owned()))].into());
        let mut status = NodeStatus { capacity, ..NodeStatus::default() };
        for (after, capacity, is_known) in [(299, "1", true), (300, "0", true), (301, "0", false)] {
            inventory.advertise(&mut status, start + Duration::from_secs(after));
            assert_eq!(status.capacity.as_ref().unwrap()[name].0, capacity, "{after}");
            assert_eq!(status.allocatable.as_ref().unwrap()[name].0, "0");
            assert_eq!(inventory.contains(name), is_known, "{after}");
        }
        assert_eq!(status.capacity.unwrap()["by.hand/dongle"].0, "4");
    }
}
