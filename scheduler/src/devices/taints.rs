//! Device taints (KEP-5055): the DeviceTaintRules that add them to published devices, and their tolerations.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use client::{DeviceTaintRule, Object};
use k8s_openapi::api::core::v1::{Taint, Toleration};
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, DeviceToleration};

/// Whether the rule's taint forbids this allocation of a device.
pub(crate) fn forbids(rule: &DeviceTaintRule, result: &DeviceRequestAllocationResult) -> bool {
    rule.selects(&result.driver, &result.pool, &result.device)
        && !is_tolerated(&rule.spec.taint, result.tolerations.as_deref())
}

/// The pool that the rule's selector names, or the empty name.
fn pool_of(rule: &DeviceTaintRule) -> &str {
    rule.spec.device_selector.as_ref().and_then(|selector| selector.pool.as_deref()).unwrap_or_default()
}

/// The rules by their pool and name, so that those for one node's devices cost the other nodes nothing.
#[derive(Debug, Default)]
pub(crate) struct TaintRules(HashMap<String, BTreeMap<String, Arc<DeviceTaintRule>>>);

impl TaintRules {
    /// Applies a rule's addition, change or deletion.
    pub(crate) fn set(&mut self, old: Option<&DeviceTaintRule>, new: Option<Arc<DeviceTaintRule>>) {
        if let Some(old) = old
            && let Some(rules) = self.0.get_mut(pool_of(old))
        {
            rules.remove(old.name());
            if rules.is_empty() {
                self.0.remove(pool_of(old));
            }
        }

        if let Some(new) = new {
            self.0.entry(pool_of(&new).to_owned()).or_default().insert(new.name().to_owned(), new.clone());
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
