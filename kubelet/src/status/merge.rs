//! Merges the generated status with the stored one, and computes the patch. Upstream: `mergePodStatus`.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{by_name, conditions, disruption, restart_all};
use crate::spec::{self, Role, is_terminal_phase, mirror};

/// The status to store. Other writers' conditions are kept. While containers may still run, the pod takes no
/// terminal phase, or its resources would count as free. A stored terminal phase stays, except on a mirror, whose
/// static pod may run again.
pub(crate) fn merge_with_stored(pod: &Pod, generated: &PodStatus, may_run: bool) -> PodStatus {
    let api = pod.status.clone().unwrap_or_default();
    let mut status = generated.clone();
    if let Some(pod_spec) = &pod.spec {
        keep_final_states(pod_spec, &api, &mut status);
    }
    let foreign =
        api.conditions.iter().flatten().filter(|condition| !conditions::is_kubelet_owned(&condition.type_));
    let own = generated
        .conditions
        .iter()
        .flatten()
        .filter(|condition| conditions::is_kubelet_owned(&condition.type_));
    status.conditions = Some(foreign.chain(own).cloned().collect());
    disruption::carry_over(generated, &mut status);
    status.resource_claim_statuses.clone_from(&api.resource_claim_statuses);
    status.extended_resource_claim_status.clone_from(&api.extended_resource_claim_status);
    status.node_allocatable_resource_claim_statuses.clone_from(&api.node_allocatable_resource_claim_statuses);
    status.nominated_node_name.clone_from(&api.nominated_node_name);
    status.resize.clone_from(&api.resize);
    // The class is immutable, and a mirror pod may have got it by the rules of another release.
    status.qos_class = api.qos_class.or(status.qos_class);
    status.start_time = api.start_time.or(status.start_time);
    let keeps_phase = if is_terminal_phase(api.phase.as_deref()) {
        status.phase != api.phase && !mirror::is_mirror(pod)
    } else {
        may_run && is_terminal_phase(status.phase.as_deref())
    };
    if keeps_phase {
        status.phase = api.phase;
        status.reason = api.reason;
        status.message = api.message;
    }
    status
}

/// The API server rejects the whole status if a container that ended for good runs again, as an init
/// container does in a new sandbox. Its stored result stays until there is a new one.
fn keep_final_states(pod_spec: &PodSpec, stored: &PodStatus, status: &mut PodStatus) {
    let (stored, restarts_all) = (by_name(stored), restart_all::is_possible(pod_spec));
    let containers: HashMap<_, _> =
        spec::all_containers(pod_spec).map(|(role, one)| (one.name.clone(), (role, one))).collect();
    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    for generated in lists.into_iter().flatten().flatten() {
        if generated.state.as_ref().is_none_or(|state| state.terminated.is_none())
            && let Some(old) = stored.get(generated.name.as_str()).copied()
            && let Some(exit) = old.state.as_ref().and_then(|state| state.terminated.as_ref())
            && let Some((role, container)) = containers.get(&generated.name)
            && (*role == Role::Ephemeral
                || !(restarts_all || spec::should_restart(container, pod_spec, exit.exit_code)))
        {
            generated.clone_from(old);
        }
    }
}

/// The patch of the status subresource, of a pod or node, that turns `old` into `new`; `None` if they
/// are the same. It names the uid, so that it cannot hit a newer object of the same name.
pub(crate) fn patch<S: Serialize>(uid: &str, old: &S, new: &S) -> Option<Value> {
    let json = |status: &S| serde_json::to_value(status).expect("API types have string keys only");
    let (Value::Object(old), Value::Object(new)) = (json(old), json(new)) else { return None };
    let mut changes = Map::new();
    for name in old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))) {
        let (before, after) = (old.get(name), new.get(name));
        if before == after {
            continue;
        }
        match merge_key(name) {
            // Their key is not unique: a node has an address of each family.
            _ if name == "addresses" => {
                let all = std::iter::once(json!({"$patch": "replace"})).chain(items(after).iter().cloned());
                changes.insert(name.clone(), all.collect());
            }
            Some(key) => patch_keyed_list(&mut changes, name, key, items(before), items(after)),
            None => {
                changes.insert(name.clone(), difference(before, after));
            }
        }
    }
    (!changes.is_empty()).then(|| json!({"metadata": {"uid": uid}, "status": changes}))
}

/// The lists of a status that merge by a key; the others are replaced.
fn merge_key(name: &str) -> Option<&'static str> {
    match name {
        "conditions" => Some("type"),
        "podIPs" | "hostIPs" => Some("ip"),
        _ => None,
    }
}

fn items(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The first item for each value of the key.
fn by_key<'a>(list: &'a [Value], key: &str) -> HashMap<Option<&'a str>, &'a Value> {
    list.iter().rev().map(|item| (item[key].as_str(), item)).collect()
}

fn patch_keyed_list(changes: &mut Map<String, Value>, name: &str, key: &str, old: &[Value], new: &[Value]) {
    let (old_items, new_items) = (by_key(old, key), by_key(new, key));
    let mut items = Vec::new();
    for item in new {
        let before = old_items.get(&item[key].as_str()).copied();
        if before != Some(item) {
            let mut change = difference(before, Some(item));
            change[key] = item[key].clone();
            items.push(change);
        }
    }
    for item in old.iter().filter(|item| !new_items.contains_key(&item[key].as_str())) {
        items.push(json!({"$patch": "delete", key: item[key]}));
    }
    let order: Vec<_> = new.iter().map(|item| json!({key: item[key]})).collect();
    changes.insert(format!("$setElementOrder/{name}"), Value::Array(order));
    if !items.is_empty() {
        changes.insert(name.to_owned(), Value::Array(items));
    }
}

/// A merge patch from one value to the other: objects by their fields, anything else as a whole.
fn difference(old: Option<&Value>, new: Option<&Value>) -> Value {
    match (old, new) {
        (_, None) => Value::Null,
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            let gone = old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
            let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
            let changed = changed.map(|(key, value)| (key.clone(), difference(old.get(key), Some(value))));
            Value::Object(gone.chain(changed).collect())
        }
        (_, Some(new)) => new.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(value: Value) -> PodStatus {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_patch_holds_what_changed_and_removes_what_is_gone() {
        let old = status(json!({"phase": "Pending", "conditions": [
            {"type": "Ready", "status": "False", "reason": "ContainersNotReady"}, {"type": "PodScheduled", "status": "True"}]}));
        let new = status(json!({"phase": "Running", "conditions": [
            {"type": "Ready", "status": "True"}, {"type": "PodScheduled", "status": "True"}]}));
        let expected = json!({"metadata": {"uid": "u"}, "status": {
            "phase": "Running",
            "$setElementOrder/conditions": [{"type": "Ready"}, {"type": "PodScheduled"}],
            "conditions": [{"type": "Ready", "status": "True", "reason": null}]}});
        assert_eq!(patch("u", &old, &new), Some(expected));
        assert_eq!(patch("u", &new, &new), None);
    }

    #[test]
    fn a_pod_that_may_still_run_takes_no_final_phase() {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {}, "status": {"phase": "Running", "conditions": [
            {"type": "example.com/gate", "status": "True"}]}}))
            .unwrap();
        let generated = status(json!({"phase": "Failed", "reason": "DeadlineExceeded"}));
        let early = merge_with_stored(&pod, &generated, true);
        assert_eq!((early.phase.as_deref(), early.reason), (Some("Running"), None));
        assert_eq!(early.conditions.unwrap()[0].type_, "example.com/gate");
        assert_eq!(merge_with_stored(&pod, &generated, false).phase.as_deref(), Some("Failed"));
    }

    #[test]
    fn a_patch_keeps_the_qos_class_and_unknown_fields() {
        let stored = |phase| {
            json!({"metadata": {"uid": "u"}, "status": {"phase": phase, "qosClass": "Guaranteed", "later": 1,
                "conditions": [{"type": "example.com/gate", "status": "True", "later": 2}]}})
        };
        let pod: Pod = serde_json::from_value(stored("Pending")).unwrap();
        let merged =
            merge_with_stored(&pod, &status(json!({"phase": "Running", "qosClass": "Burstable"})), true);

        let patch = patch("u", pod.status.as_ref().unwrap(), &merged).unwrap();
        let schema = &api::resource::find("", "v1", "pods").unwrap().schema;
        assert_eq!(api::patch::strategic(&stored("Pending"), &patch, schema).unwrap(), stored("Running"));
    }
}
