//! The projection against the whole pod, over seeded random pods.

use std::sync::Arc;

use api::quota;
use client::{Cached, Object};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::*;
use crate::object_meta::CachedObject;
use crate::tests::fixtures::{parse, with};

fn at(second: i64) -> String {
    Timestamp::from_second(second).unwrap().to_string()
}

/// A running pod of a ReplicaSet.
fn typical(name: &str, second: i64) -> Value {
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}});
    let mounts = json!([{"name": name, "mountPath": "/token"}]);
    let ports = json!([{"name": "http", "containerPort": 80}]);
    let container = json!({"name": "c", "resources": resources, "ports": ports, "volumeMounts": mounts});
    let running = json!({"name": "c", "containerID": name, "state": {"running": {"startedAt": at(second)}}});
    json!({
        "metadata": {
            "name": name, "namespace": "n", "uid": name, "resourceVersion": second.to_string(), "generation": 1,
            "creationTimestamp": at(second), "labels": {"app": "w\"eb"}, "managedFields": [{"fieldsV1": {}}],
            "ownerReferences": [{"apiVersion": "v", "kind": "K", "name": "o", "uid": "o", "controller": true}],
        },
        "spec": {"nodeName": name, "containers": [container], "volumes": [{"name": name, "projected": {}}]},
        "status": {
            "phase": "Running", "startTime": at(second), "podIPs": [{"ip": format!("10.0.0.{second}")}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at(second)}],
            "containerStatuses": [running],
        },
    })
}

fn random_pod(random: &mut StdRng) -> Value {
    let ended = |name: &str, second| json!({"name": name, "restartCount": 2, "state": {"terminated": {"exitCode": 3, "finishedAt": at(second)}}});
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1"}}});
    let far = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"namespaces": ["m"]}]});
    let conditions = json!([
        {"type": "DisruptionTarget", "status": "True", "reason": "R", "lastTransitionTime": at(7)},
        {"type": "Ready", "status": "False", "lastTransitionTime": null},
    ]);
    let volumes =
        json!([{"name": "e", "ephemeral": {}}, {"name": "p", "persistentVolumeClaim": {"claimName": "c"}}]);
    let changes = [
        ("metadata.labels", Value::Null),
        ("metadata.ownerReferences", json!([])),
        ("metadata.finalizers", json!(["a", "b"])),
        ("metadata.deletionTimestamp", json!(at(50))),
        ("metadata.deletionGracePeriodSeconds", json!(60)),
        ("spec.nodeName", Value::Null),
        ("spec.hostname", json!("h")),
        ("spec.subdomain", json!("s")),
        ("spec.volumes", volumes),
        ("spec.tolerations", json!([{"key": "k", "tolerationSeconds": 3}])),
        ("spec.initContainers", json!([sidecar])),
        ("spec.resources", json!({"requests": {"cpu": "3"}})),
        ("spec.overhead", json!({"memory": "1Mi"})),
        ("spec.activeDeadlineSeconds", json!(5)),
        ("spec.priorityClassName", json!("high")),
        ("spec.affinity.podAntiAffinity", far),
        ("spec.resourceClaims", json!([{"name": "g", "resourceClaimTemplateName": "t"}])),
        ("status", Value::Null),
        ("status.phase", json!("Failed")),
        ("status.reason", json!("Evicted")),
        ("status.conditions", conditions),
        ("status.containerStatuses", json!([ended("a", 9), ended("b", 8)])),
        (
            "status.containerStatuses",
            json!([ended("a", 9), {"name": "b", "state": {"waiting": {"reason": "R"}}}]),
        ),
        ("status.initContainerStatuses", json!([ended("s", 1)])),
        ("status.ephemeralContainerStatuses", json!([ended("e", 1)])),
        ("status.resourceClaimStatuses", json!([{"name": "g", "resourceClaimName": "x"}])),
        ("status.extendedResourceClaimStatus", json!({"resourceClaimName": "y"})),
    ];
    let (pod, count) = (typical("p", random.random_range(1..200)), random.random_range(0..8));
    changes.sample(random, count).fold(pod, |pod, (path, value)| with(&pod, path, value.clone()))
}

/// What controllers read from the shared parts.
fn shared_parts(spec: &v1::PodSpec, status: &v1::PodStatus) -> Value {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let containers = containers.map(|one| json!([one.name, one.ports, one.resources, one.restart_policy]));
    let conditions = status.conditions.iter().flatten().map(|one| json!([one.type_, one.status, one.reason]));
    let state = |one: &v1::ContainerStatus| {
        let state = one.state.clone().unwrap_or_default();
        json!([one.name, one.restart_count, state.waiting.is_some(), state.terminated.map(|it| it.exit_code)])
    };
    let states =
        [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses]
            .map(|all| all.iter().flatten().map(state).collect::<Value>());
    json!([
        [containers.collect::<Value>(), conditions.collect::<Value>(), states],
        [spec.subdomain, spec.tolerations, spec.resource_claims, spec.resources],
        [status.phase, status.reason, status.resource_claim_statuses, status.extended_resource_claim_status],
    ])
}

fn check_own_parts(pod: &Pod, whole: &v1::Pod) {
    let (spec, status) = (whole.spec.clone().unwrap(), whole.status.clone().unwrap_or_default());
    assert_eq!(node_name(pod), spec.node_name.unwrap_or_default());
    assert_eq!(pod.hostname.as_deref(), spec.hostname.as_deref());
    assert_eq!(*pod.ips, Vec::from_iter(status.pod_ips.into_iter().flatten().map(|one| one.ip)));
    let volumes = spec.volumes.into_iter().flatten().filter(|one| one.projected.is_none());
    let volumes = volumes.map(|one| ClaimVolume {
        name: one.name,
        claim: one.persistent_volume_claim.map(|source| source.claim_name),
        ephemeral: one.ephemeral.map(|source| json!(source).to_string().into()),
    });
    assert_eq!(*pod.volumes, Vec::from_iter(volumes));
    let changed = |kind: &str| {
        let condition = status.conditions.iter().flatten().find(|one| one.type_ == kind)?;
        Some(condition.last_transition_time.as_ref()?.0)
    };
    assert_eq!([pod.times.ready, pod.times.disruption], ["Ready", "DisruptionTarget"].map(changed));
    assert_eq!(pod.times.started, status.start_time.map(|time| time.0));
    let ends: Vec<_> =
        status.container_statuses.into_iter().flatten().map(|one| one.state?.terminated).collect();
    let have_ended = !ends.is_empty() && ends.iter().all(Option::is_some);
    assert_eq!(pod.times.finished, have_ended.then(|| Timestamp::from_second(9).unwrap()));
}

#[test]
fn a_projection_reads_as_the_whole_pod() {
    let mut random = StdRng::seed_from_u64(17);
    let scopes = ["Terminating", "BestEffort", "PriorityClass", "CrossNamespacePodAffinity"];
    let scopes: [v1::ResourceQuotaSpec; 4] = scopes.map(|scope| parse(&json!({"scopes": [scope]})));
    for _ in 0..300 {
        let json = random_pod(&mut random);
        let (pod, whole): (Pod, v1::Pod) = (parse(&json), parse(&json));
        assert_eq!(pod.identity(), whole.identity(), "{json}");
        assert_eq!(pod.reference(), client::reference(&whole));
        assert_eq!(pod.controller_reference(), whole.controller_reference());
        assert_eq!((pod.created, pod.generation), (created(&whole), whole.metadata.generation));
        let [projected, expected] = [pod.meta_ref(), whole.meta_ref()]
            .map(|it| (it.labels, it.owners, it.finalizers, it.is_terminating));
        assert_eq!(projected, expected, "{json}");
        let (spec, status) = (whole.spec.as_ref().unwrap(), whole.status.clone().unwrap_or_default());
        assert_eq!(shared_parts(&pod.spec, &pod.status), shared_parts(spec, &status), "{json}");
        check_own_parts(&pod, &whole);
        let now = Timestamp::from_second(100).unwrap();
        let [projected, expected] = [&pod.for_quota(), &whole]
            .map(|pod| (quota::pod(pod, now), scopes.each_ref().map(|scope| quota::covers(scope, pod))));
        assert_eq!(projected, expected, "{json}");
    }
}

#[test]
fn the_pods_of_one_template_share_all_but_their_own_fields() {
    let [a, b]: [Pod; 2] = [typical("a", 1), typical("b", 2)].map(|pod| parse(&pod));
    assert!(Arc::ptr_eq(&a.labels, &b.labels) && Arc::ptr_eq(&a.owners, &b.owners));
    assert!(Arc::ptr_eq(&a.spec, &b.spec) && Arc::ptr_eq(&a.status, &b.status));
    assert!(size_of::<Pod>() <= 400, "{}", size_of::<Pod>());
}

#[test]
fn a_pod_with_a_field_of_the_wrong_type_is_an_error() {
    for (path, value) in
        [("metadata.labels", json!([1])), ("spec.tolerations", json!(1)), ("status", json!("x"))]
    {
        assert!(Pod::from_json(&with(&typical("p", 1), path, value).to_string().into()).is_err(), "{path}");
    }
}

impl<'de> serde::Deserialize<'de> for Pod {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?.to_string();
        decode::pod(json.as_bytes()).map_err(serde::de::Error::custom)
    }
}

impl Default for Pod {
    fn default() -> Self {
        Self::from(&v1::Pod::default())
    }
}

#[test]
fn without_min_ready_seconds_a_ready_pod_is_available_whatever_its_nodes_clock_said() {
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(36_000)});
    let pod: Pod = parse(&json!({"metadata": {"name": "a"}, "status": {"conditions": [ready]}}));
    let now = Timestamp::UNIX_EPOCH;

    assert!(is_available(&pod, 0, now));
    assert!(!is_available(&pod, 5, now));
}
