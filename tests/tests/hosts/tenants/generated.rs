//! Sends the generator's objects, and later reads, changes and deletes those that were stored.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::tenant::{JSON, NAMESPACE, Tenant, collection};

/// The kinds that the role `edit` may create and some component acts on.
const KINDS: [&str; 17] = [
    "ConfigMap",
    "CronJob",
    "DaemonSet",
    "Deployment",
    "HorizontalPodAutoscaler",
    "Ingress",
    "Job",
    "NetworkPolicy",
    "PersistentVolumeClaim",
    "Pod",
    "PodDisruptionBudget",
    "ReplicaSet",
    "ReplicationController",
    "ResourceClaim",
    "Secret",
    "Service",
    "StatefulSet",
];
/// How many objects are sent, unless `WINDLASS_TEST_TENANT_SECONDS` gives a duration.
const OBJECTS: usize = 100;
/// An object is deleted once this many later ones are stored.
const LIVE_OBJECTS: usize = 24;

pub(crate) fn send(tenant: &Tenant) -> Result<()> {
    let seconds =
        std::env::var("WINDLASS_TEST_TENANT_SECONDS").ok().map(|seconds| seconds.parse()).transpose()?;
    let end = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let (mut live, mut codes) = (VecDeque::new(), BTreeMap::<u16, usize>::new());
    let requests = (1..).flat_map(|seed| extremes::requests(&KINDS, seed)).enumerate();
    for (number, (case, mut object)) in requests {
        if end.map_or(number == OBJECTS, |end| Instant::now() > end) {
            break;
        }
        adapt(&mut object, &format!("o{number}"));
        let (code, response) = tenant.create(&object)?;
        ensure!(code < 500, "{case}: {code} {response:.500}");
        *codes.entry(code).or_default() += 1;
        if code == 200 {
            live.push_back((case, format!("{}/o{number}", collection(&object))));
        }
        if live.len() > LIVE_OBJECTS {
            live.pop_front().iter().try_for_each(|(case, path)| remove(tenant, case, path))?;
        }
    }
    println!("responses to the generated objects, by status: {codes:?}");
    ensure!(codes.get(&200).is_some_and(|&stored| stored >= 10), "too few objects were stored: {codes:?}");
    live.iter().try_for_each(|(case, path)| remove(tenant, case, path))
}

/// Replaces what the examples assume of a cluster with what this one has.
fn adapt(object: &mut Value, name: &str) {
    object["metadata"]["name"] = name.into();
    object["metadata"]["namespace"] = NAMESPACE.into();
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for allocated in ["clusterIP", "clusterIPs", "priority", "overhead"] {
        spec.remove(allocated);
    }
    spec.get_mut("nodeName").into_iter().for_each(|node| *node = json!("worker1"));
    let containers = spec.get_mut("containers").and_then(Value::as_array_mut).into_iter().flatten();
    let ports = containers.filter_map(|container| container.get_mut("ports")?.as_array_mut()).flatten();
    // The baseline level forbids host ports.
    ports.filter_map(Value::as_object_mut).for_each(|port| drop(port.remove("hostPort")));
}

fn remove(tenant: &Tenant, case: &str, path: &str) -> Result<()> {
    let release = r#"{"metadata":{"finalizers":null}}"#;
    let steps = [
        ("GET", JSON, ""),
        ("PATCH", "application/merge-patch+json", release),
        ("DELETE", JSON, r#"{"propagationPolicy":"Background","gracePeriodSeconds":0}"#),
    ];
    for (method, content_type, body) in steps {
        let (code, response) = tenant.send(method, path, content_type, body)?;
        // The garbage collector or a TTL may have been first.
        ensure!(matches!(code, 200 | 404), "{method} after {case}: {code} {response:.500}");
    }
    Ok(())
}
