//! Validation of `pods/resize`, which may change CPU and memory but not the QoS class (KEP-1287).

use serde_json::{Map, Value};

use super::field::{ErrorList, FieldCursor};
use crate::json::JsonExt;

const LISTS: [&str; 2] = ["containers", "initContainers"];
const SIDES: [&str; 2] = ["requests", "limits"];
const ONLY_CPU_AND_MEMORY: &str = "only cpu and memory resources are mutable";

pub(super) fn validate(pod: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let is_static = old["metadata"]["annotations"].get(crate::pod::MIRROR_ANNOTATION).is_some();
    if is_static || old["spec"]["os"]["name"] == "windows" {
        errs.clear();
        let what = if is_static { "static" } else { "windows" };
        return pod.forbidden(errs, &format!("{what} pods cannot be resized"));
    }
    let before = errs.len();
    let (spec, status, old) = (pod.field("spec"), &old["status"], &old["spec"]);
    let class = &status["qosClass"];
    if *class != crate::qos::class(spec.value) {
        spec.with_value(class).invalid(errs, "Pod QOS Class may not change as a result of resizing");
    }
    let mut running =
        status["containerStatuses"].items().iter().filter(|one| one["state"]["running"].is_object());
    if running.next().is_some_and(|one| one["resources"].is_null()) {
        spec.forbidden(errs, "Pod running on node without support for resize");
    }
    let mut rest = spec.value.clone();
    validate_pod_resources(&spec, old, &mut rest, errs);
    if report_reordering(&spec, old, errs) {
        return;
    }
    for name in ["initContainers", "containers"] {
        let containers = spec.field(name);
        for (container, old) in containers.items().zip(old[name].items()) {
            validate_no_removals(&container.field("resources"), &old["resources"], "resource", errs);
        }
    }
    for name in LISTS {
        let containers = rest.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten();
        let all = spec.field(name);
        for (index, (container, old)) in containers.zip(old[name].items()).enumerate() {
            let is_changed = !all.item(index).is_same_as(old);
            restore(container, old);
            let has_others = !all.item(index).with_value(container).is_same_as(old);
            if name == "containers" {
                if has_others {
                    spec.forbidden(errs, ONLY_CPU_AND_MEMORY);
                }
                continue;
            }
            let is_sidecar = container["restartPolicy"] == "Always";
            if has_others {
                let msg = "only cpu and memory resources for init or sidecar containers are mutable";
                all.item(index).forbidden(errs, msg);
            }
            let restarts = |policy: &&Value| policy["restartPolicy"] == "RestartContainer";
            for _ in container["resizePolicy"]
                .items()
                .iter()
                .filter(restarts)
                .filter(|_| is_changed && !is_sidecar)
            {
                let msg =
                    "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                all.item(index).forbidden(errs, msg);
            }
        }
    }
    if errs.len() == before && !spec.with_value(&rest).is_same_as(old) {
        spec.forbidden(errs, ONLY_CPU_AND_MEMORY);
    }
}

/// Validates the change of pod-level resources, and reverts it in `rest`.
fn validate_pod_resources(spec: &FieldCursor, old: &Value, rest: &mut Value, errs: &mut ErrorList) {
    let (resources, before) = (spec.field("resources"), &old["resources"]);
    let requests = |value: &Value| {
        SIDES.iter().any(|side| value[side].as_object().is_some_and(|amounts| !amounts.is_empty()))
    };
    if !requests(resources.value) && !requests(before) {
        return;
    }
    if !before.is_null() && !resources.is_set() {
        resources.forbidden(errs, "pod-level resources cannot be removed");
        return;
    }
    validate_no_removals(&resources, before, "pod-level resource", errs);
    restore(rest, old);
    if !resources.with_value(&rest["resources"]).is_same_as(before) {
        spec.forbidden(errs, "only cpu and memory resources are mutable at pod-level");
    }
}

/// Reports containers that were added, removed or reordered, and returns whether there were any.
fn report_reordering(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) -> bool {
    let before = errs.len();
    for name in LISTS {
        let (containers, old) = (spec.field(name), old[name].items());
        if containers.len() != old.len() {
            containers.forbidden(errs, &format!("{name} may not be added or removed on resize"));
            continue;
        }
        for (container, old) in containers.items().zip(old) {
            if container.value["name"] != old["name"] {
                let msg = format!("{name} may not be renamed or reordered on resize");
                container.field("name").forbidden(errs, &msg);
            }
        }
    }
    errs.len() > before
}

fn validate_no_removals(resources: &FieldCursor, old: &Value, what: &str, errs: &mut ErrorList) {
    for side in SIDES {
        let mut names = old[side].as_object().into_iter().flatten().map(|(name, _)| name);
        if names.any(|name| resources.value[side].get(name).is_none()) {
            resources.field(side).forbidden(errs, &format!("{what} {side} cannot be removed"));
        }
    }
}

/// Reverts the resizable resources to `old`. Resource claims count as changed, as they do upstream.
fn restore(object: &mut Value, old: &Value) {
    let mut resources = Map::new();
    for side in SIDES {
        let mut amounts = object["resources"][side].as_object().cloned().unwrap_or_default();
        for name in ["cpu", "memory"] {
            match old["resources"][side].get(name) {
                Some(amount) => amounts.insert(name.to_owned(), amount.clone()),
                None => amounts.remove(name),
            };
        }
        if !amounts.is_empty() {
            resources.insert(side.to_owned(), amounts.into());
        }
    }
    let is_new = resources.is_empty() && old["resources"].is_null();
    object["resources"] = if is_new { Value::Null } else { resources.into() };
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(resources: &Value) -> Value {
        let own = json!({"requests": {"cpu": "1", "memory": "1Gi"}});
        let spec = json!({"containers": [{"name": "c", "resources": own}], "resources": resources});
        json!({"apiVersion": "v1", "kind": "Pod", "spec": spec, "status": {"qosClass": "Burstable"}})
    }

    fn errors(new: &Value, old: &Value) -> Vec<String> {
        let mut errs = ErrorList::new();
        validate(&FieldCursor::root(&pod(new)), &pod(old), &mut errs);
        errs.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn pods_on_windows_cannot_be_resized() {
        let (mut old, mut errs) = (pod(&Value::Null), ErrorList::new());
        old["spec"]["os"] = json!({"name": "windows"});
        validate(&FieldCursor::root(&old), &old, &mut errs);
        assert!(errs[0].to_string().contains("windows pods cannot be resized"), "{errs:?}");
    }

    #[test]
    fn resources_of_the_whole_pod_can_be_added_and_changed_but_not_removed() {
        let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
        assert!(errors(&requests("2"), &Value::Null).is_empty());
        assert!(errors(&requests("2"), &requests("3")).is_empty());
        let rejected = errors(&Value::Null, &requests("2"));
        assert!(rejected[0].contains("pod-level resources cannot be removed"), "{rejected:?}");
        let pages = json!({"requests": {"cpu": "2", "hugepages-2Mi": "2Mi"}});
        let rejected = errors(&pages, &Value::Null);
        assert!(
            rejected[0].contains("only cpu and memory resources are mutable at pod-level"),
            "{rejected:?}"
        );
    }
}
