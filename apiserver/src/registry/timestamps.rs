//! Timestamps that the server sets in PersistentVolumes, CSRs, ResourceSlices and DeviceTaintRules.

use std::collections::HashMap;

use api::json::JsonExt;
use serde_json::Value;

use crate::clock::now;

/// Sets a PersistentVolume's `lastPhaseTransitionTime`.
pub(super) fn phase(new: &mut Value, old: &Value) {
    let (field, before) = ("lastPhaseTransitionTime", &old["status"]);
    let changed = old.is_null() || new["status"]["phase"] != before["phase"];
    let time = &mut new["status"][field];
    if changed && (time.is_null() || *time == before[field]) {
        *time = now().into();
    } else if time.is_null() {
        time.clone_from(&before[field]);
    }
}

/// Defaults `lastUpdateTime` and `lastTransitionTime` of a CSR's conditions.
pub(super) fn conditions(new: &mut Value, old: &Value) {
    let before = old["status"]["conditions"].items();
    let Some(conditions) = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut) else {
        return;
    };
    // Reversed, so that the first of equal ones counts.
    let before: HashMap<_, _> =
        before.iter().rev().map(|old| ((&old["type"], &old["status"]), old)).collect();
    for condition in conditions {
        if condition["lastUpdateTime"].is_null() {
            condition["lastUpdateTime"] = now().into();
        }
        if condition["lastTransitionTime"].is_null() {
            let known = before
                .get(&(&condition["type"], &condition["status"]))
                .map(|old| old["lastTransitionTime"].clone());
            condition["lastTransitionTime"] =
                known.filter(|time| !time.is_null()).unwrap_or_else(|| now().into());
        }
    }
}

/// Defaults `timeAdded` of device taints.
pub(super) fn taints(new: &mut Value, _old: &Value) {
    let devices = new.pointer_mut("/spec/devices").and_then(Value::as_array_mut).into_iter().flatten();
    let taints = devices.filter_map(|device| device.get_mut("taints")?.as_array_mut()).flatten();
    for taint in taints.filter(|taint| taint["timeAdded"].is_null()) {
        taint["timeAdded"] = now().into();
    }
}

/// Defaults `timeAdded` of a DeviceTaintRule's taint. Tolerations count from it, so a new effect renews it, unless the
/// client sets another time.
pub(super) fn rule_taint(new: &mut Value, old: &Value) {
    let before = &old["spec"]["taint"];
    let taint = &mut new["spec"]["taint"];
    let is_renewed = taint["effect"] != before["effect"] && taint["timeAdded"] == before["timeAdded"];
    if is_renewed || taint["timeAdded"].is_null() {
        taint["timeAdded"] = now().into();
    }
}
