//! Claims of the default StorageClass.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};

use super::claim;
use windlass_tests::namespace::Namespace;

pub(crate) const DIRECTORY: &str = "/var/lib/windlass/volumes";

/// Creates a claim without a class and a pod of the same name on worker1.
pub(crate) fn request(ns: &mut Namespace, name: &str) -> Result<()> {
    ns.placement = "nodeSelector: {kubernetes.io/hostname: worker1}";
    let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    let manifest =
        format!("{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {spec}}}");
    ns.lab.apply(&ns.name, &manifest)?;
    ns.mounting(name, "", &claim(name)).map(drop)
}

/// Creates a pod with a claim and writes to its volume. Returns the PersistentVolume's name and directory.
pub(crate) fn provision(ns: &mut Namespace, name: &str) -> Result<(String, String)> {
    request(ns, name)?;
    ns.shell(name, "echo kept >/v/file")?;
    let volume = ns.kubectl(&format!("get pvc {name} -o jsonpath={{.spec.volumeName}}"))?;
    let path = ns.kubectl(&format!("get pv {volume} -o jsonpath={{.spec.local.path}}"))?;
    expect(&path, &format!("{DIRECTORY}/{volume}"))?;
    Ok((volume, path))
}

#[test]
fn a_claim_outlives_its_pod_and_takes_its_directory_along() -> Result<()> {
    let mut ns = Namespace::new(Lab::open()?, "local")?;
    let (volume, path) = provision(&mut ns, "data")?;
    ns.kubectl("delete pod data")?;
    ns.mounting("next", "", &claim("data"))?;
    expect(&ns.shell("next", "cat /v/file; stat -c %g /v/file")?, "kept\n123")?;
    let stats = eventually("the volume's stats", || ns.volume_stats("next"))?;
    ensure!(stats["inodesUsed"] == 2 && stats["pvcRef"]["name"] == "data", "{stats}");

    ns.kubectl("delete pod/next pvc/data")?;
    eventually("the volume to be deleted", || {
        expect(&ns.kubectl(&format!("get pv {volume} --ignore-not-found"))?, "")
    })?;
    ns.lab.wladm(&format!("exec worker1 -- test ! -e {path}")).map(drop)
}

#[test]
fn a_lost_directory_is_an_error_and_a_retained_one_stays() -> Result<()> {
    let mut ns = Namespace::new(Lab::open()?, "retained")?;
    let (volume, path) = provision(&mut ns, "data")?;
    let on_node = |command: String| ns.lab.wladm(&format!("exec worker1 -- {command}"));
    let set_policy = |policy: &str| {
        ns.kubectl(&format!(
            r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"{policy}"}}}}"#
        ))
    };
    set_policy("Retain")?;
    on_node(format!("mv {path} {path}.away"))?;
    ns.mounting("lost", "", &claim("data"))?;
    ns.event("lost", "FailedMount", "does not exist")?;
    on_node(format!("mv -T {path}.away {path}"))?;

    ns.kubectl("delete pod/data pod/lost pvc/data")?;
    ns.shows(&format!("get pv {volume} -o jsonpath={{.status.phase}}"), "Released")?;
    expect(&on_node(format!("cat {path}/file"))?, "kept")?;
    set_policy("Delete")?;
    eventually("the directory to be deleted", || on_node(format!("test ! -e {path}"))).map(drop)
}
