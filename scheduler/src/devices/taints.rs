//! Device taints (KEP-5055): the DeviceTaintRules that add them to published devices, and their tolerations.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use client::Object;
use k8s_openapi::api::core::v1::{Taint, Toleration};
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, DeviceToleration};
use k8s_openapi::api::resource::v1beta2::DeviceTaintSelector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::{Deserialize, Serialize};

/// What the scheduler reads of a DeviceTaintRule. k8s-openapi's 1.36 has the kind only before v1.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct DeviceTaintRule {
    metadata: ObjectMeta,
    pub(crate) spec: RuleSpec,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RuleSpec {
    /// An absent selector matches no device, and an empty one matches all.
    device_selector: Option<DeviceTaintSelector>,
    taint: DeviceTaint,
}

impl DeviceTaintRule {
    /// Whether the rule's taint forbids this allocation of a device.
    pub(crate) fn forbids(&self, result: &DeviceRequestAllocationResult) -> bool {
        let taint = self.taint_of(&result.driver, &result.pool, &result.device);
        taint.is_some_and(|taint| !is_tolerated(taint, result.tolerations.as_deref()))
    }

    /// The rule's taint, if the rule selects the device.
    pub(super) fn taint_of(&self, driver: &str, pool: &str, device: &str) -> Option<&DeviceTaint> {
        let selector = self.spec.device_selector.as_ref()?;
        let criteria = [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)];
        let is_selected =
            criteria.iter().all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == *actual));
        is_selected.then_some(&self.spec.taint)
    }

    /// The pool that the selector names, or the empty name.
    fn pool(&self) -> &str {
        self.spec.device_selector.as_ref().and_then(|selector| selector.pool.as_deref()).unwrap_or_default()
    }
}

impl Resource for DeviceTaintRule {
    const API_VERSION: &'static str = "resource.k8s.io/v1";
    const GROUP: &'static str = "resource.k8s.io";
    const KIND: &'static str = "DeviceTaintRule";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "devicetaintrules";
    type Scope = ClusterResourceScope;
}

impl Metadata for DeviceTaintRule {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The rules by their pool and name, so that those for one node's devices cost the other nodes nothing.
#[derive(Debug, Default)]
pub(crate) struct TaintRules(HashMap<String, BTreeMap<String, Arc<DeviceTaintRule>>>);

impl TaintRules {
    /// Applies a rule's addition, change or deletion.
    pub(crate) fn set(&mut self, old: Option<&DeviceTaintRule>, new: Option<Arc<DeviceTaintRule>>) {
        if let Some(old) = old
            && let Some(rules) = self.0.get_mut(old.pool())
        {
            rules.remove(old.name());
            if rules.is_empty() {
                self.0.remove(old.pool());
            }
        }

        if let Some(new) = new {
            self.0.entry(new.pool().to_owned()).or_default().insert(new.name().to_owned(), new.clone());
        }
    }

    /// The rules that may select devices of a pool with this name.
    pub(super) fn for_pool(&self, pool: &str) -> Vec<&DeviceTaintRule> {
        let groups = [self.0.get(pool), self.0.get("")].into_iter().flatten();
        groups.flat_map(BTreeMap::values).map(Arc::as_ref).collect()
    }
}

/// Whether a request with these tolerations may get a device with this taint. An unknown effect counts as `None`.
pub(super) fn is_tolerated(taint: &DeviceTaint, tolerations: Option<&[DeviceToleration]>) -> bool {
    if !matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute") {
        return true;
    }

    let DeviceTaint { effect, key, value, .. } = taint.clone();
    let taint = Taint { effect, key, value, time_added: None };
    tolerations.unwrap_or_default().iter().cloned().any(|toleration| {
        let DeviceToleration { effect, key, operator, toleration_seconds, value } = toleration;
        api::node::tolerates(&Toleration { effect, key, operator, toleration_seconds, value }, &taint)
    })
}
