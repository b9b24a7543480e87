//! One request for each way in which a tenant could exhaust a component. Those that are stored stay for the rest of the test.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually};

use super::tenant::{JSON, NAMESPACE, Tenant, collection};

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

pub(crate) fn send(lab: &Lab, tenant: &Tenant) -> Result<()> {
    expensive_requests(tenant)?;
    expensive_objects(tenant)?;
    doubling_variables_fail_their_pod_alone(lab, tenant)?;
    no_time_hides_a_deletion(lab, tenant)
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn expect(what: &str, (code, response): (u16, String), codes: &[u16]) -> Result<()> {
    ensure!(codes.contains(&code), "{what}: {code} {response:.500}");
    Ok(())
}

fn expensive_requests(tenant: &Tenant) -> Result<()> {
    let brackets = format!("{}true{}", "(".repeat(5000), ")".repeat(5000));
    for expression in [format!("1{}>0", "+1".repeat(5000)), format!("device{}", ".a".repeat(5000)), brackets]
    {
        let exactly = json!({"deviceClassName": "c", "selectors": [{"cel": {"expression": expression}}]});
        let spec = json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}});
        expect(
            "a deep selector",
            tenant.create(&object("resource.k8s.io/v1", "ResourceClaim", "c", spec))?,
            &[422],
        )?;
    }

    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "patched"}});
    expect("a ConfigMap", tenant.create(&map)?, &[200])?;
    let value = (0..110).fold(json!({}), |inner, _| json!({"": inner}));
    let replace = |step: usize| json!({"op": "replace", "path": format!("/z{}", "/".repeat(110 * step)), "value": value});
    let (path, patch) = (format!("{}/patched", collection(&map)), Value::from_iter((0..220).map(replace)));
    expect(
        "chained replacements",
        tenant.send("PATCH", &path, "application/json-patch+json", &patch.to_string())?,
        &[422],
    )?;

    let owners: Vec<_> = (0..7000).map(|uid| json!({"uid": uid.to_string()})).collect();
    let review = json!({"metadata": {"ownerReferences": owners}}).to_string();
    expect("many owners", tenant.send("POST", REVIEWS, JSON, &review)?, &[200])?;
    let aliases = format!("a: &a {}\nb: [{}*a]\n", "x".repeat(100_000), "*a,".repeat(4000));
    expect("aliases of a long string", tenant.send("POST", REVIEWS, "application/yaml", &aliases)?, &[400])
}

/// Sends objects that must be rejected by a limit, or stored and then handled within bounds.
fn expensive_objects(tenant: &Tenant) -> Result<()> {
    let containers = json!([{"name": "c", "image": "busybox:1"}]);
    let job = json!({"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": containers}}}});
    let cron_job =
        |name| object("batch/v1", "CronJob", name, json!({"schedule": ", * * * *", "jobTemplate": job}));
    let mut objects = ["c1", "c2", "c3", "c4", "c5"].map(cron_job).to_vec();

    // The StatefulSet's pods are rejected, so that they leave the quota to the others.
    let template = json!({"metadata": {"labels": {"a": "s"}}, "spec": {"priorityClassName": "none", "containers": containers}});
    let spec = json!({
        "replicas": i32::MAX, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"a": "s"}}, "template": template,
    });
    objects.push(object("apps/v1", "StatefulSet", "many", spec));

    let ports: Vec<_> = (1..=500).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let addresses: Vec<_> =
        (0..500).map(|host| format!("198.18.{}.{}", host / 250, 1 + host % 250)).collect();
    objects.push(object("v1", "Service", "product", json!({"ports": ports, "externalIPs": addresses})));
    let peers: Vec<_> =
        addresses.iter().map(|address| json!({"ipBlock": {"cidr": format!("{address}/32")}})).collect();
    let ports: Vec<_> = (1..=300).map(|port| json!({"port": 2 * port})).collect();
    let spec = json!({"podSelector": {}, "ingress": [{"from": peers[..300], "ports": ports}]});
    objects.push(object("networking.k8s.io/v1", "NetworkPolicy", "product", spec));

    objects
        .iter()
        .try_for_each(|object| expect(&object["kind"].to_string(), tenant.create(object)?, &[200, 422]))
}

fn doubling_variables_fail_their_pod_alone(lab: &Lab, tenant: &Tenant) -> Result<()> {
    let variable = |number: usize| match number {
        0 => json!({"name": "V0", "value": "x"}),
        _ => json!({"name": format!("V{number}"), "value": format!("$(V{})", number - 1).repeat(2)}),
    };
    let container =
        json!({"name": "c", "image": "busybox:1", "env": Value::from_iter((0..40).map(variable))});
    let pod = object("v1", "Pod", "doubling", json!({"nodeName": "worker1", "containers": [container]}));
    expect("doubling variables", tenant.create(&pod)?, &[200])?;
    eventually("the pod to say why it does not start", || {
        let status = &lab.get(&format!("-n {NAMESPACE} pod doubling"))?["status"];
        ensure!(
            status["containerStatuses"][0]["state"]["waiting"]["reason"] == "CreateContainerConfigError",
            "{status}"
        );
        Ok(())
    })
}

fn no_time_hides_a_deletion(lab: &Lab, tenant: &Tenant) -> Result<()> {
    for (name, time) in [("early", "0000-01-01T00:00:00+01:00"), ("late", "9999-12-31T23:59:59Z")] {
        let service = object("v1", "Service", name, json!({"ports": [{"port": 80}]}));
        let created: Value = serde_json::from_str(&tenant.create(&service)?.1)?;
        let address = created["spec"]["clusterIP"].as_str().unwrap_or_default();
        let rule = || {
            lab.wladm(&format!(
                "exec worker1 -- nft get element ip windlass-services cluster-ips {{ {address} }}"
            ))
        };
        eventually("the Service's rule", rule)?;

        let path = format!("{}/{name}", collection(&service));
        let entry = json!({
            "manager": "m", "operation": "Update", "apiVersion": "v1", "time": time,
            "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}},
        });
        let patch = json!({"metadata": {"managedFields": [entry]}}).to_string();
        let codes: &[u16] = if name == "late" { &[200] } else { &[200, 400, 422] };
        expect(time, tenant.send("PATCH", &path, "application/merge-patch+json", &patch)?, codes)?;
        expect("the deletion", tenant.send("DELETE", &path, JSON, "")?, &[200])?;
        eventually("the deleted Service's rule to be removed", || {
            ensure!(
                rule().is_err_and(|error| error.to_string().contains("No such file")),
                "{address} has a rule"
            );
            Ok(())
        })?;
    }
    Ok(())
}
