//! Invalid input gets a message that says what is wrong, and breaks nothing else.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually};

#[test]
fn an_invalid_manifest_is_rejected_with_its_reason() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("mistakes")?;
    let metadata = "metadata: {name: x}";
    let service = |spec: &str| format!("{{apiVersion: v1, kind: Service, {metadata}, spec: {spec}}}");
    for (manifest, expected) in [
        (service("{ports: [{port: 80, prot: TCP}]}"), "unknown field \"spec.ports[0].prot\""),
        (
            service("{ports: [{port: eighty}]}"),
            "cannot unmarshal string into Go struct field ServicePort.spec.ports.port of type int32",
        ),
        (service("{selector: {a: b}}"), "spec.ports: Required value"),
        (service("{ports: [{port: 70000}]}"), "must be between 1 and 65535"),
        (format!("{{apiVersion: v1, kind: Servise, {metadata}}}"), "no matches for kind \"Servise\""),
        ("apiVersion: v1\nkind: [".to_owned(), "error parsing"),
        (
            format!("{{apiVersion: v1, kind: Pod, {metadata}, spec: {{containers: []}}}}"),
            "spec.containers: Required value",
        ),
    ] {
        let output = lab.try_apply("mistakes", &manifest)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(!output.status.success(), "{manifest} was accepted");
        ensure!(stderr.contains(expected), "{manifest}: expected {expected:?} in {stderr:?}");
    }
    lab.kubectl("delete namespace mistakes --wait=false")?;
    Ok(())
}

#[test]
fn a_kubelet_cannot_make_pods_to_get_at_secrets() -> Result<()> {
    let run = "run thief --image=none --dry-run=server --as=system:node:any --as-group=system:nodes";
    let rejection = Lab::open()?.kubectl(run).expect_err("a node may make mirror pods alone");
    ensure!(rejection.to_string().contains("can only create mirror pods"), "{rejection}");
    Ok(())
}

#[test]
fn an_unsatisfiable_pod_stays_pending_with_a_reason() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("waits")?;
    let pod = |name: &str, spec: &str| {
        format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {spec}}}\n---\n")
    };
    let image = "registry.k8s.io/e2e-test-images/busybox:1.37.0-1";
    let manifests = [
        pod(
            "greedy",
            &format!("{{containers: [{{name: c, image: '{image}', resources: {{requests: {{cpu: 1k}}}}}}]}}"),
        ),
        pod(
            "mapless",
            &format!(
                "{{containers: [{{name: c, image: '{image}', envFrom: [{{configMapRef: {{name: none}}}}]}}]}}"
            ),
        ),
        pod(
            "imageless",
            "{containers: [{name: c, image: 'registry.invalid/none:1', imagePullPolicy: Never}]}",
        ),
    ];
    lab.apply("waits", &manifests.concat())?;
    for (name, path, expected) in [
        ("greedy", "{.status.conditions[?(@.type=='PodScheduled')].message}", "Insufficient cpu"),
        ("mapless", "{.status.containerStatuses[0].state.waiting.reason}", "CreateContainerConfigError"),
        ("imageless", "{.status.containerStatuses[0].state.waiting.reason}", "ErrImageNeverPull"),
    ] {
        eventually(expected, || {
            let found = lab.kubectl(&format!("-n waits get pod {name} -o jsonpath={path}"))?;
            ensure!(found.contains(expected), "{name} says {found:?}");
            Ok(())
        })?;
    }
    lab.kubectl("delete namespace waits --wait=false")?;
    Ok(())
}
