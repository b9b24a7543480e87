//! What `pods/resize` may change: CPU and memory, never the class of service (KEP-1287).

use serde_json::{Map, Value};

use super::at::{At, Faults};

const LISTS: [&str; 2] = ["containers", "initContainers"];
const SIDES: [&str; 2] = ["requests", "limits"];
const PLAIN: &str = "only cpu and memory resources are mutable";

/// Checks a pod that asks for other resources.
pub(super) fn check(pod: &At<'_, '_>, old: &Value, faults: &mut Faults) {
    let is_static = old["metadata"]["annotations"].get("kubernetes.io/config.mirror").is_some();
    if is_static || old["spec"]["os"]["name"] == "windows" {
        faults.clear();
        let what = if is_static { "static" } else { "windows" };
        return pod.forbidden(faults, &format!("{what} pods cannot be resized"));
    }
    let before = faults.len();
    let (spec, status, old) = (pod.field("spec"), &old["status"], &old["spec"]);
    let class = &status["qosClass"];
    if *class != crate::qos::class(spec.value) {
        spec.showing(class).invalid(faults, "Pod QOS Class may not change as a result of resizing");
    }
    let mut running =
        list(&status["containerStatuses"]).iter().filter(|one| one["state"]["running"].is_object());
    if running.next().is_some_and(|one| one["resources"].is_null()) {
        spec.forbidden(faults, "Pod running on node without support for resize");
    }
    let mut rest = spec.value.clone();
    shared(&spec, old, &mut rest, faults);
    if moves(&spec, old, faults) {
        return;
    }
    for name in ["initContainers", "containers"] {
        let containers = spec.field(name);
        for (container, old) in containers.items().zip(list(&old[name])) {
            removals(&container.field("resources"), &old["resources"], "resource", faults);
        }
    }
    for name in LISTS {
        let containers = rest.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten();
        let all = spec.field(name);
        for (place, (container, old)) in containers.zip(list(&old[name])).enumerate() {
            let is_changed = !all.item(place).is_same_as(old);
            restore(container, old);
            let has_others = !all.item(place).showing(container).is_same_as(old);
            if name == "containers" {
                if has_others {
                    spec.forbidden(faults, PLAIN);
                }
                continue;
            }
            let is_sidecar = container["restartPolicy"] == "Always";
            if has_others {
                let why = "only cpu and memory resources for init or sidecar containers are mutable";
                all.item(place).forbidden(faults, why);
            }
            let restarts = |policy: &&Value| policy["restartPolicy"] == "RestartContainer";
            for _ in
                list(&container["resizePolicy"]).iter().filter(restarts).filter(|_| is_changed && !is_sidecar)
            {
                let why =
                    "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                all.item(place).forbidden(faults, why);
            }
        }
    }
    if faults.len() == before && !spec.showing(&rest).is_same_as(old) {
        spec.forbidden(faults, PLAIN);
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// What the pod's containers share.
fn shared(spec: &At<'_, '_>, old: &Value, rest: &mut Value, faults: &mut Faults) {
    let (resources, before) = (spec.field("resources"), &old["resources"]);
    let asks = |value: &Value| {
        SIDES.iter().any(|side| value[side].as_object().is_some_and(|amounts| !amounts.is_empty()))
    };
    if !asks(resources.value) && !asks(before) {
        return;
    }
    if !before.is_null() && !resources.is_set() {
        resources.forbidden(faults, "pod-level resources cannot be removed");
        return;
    }
    removals(&resources, before, "pod-level resource", faults);
    restore(rest, old);
    if !resources.showing(&rest["resources"]).is_same_as(before) {
        spec.forbidden(faults, "only cpu and memory resources are mutable at pod-level");
    }
}

/// Whether there are other containers than before, or in another order.
fn moves(spec: &At<'_, '_>, old: &Value, faults: &mut Faults) -> bool {
    let before = faults.len();
    for name in LISTS {
        let (containers, old) = (spec.field(name), list(&old[name]));
        if containers.len() != old.len() {
            containers.forbidden(faults, &format!("{name} may not be added or removed on resize"));
            continue;
        }
        for (container, old) in containers.items().zip(old) {
            if container.value["name"] != old["name"] {
                let why = format!("{name} may not be renamed or reordered on resize");
                container.field("name").forbidden(faults, &why);
            }
        }
    }
    faults.len() > before
}

fn removals(resources: &At<'_, '_>, old: &Value, what: &str, faults: &mut Faults) {
    for side in SIDES {
        let mut names = old[side].as_object().into_iter().flatten().map(|(name, _)| name);
        if names.any(|name| resources.value[side].get(name).is_none()) {
            resources.field(side).forbidden(faults, &format!("{what} {side} cannot be removed"));
        }
    }
}

/// Undoes what may change. Claims of devices count as changed, as they do upstream.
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

    fn faults(new: &Value, old: &Value) -> Vec<String> {
        let mut faults = Faults::new();
        check(&At::root(&pod(new)), &pod(old), &mut faults);
        faults.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn pods_on_windows_cannot_be_resized() {
        let (mut old, mut faults) = (pod(&Value::Null), Faults::new());
        old["spec"]["os"] = json!({"name": "windows"});
        check(&At::root(&old), &old, &mut faults);
        assert!(faults[0].to_string().contains("windows pods cannot be resized"), "{faults:?}");
    }

    #[test]
    fn resources_of_the_whole_pod_can_be_added_and_changed_but_not_removed() {
        let asks = |cpu: &str| json!({"requests": {"cpu": cpu}});
        assert!(faults(&asks("2"), &Value::Null).is_empty());
        assert!(faults(&asks("2"), &asks("3")).is_empty());
        let refused = faults(&Value::Null, &asks("2"));
        assert!(refused[0].contains("pod-level resources cannot be removed"), "{refused:?}");
        let pages = json!({"requests": {"cpu": "2", "hugepages-2Mi": "2Mi"}});
        let refused = faults(&pages, &Value::Null);
        assert!(refused[0].contains("only cpu and memory resources are mutable at pod-level"), "{refused:?}");
    }
}
