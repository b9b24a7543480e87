//! HorizontalPodAutoscalers on a custom resource, with metrics from an aggregated server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use process::Drain;
use process::server::Server;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use windlass_tests::lab::eventually;

use crate::controller_manager::Cluster;

const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const AUTOSCALERS_V1: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const FLEETS: &str = "/apis/example.com/v1/namespaces/default/fleets";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const CUSTOM: &str = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/default";
const QUEUE: &str =
    "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/queue?labelSelector=name%3Djobs";
const APIS: [(&str, &str); 3] = [
    ("metrics.k8s.io", "v1beta1"),
    ("custom.metrics.k8s.io", "v1beta2"),
    ("external.metrics.k8s.io", "v1beta1"),
];

/// Serves all three metrics APIs from lists that are stored by their exact path and query.
struct Adapter {
    lists: Arc<Mutex<HashMap<String, Value>>>,
    _runtime: Runtime,
}

impl Adapter {
    fn register(cluster: &Cluster) -> Result<Self> {
        let (runtime, lists) = (Runtime::new()?, Arc::<Mutex<HashMap<String, Value>>>::default());
        let served = lists.clone();
        let respond = move |uri: Uri| async move {
            let path = uri.path_and_query().map_or("", |path| path.as_str());
            let list = served.lock().expect("no holder panics").get(path).cloned();
            let missing = json!({"kind": "Status", "code": 404, "message": format!("nothing at {path}")});
            list.map_or((StatusCode::NOT_FOUND, Json(missing)), |list| (StatusCode::OK, Json(list)))
        };
        let identity = rcgen::generate_simple_self_signed(["adapter.default.svc".to_owned()])?;
        let (certificate, key) = (identity.cert.pem(), identity.signing_key.serialize_pem());
        let tls = process::tls::server_config(certificate.as_bytes(), key.as_bytes(), None)?;
        let server = runtime.block_on(Server::bind(([127, 0, 0, 1], 0).into()))?.with_tls(tls);
        let service = json!({"namespace": "default", "name": "adapter", "port": server.address()?.port()});
        runtime.spawn(server.run(Router::new().fallback(respond), Drain::new()));
        let adapter = Self { lists, _runtime: runtime };
        let spec = json!({"type": "ExternalName", "externalName": "localhost"});
        cluster.create("/api/v1/namespaces/default/services", object("adapter", spec))?;
        for (group, version) in APIS {
            adapter.serve(&format!("/apis/{group}/{version}"), json!([]));
            let spec = json!({"group": group, "version": version, "service": service, "groupPriorityMinimum": 100,
                "versionPriority": 100, "caBundle": k8s_openapi::ByteString(certificate.clone().into_bytes())});
            cluster.create(
                "/apis/apiregistration.k8s.io/v1/apiservices",
                object(&format!("{version}.{group}"), spec),
            )?;
        }
        Ok(adapter)
    }

    fn serve(&self, path: &str, items: Value) {
        self.lists.lock().expect("no holder panics").insert(path.to_owned(), json!({"items": items}));
    }
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// A Fleet of two ready pods that request 100m of CPU. Nothing adds or removes pods when it is scaled.
fn create_fleet(cluster: &Cluster) -> Result<()> {
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
        "labelSelectorPath": ".status.selector"});
    let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"scale": scale},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let crd = json!({"group": "example.com", "scope": "Namespaced", "versions": [version],
        "names": {"plural": "fleets", "kind": "Fleet"}});
    cluster.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        object("fleets.example.com", crd),
    )?;
    let fleet = json!({"apiVersion": "example.com/v1", "kind": "Fleet", "metadata": {"name": "f"},
        "spec": {"size": 2}, "status": {"size": 2, "selector": "app=f"}});
    eventually("the CRD", || cluster.create(FLEETS, fleet.clone()))?;
    for name in ["a", "b"] {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}});
        let pod =
            json!({"metadata": {"name": name, "labels": {"app": "f"}}, "spec": {"containers": [container]}});
        eventually("the default account", || cluster.create("/api/v1/namespaces/default/pods", pod.clone()))?;
        let past = "2020-01-01T00:00:00Z";
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": past});
        let status = json!({"status": {"phase": "Running", "startTime": past, "conditions": [ready]}});
        cluster.patch(&format!("/api/v1/namespaces/default/pods/{name}/status"), status)?;
    }
    Ok(())
}

/// Waits until a condition of the autoscaler `h` has that reason.
fn wait_for_reason(cluster: &Cluster, kind: &str, reason: &str) -> Result<Value> {
    eventually(reason, || {
        let status = cluster.get(&format!("{AUTOSCALERS}/h"))?["status"].take();
        let conditions = status["conditions"].as_array().context("no conditions")?;
        ensure!(conditions.iter().any(|one| one["type"] == kind && one["reason"] == reason), "{status}");
        Ok(status)
    })
}

#[test]
fn an_autoscaler_sizes_a_custom_resource_by_each_metrics_api() -> Result<()> {
    let flags = "--leader-elect=false --horizontal-pod-autoscaler-sync-period=100ms \
        --horizontal-pod-autoscaler-downscale-stabilization=1h";
    let mut cluster = Cluster::start_with(flags, |_| Ok(()))?;
    let (autoscaler, fleet) = (format!("{AUTOSCALERS}/h"), format!("{FLEETS}/f"));
    let target = json!({"apiVersion": "example.com/v1", "kind": "Fleet", "name": "f"});
    let spec = json!({"scaleTargetRef": target, "maxReplicas": 20, "targetCPUUtilizationPercentage": 50});
    cluster.create(AUTOSCALERS_V1, object("h", spec.clone()))?;
    cluster.wait_for_event("h", "FailedGetScale", r#"no matches for kind "Fleet" in group "example.com""#)?;
    create_fleet(&cluster)?;
    // At this rate the warnings soon use up the object's budget of events.
    cluster.wait(&autoscaler, "/status/conditions/1/message", |message| {
        message.as_str().is_some_and(|text| text.ends_with("could not find the requested resource"))
    })?;

    let adapter = Adapter::register(&cluster)?;
    let usage = ["a", "b"].map(
        |pod| json!({"metadata": {"name": pod}, "containers": [{"name": "c", "usage": {"cpu": "75m"}}]}),
    );
    adapter.serve("/apis/metrics.k8s.io/v1beta1/namespaces/default/pods?labelSelector=app%3Df", json!(usage));
    cluster.wait_for(&fleet, "/spec/size", json!(3))?;
    cluster.wait_for(&format!("{AUTOSCALERS_V1}/h"), "/status/currentCPUUtilizationPercentage", json!(75))?;

    let average = |amount: &str| json!({"type": "AverageValue", "averageValue": amount});
    let queue = json!({"name": "queue", "selector": {"matchLabels": {"name": "jobs"}}});
    let metrics = json!([
        {"type": "Pods", "pods": {"metric": {"name": "requests"}, "target": average("10")}},
        {"type": "Object", "object": {"describedObject": target, "metric": {"name": "lag"},
            "target": {"type": "Value", "value": "1"}}},
        {"type": "External", "external": {"metric": queue, "target": average("100")}},
    ]);
    cluster.patch(&autoscaler, json!({"spec": {"metrics": metrics}}))?;
    let requests = format!("{CUSTOM}/pods/*/requests?labelSelector=app%3Df&metricLabelSelector=");
    let lag = format!("{CUSTOM}/fleets.example.com/f/lag?metricLabelSelector=");
    let each =
        |value: &str| json!(["a", "b"].map(|pod| json!({"describedObject": {"name": pod}, "value": value})));
    for (path, items, size, metric) in [
        (requests.as_str(), each("20"), 4, "pods metric requests"),
        (lag.as_str(), json!([{"value": "2500m"}]), 5, "Fleet metric lag"),
        (QUEUE, json!([{"value": "400"}, {"value": "300"}]), 7, "external metric queue"),
    ] {
        adapter.serve(path, items);
        cluster.wait_for_event("h", "SuccessfulRescale", &format!("New size: {size}; reason: {metric}"))?;
        cluster.wait_for(&fleet, "/spec/size", json!(size))?;
    }

    // A new controller manager has none of the earlier recommendations.
    cluster.restart_around(|_| {
        adapter.serve(&requests, each("1"));
        adapter.serve(&lag, json!([{"value": "0"}]));
        adapter.serve(QUEUE, json!([{"value": "0"}]));
        Ok(())
    })?;
    let status = wait_for_reason(&cluster, "AbleToScale", "ScaleDownStabilized")?;
    assert_eq!(status["desiredReplicas"], 7, "{status}");

    adapter.serve(QUEUE, json!([]));
    wait_for_reason(&cluster, "ScalingActive", "FailedGetExternalMetric")?;
    let policy = json!({"type": "Percent", "value": 100, "periodSeconds": 1});
    let at_once = json!({"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0, "policies": [policy]}}});
    cluster.patch(&autoscaler, json!({"spec": at_once}))?;
    // Shows that there has been a sync since.
    adapter.serve(&lag, json!([{"value": "1m"}]));
    cluster.wait_for(&autoscaler, "/status/currentMetrics/1/object/current/value", json!("1m"))?;
    assert_eq!(cluster.get(&fleet)?["spec"]["size"], 7);
    adapter.serve(QUEUE, json!([{"value": "0"}]));
    cluster.wait_for_event("h", "SuccessfulRescale", "New size: 1; reason: All metrics below target")?;
    cluster.wait_for(&fleet, "/spec/size", json!(1))?;

    a_deployment_is_raised_to_its_minimum(&cluster)?;
    cluster.create(AUTOSCALERS_V1, object("twin", spec))?;
    wait_for_reason(&cluster, "ScalingActive", "AmbiguousSelector")?;
    assert_eq!(cluster.denials(), "");
    Ok(())
}

#[test]
fn an_autoscaler_scales_to_zero_and_its_successor_scales_back() -> Result<()> {
    let flags = "--leader-elect=false --horizontal-pod-autoscaler-sync-period=100ms \
        --horizontal-pod-autoscaler-downscale-stabilization=0s --feature-gates=HPAScaleToZero=true";
    let mut cluster = Cluster::start_with(flags, |_| Ok(()))?;
    create_fleet(&cluster)?;
    let adapter = Adapter::register(&cluster)?;
    let fleet = format!("{FLEETS}/f");
    let target = json!({"apiVersion": "example.com/v1", "kind": "Fleet", "name": "f"});
    let mut autoscaler = object("h", json!({"scaleTargetRef": target, "minReplicas": 0, "maxReplicas": 9}));
    for path in [AUTOSCALERS, AUTOSCALERS_V1] {
        cluster.server.request("admin", &format!("POST {path}"), &autoscaler, 422)?;
    }
    let goal = json!({"type": "AverageValue", "averageValue": "10"});
    let queue = json!({"name": "queue", "selector": {"matchLabels": {"name": "jobs"}}});
    autoscaler["spec"]["metrics"] = json!([
        {"type": "Object", "object": {"describedObject": target, "metric": {"name": "lag"}, "target": goal}},
        {"type": "External", "external": {"metric": queue, "target": goal}},
    ]);
    cluster.create(AUTOSCALERS, autoscaler)?;
    cluster.patch(&format!("{AUTOSCALERS_V1}/h"), json!({"spec": {"maxReplicas": 8}}))?;
    let lag = format!("{CUSTOM}/fleets.example.com/f/lag?metricLabelSelector=");
    for path in [lag.as_str(), QUEUE] {
        adapter.serve(&lag, json!([{"value": "0"}]));
        adapter.serve(QUEUE, json!([{"value": "0"}]));
        cluster.wait_for(&fleet, "/spec/size", json!(0))?;
        cluster.restart_around(|_| Ok(()))?;
        adapter.serve(path, json!([{"value": "30"}]));
        cluster.wait_for(&fleet, "/spec/size", json!(3))?;
        wait_for_reason(&cluster, "ScaledToZero", "NotScaledToZero")?;
    }
    Ok(())
}

fn a_deployment_is_raised_to_its_minimum(cluster: &Cluster) -> Result<()> {
    let template =
        json!({"metadata": {"labels": {"app": "d"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    cluster.create(
        DEPLOYMENTS,
        object("d", json!({"selector": {"matchLabels": {"app": "d"}}, "template": template})),
    )?;
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    cluster.create(
        AUTOSCALERS,
        object("d", json!({"scaleTargetRef": deployment, "minReplicas": 2, "maxReplicas": 2})),
    )?;
    cluster.wait_for(&format!("{DEPLOYMENTS}/d"), "/spec/replicas", json!(2))
}
