//! The directories of manifests and image archives, on the shared lab.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, call, eventually, expect};

const MANIFEST: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: created, namespace: addons}, data: {from: file}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: adopted, namespace: addons}, data: {from: file}}
";

#[test]
fn a_removed_manifest_takes_along_only_what_it_created() -> Result<()> {
    let (lab, directory) = (Lab::open()?, tempfile::tempdir()?);
    lab.namespace("addons")?;
    lab.kubectl("-n addons create configmap adopted")?;
    let (source, target) = (directory.path().join("test.yaml"), "/var/lib/windlass/manifests/test.yaml");
    std::fs::write(&source, MANIFEST)?;
    let settled = || {
        eventually("the manifests to be applied", || lab.wladm_on("cp1", "addons status"))?;
        lab.kubectl("-n addons get configmaps -o jsonpath={.items[?(@.data.from)].metadata.name}")
    };
    lab.wladm(&format!("exec cp1 -- install -D {} {target}", source.display()))?;
    expect(&settled()?, "adopted created")?;
    lab.wladm(&format!("exec cp1 -- rm {target}"))?;
    expect(&settled()?, "adopted")?;
    lab.kubectl("delete namespace addons --wait=false").map(drop)
}

#[test]
fn a_compressed_archive_is_loaded_and_pinned() -> Result<()> {
    let (lab, directory) = (Lab::open()?, tempfile::tempdir()?);
    let (source, archive) =
        (format!("{}/deploy/example/web", crate::ROOT), format!("{}/a.tar", directory.path().display()));
    call("wladm", &["image", "build", &source, "--tag", "example/addon:1", "--output", &archive], "")?;
    let target = "/var/lib/windlass/images/addon.tar.gz";
    lab.wladm(&format!("exec worker1 -- gzip -1 {archive}"))?;
    lab.wladm(&format!("exec worker1 -- cp {archive}.gz {target}"))?;
    eventually("the archive to be loaded", || lab.wladm_on("worker1", "addons status"))?;
    lab.wladm(&format!("exec worker1 -- rm {target}"))?;
    eventually("the runtime to list the image", || {
        let images = lab.wladm_on("worker1", "image list")?;
        ensure!(
            images.lines().any(|line| line.contains("example/addon:1") && line.ends_with("yes")),
            "{images}"
        );
        Ok(())
    })
}
