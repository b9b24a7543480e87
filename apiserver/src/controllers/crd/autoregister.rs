//! Registers an APIService for each local group version (upstream's `autoRegisterController`).

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::controllers::Loopback;
use crate::controllers::retries::{Retries, reference};
use crate::error::Error;
use crate::request::{Request, Verb};

const GROUP: &str = "apiregistration.k8s.io";
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Group, version, priority of the group, priority of the version in it.
const PRIORITIES: &[(&str, &str, i32, i32)] = &[
    ("", "v1", 18000, 1),
    ("apps", "v1", 17800, 15),
    ("events.k8s.io", "v1", 17750, 15),
    ("authentication.k8s.io", "v1", 17700, 15),
    ("authorization.k8s.io", "v1", 17600, 15),
    ("autoscaling", "v1", 17500, 15),
    ("autoscaling", "v2", 17500, 30),
    ("batch", "v1", 17400, 15),
    ("certificates.k8s.io", "v1", 17300, 15),
    ("networking.k8s.io", "v1", 17200, 15),
    ("policy", "v1", 17100, 15),
    ("rbac.authorization.k8s.io", "v1", 17000, 15),
    ("storage.k8s.io", "v1", 16800, 15),
    ("apiextensions.k8s.io", "v1", 16700, 15),
    ("admissionregistration.k8s.io", "v1", 16700, 15),
    ("scheduling.k8s.io", "v1", 16600, 15),
    ("coordination.k8s.io", "v1", 16500, 15),
    ("node.k8s.io", "v1", 16300, 15),
    ("discovery.k8s.io", "v1", 16200, 15),
    ("resource.k8s.io", "v1", 16200, 21),
    ("flowcontrol.apiserver.k8s.io", "v1", 16100, 21),
];

/// Creates missing APIServices, and deletes managed ones whose group version is gone.
pub(super) async fn publish(client: &Loopback, retries: &mut Retries) -> Result<(), Error> {
    let resource = api::resource::find(GROUP, "v1", "apiservices").expect("APIServices are built in");
    let mut wanted: BTreeMap<String, Value> = PRIORITIES
        .iter()
        .filter(|(group, version, ..)| {
            client.scheme.enabled.iter().any(|one| one.group == *group && one.version == *version)
        })
        .map(|&(group, version, group_priority, version_priority)| {
            service(group, version, "onstart", group_priority, version_priority)
        })
        .collect();
    for custom in client.scheme.custom() {
        wanted.extend([service(&custom.group, &custom.version, "true", 1000, 100)]);
    }
    let cache = client.caches.cache(resource).await?;
    for (_, object) in wanted.iter().filter(|(name, _)| cache.get("", name).is_none()) {
        retries.run(client, &reference(resource, object), client.ensure(resource, object)).await;
    }
    for known in cache.list("").iter().filter(|known| !wanted.contains_key(&*known.name)) {
        let object = known.value();
        if object["metadata"]["labels"][MANAGED] == "true" {
            let delete = Request::loopback(Verb::Delete, resource, "", &known.name, &Value::Null);
            retries.run(client, &reference(resource, &object), client.try_send(&delete)).await;
        }
    }
    Ok(())
}

fn service(
    group: &str,
    version: &str,
    managed: &str,
    group_priority: i32,
    version_priority: i32,
) -> (String, Value) {
    let name = format!("{version}.{group}");
    let mut spec = json!({"version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority});
    if !group.is_empty() {
        spec["group"] = group.into();
    }
    let object = json!({"metadata": {"name": name, "labels": {MANAGED: managed}}, "spec": spec});
    (name, object)
}
