//! Claims of the StorageClass that enforces sizes.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};
use windlass_tests::namespace::Namespace;

use super::claim;
use super::local::DIRECTORY;

#[test]
fn a_full_volume_rejects_writes_until_it_is_expanded() -> Result<()> {
    let mut ns = Namespace::new(Lab::open()?, "sized")?;
    ns.placement = "nodeSelector: {kubernetes.io/hostname: worker1}";
    let request = |size: &str| {
        let manifest = format!(
            "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: data}}, spec: {{storageClassName: \
             windlass-sized, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: {size}}}}}}}}}"
        );
        ns.lab.apply(&ns.name, &manifest)
    };
    let capacity = "get pvc data -o jsonpath={.status.capacity.storage}";
    let fill = "head -c 20000000 /dev/zero | cat >/v/large";
    request("1Mi")?;
    ns.mounting("first", "", &claim("data"))?;
    let error = ns.shell("first", &format!("echo kept >/v/file; ! ({fill}) 2>&1"))?;
    ensure!(error.contains("No space left on device"), "{error}");
    ns.shows(capacity, "16Mi")?;

    // Without CAP_SYS_RESOURCE only an unused volume grows.
    ns.kubectl("delete pod first")?;
    request("48Mi")?;
    ns.shows(capacity, "48Mi")?;
    ns.mounting("second", "", &claim("data"))?;
    expect(&ns.shell("second", &format!("{fill}; cat /v/file"))?, "kept")?;

    let path = format!("{DIRECTORY}/{}", ns.kubectl("get pvc data -o jsonpath={.spec.volumeName}")?);
    ns.kubectl("delete pod/second pvc/data")?;
    let is_gone = format!("exec worker1 -- test ! -e {path} -a ! -e {path}.img");
    eventually("the image to be deleted", || ns.lab.wladm(&is_gone)).map(drop)
}
