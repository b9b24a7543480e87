//! `wladm volume move`. `cargo xtask ecosystem postgres` drains a node under load.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, expect, rejected};
use windlass_tests::namespace::{BUSYBOX, Namespace};

use super::local::DIRECTORY;

#[test]
fn a_pod_follows_its_volumes_of_both_classes() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "moving")?;
    let claims = ["local", "sized"].map(|class| {
        format!(
            "{{metadata: {{name: {class}}}, spec: {{storageClassName: windlass-{class}, \
             accessModes: [ReadWriteMany], resources: {{requests: {{storage: 16Mi}}}}}}}}"
        )
    });
    let manifest = format!(
        "{{apiVersion: apps/v1, kind: StatefulSet, metadata: {{name: db}}, spec: {{volumeClaimTemplates: [{}], \
         selector: {{matchLabels: {{app: db}}}}, template: {{metadata: {{labels: {{app: db}}}}, spec: {{\
         terminationGracePeriodSeconds: 1, containers: [{{name: c, {BUSYBOX}, command: [sleep, '3600'], \
         volumeMounts: [{{name: local, mountPath: /l}}, {{name: sized, mountPath: /s}}]}}]}}}}}}}}",
        claims.join(", ")
    );
    ns.lab.apply(&ns.name, &manifest)?;
    ns.event("local-db-0", "ProvisioningSucceeded", "ReadWriteMany claim run on node")?;
    ns.shell("db-0", "echo local >/l/file; echo sized >/s/file")?;
    let node = || ns.kubectl("get pod db-0 -o jsonpath={.spec.nodeName}");
    let source = node()?;
    let command = format!("volume move local-db-0 -n {}", ns.name);
    rejected(ns.lab.wladm_on("cp1", &format!("{command} --to cp1")), &["untolerated taint"])?;

    ns.lab.wladm_on("cp1", &command)?;
    ensure!(node()? != source, "the pod is still on {source}");
    expect(&ns.shell("db-0", "cat /l/file /s/file")?, "local\nsized")?;
    let left = ns.lab.wladm(&format!("exec {source} -- ls -A {DIRECTORY}"))?;
    let volumes = ns.kubectl("get pvc -o jsonpath={.items[*].spec.volumeName}")?;
    ensure!(!volumes.split(' ').any(|volume| left.contains(volume)), "{left}");
    Ok(())
}
