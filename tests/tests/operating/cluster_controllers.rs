//! The controllers for devices, Service ranges, policies, disruptions and node TTLs, each with its own account.

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::lab::eventually;

use crate::controller_manager::Cluster;

const PODS: &str = "/api/v1/namespaces/default/pods";
const RESOURCE: &str = "/apis/resource.k8s.io/v1";

#[test]
fn a_claim_is_generated_for_a_pod_and_released_after_its_device_evicts_it() -> Result<()> {
    let cluster = Cluster::with_healthy_nodes(&["n1"])?;
    let pod = format!("{PODS}/p");
    cluster.create_pod(
        "p",
        "n1",
        json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]}),
    )?;
    cluster.wait_for_event("p", "FailedResourceClaimCreation", "\"t\" not found")?;
    let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu"}}]);
    let template = json!({"metadata": {"name": "t"}, "spec": {"spec": {"devices": {"requests": requests}}}});
    cluster.create(&format!("{RESOURCE}/namespaces/default/resourceclaimtemplates"), template)?;
    cluster.wait(&pod, "/status/resourceClaimStatuses/0/resourceClaimName", Value::is_string)?;
    let name = cluster.get(&pod)?["status"]["resourceClaimStatuses"][0]["resourceClaimName"].take();
    let claims = format!("{RESOURCE}/namespaces/default/resourceclaims");
    let claim = format!("{claims}/{}", name.as_str().unwrap_or_default());

    cluster
        .patch(&claim, json!({"metadata": {"finalizers": ["resource.kubernetes.io/delete-protection"]}}))?;
    let results = json!([{"request": "r", "driver": "gpu.example.com", "pool": "n1", "device": "gpu0"}]);
    cluster.patch(
        &format!("{claim}/status"),
        json!({"status": {"allocation": {"devices": {"results": results}}}}),
    )?;
    cluster.wait_for(&claim, "/status/reservedFor/0/name", json!("p"))?;

    let slice = json!({"metadata": {"name": "s"}, "spec": {
        "driver": "gpu.example.com", "nodeName": "n1", "pool": {"name": "n1", "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": "gpu0", "taints": [{"key": "example.com/hot", "effect": "NoExecute"}]}],
    }});
    cluster.create(&format!("{RESOURCE}/resourceslices"), slice)?;
    cluster.wait(&pod, "/metadata/deletionTimestamp", Value::is_string)?;
    cluster.wait_for(&pod, "/status/conditions/0/reason", json!("DeletionByDeviceTaintManager"))?;
    cluster.patch(&format!("{pod}/status"), json!({"status": {"phase": "Failed"}}))?;
    cluster.count(&claims, 0)?;
    assert_eq!(cluster.denials(), "");
    Ok(())
}

#[test]
fn ranges_policies_nodes_and_pods_get_their_status() -> Result<()> {
    let cluster = Cluster::with_healthy_nodes(&["n1"])?;
    cluster.wait_for(
        "/api/v1/nodes/n1",
        "/metadata/annotations/node.alpha.kubernetes.io~1ttl",
        json!("0"),
    )?;

    let ranges = "/apis/networking.k8s.io/v1/servicecidrs";
    let range = format!("{ranges}/more");
    cluster.create(ranges, json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}}))?;
    cluster.wait_for(&range, "/status/conditions/0/status", json!("True"))?;
    let service =
        json!({"metadata": {"name": "s"}, "spec": {"clusterIP": "203.0.113.10", "ports": [{"port": 80}]}});
    eventually("a Service in the range", || {
        cluster.create("/api/v1/namespaces/default/services", service.clone())
    })?;
    cluster.delete(&range)?;
    cluster.wait_for(&range, "/status/conditions/0/reason", json!("Terminating"))?;

    cluster.create_pod("p", "n1", json!({}))?;
    let condition =
        json!({"type": "DisruptionTarget", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    cluster.patch(&format!("{PODS}/p/status"), json!({"status": {"conditions": [condition]}}))?;
    cluster.wait_for(&format!("{PODS}/p"), "/status/conditions/0/status", json!("False"))?;

    let spec = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let crd = json!({"metadata": {"name": "tabs.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "tabs", "kind": "Tab"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    cluster.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)?;
    cluster.wait("/openapi/v3/apis/example.com/v1", "/components/schemas", Value::is_object)?;
    cluster.wait_for("/apis/example.com/v1", "/resources/0/kind", json!("Tab"))?;
    let policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
    let rule = json!({
        "apiGroups": ["apps", "example.com"], "apiVersions": ["v1", "v9"], "resources": ["deployments", "tabs"],
        "operations": ["CREATE"],
    });
    let validations = ["object.spec.replicas > 1 && has(object.metadata.labels)", "object.spec.retries < 1"];
    let validations = validations.map(|expression| json!({"expression": expression}));
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": validations});
    cluster.create(policies, json!({"metadata": {"name": "p"}, "spec": spec}))?;
    cluster.wait(&format!("{policies}/p"), "/status/typeChecking/expressionWarnings", |warnings| {
        let text = warnings[0]["warning"].as_str().unwrap_or_default();
        warnings[0]["fieldRef"] == "spec.validations[1].expression"
            && text.matches("undefined field 'retries'").count() == 2
    })?;
    assert_eq!(cluster.denials(), "");
    Ok(())
}
