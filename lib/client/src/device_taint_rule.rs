//! The kind DeviceTaintRule (KEP-5055), which `k8s-openapi`'s 1.36 has only before v1.

use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
use serde::{Deserialize, Serialize};

crate::kind!(
    /// Adds a taint to the published devices that it selects.
    pub DeviceTaintRule, "resource.k8s.io" / "v1", "DeviceTaintRule", "devicetaintrules", ClusterResourceScope, {
    spec: DeviceTaintRuleSpec, status: DeviceTaintRuleStatus
});

/// The beta spec, with the taint type that ResourceSlices have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceTaintRuleSpec {
    /// An absent selector matches no device, and an empty one matches all.
    pub device_selector: Option<DeviceTaintSelector>,
    /// The taint of the selected devices.
    pub taint: DeviceTaint,
}

impl DeviceTaintRule {
    /// Whether the rule taints this device.
    pub fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        self.spec.device_selector.as_ref().is_some_and(|selector| {
            [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)]
                .into_iter()
                .all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == actual))
        })
    }
}
