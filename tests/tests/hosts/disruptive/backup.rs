//! An encrypted backup of a worker's volume, restored onto another node. The keys are those of the reference `age`.

use anyhow::Result;
use windlass_tests::lab::{Lab, eventually, expect, rejected};

const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: worker1}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

/// Creates a key on cp1, and returns the fields of the cluster's configuration that encrypt backups to it.
pub(super) fn prepare(lab: &Lab) -> Result<String> {
    lab.wladm("exec cp1 -- age-keygen -o /run/key")?;
    Ok(format!("backup: {{recipients: [{}]}}", lab.wladm("exec cp1 -- age-keygen -y /run/key")?))
}

/// Destroys worker1. The cluster has the fields from [`prepare`].
pub(super) fn a_volume_outlives_its_node(lab: &Lab) -> Result<()> {
    let on = |host: &str, command: &str| lab.wladm(&format!("exec {host} -- {command}"));
    lab.apply("default", CLAIM)?;
    let is_bound = || expect(&lab.kubectl("get pvc data -o jsonpath={.status.phase}")?, "Bound");
    eventually("the claim is bound", is_bound)?;
    let path = lab.kubectl("get pv -o jsonpath={.items[0].spec.local.path}")?;
    on("worker1", &format!("install -o 999 -m 640 /bin/sh {path}/file"))?;

    let archive = lab.wladm_on("cp1", "backup --volumes")?;
    on("cp1", &format!("age --decrypt -i /run/key -o /run/plain {archive}"))?;
    lab.wladm_on("cp1", "backup verify /run/plain")?;
    let restore =
        |flags: &str| lab.wladm_on("cp1", &format!("restore --volumes {archive} -i /run/key {flags}"));
    rejected(restore("--claim default/data"), &["could not be restored"])?;

    lab.wladm("node wipe worker1")?;
    lab.wladm_on("cp1", "node remove worker1 --force")?;
    rejected(lab.wladm_on("cp1", "backup --volumes"), &["lacks the volume default/data"])?;
    restore("--to-node cp1")?;
    on("cp1", &format!("cmp /bin/sh {path}/file"))?;
    expect(&on("cp1", &format!("stat -c %u:%a {path}/file"))?, "999:640")?;
    expect(&lab.kubectl("get pv -o jsonpath={..nodeAffinity..values[0]}")?, "cp1")?;
    eventually("the claim is bound again", is_bound)
}
