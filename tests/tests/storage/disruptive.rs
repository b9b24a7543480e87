//! CSI volumes while kubelets are killed and nodes lose power.

use std::fs;

use anyhow::{Result, ensure};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use windlass_tests::lab::{Lab, eventually, expect};

use crate::claim;
use crate::driver::Driver;
use crate::namespace::{BUSYBOX, Namespace};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";

#[test]
fn csi_volumes_outlast_the_kubelet_and_are_detached_after_use() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "csi")?;
    let mut driver = Driver::new(&ns)?;
    fs::create_dir(driver.path().join("files"))?;
    // The major number is one for experiments: no device is behind it, and nobody opens it.
    mknod(&driver.path().join("raw"), SFlag::S_IFBLK, Mode::S_IRUSR, makedev(60, 7))?;
    driver.volume("files", "Filesystem")?;
    driver.volume("raw", "Block")?;
    ns.mounting("files", "subPath: db", &claim("files"))?;
    let device = format!("{BUSYBOX}, volumeDevices: [{{name: v, devicePath: /dev/raw}}]");
    ns.pod("raw", &device, &format!("volumes: [{{name: v, {}}}]", claim("raw")))?;
    ns.event("files", "FailedMount", "not found in the list of registered CSI drivers")?;

    driver.start("worker1")?;
    driver.attach("files", "worker1")?;
    driver.attach("raw", "worker1")?;
    expect(&ns.shell("files", "echo kept >/v/file; stat -c %g /v/file")?, "123")?;
    expect(&ns.shell("raw", "stat -c '%F %t:%T' /dev/raw")?, "block special file 3c:7")?;
    let container = || ns.kubectl("get pod files -o jsonpath={.status.containerStatuses[0].containerID}");
    let before = container()?;

    ns.lab.kill("worker1", "kubelet")?;
    driver.saw("files", "worker1", "stage publish stage publish")?;
    driver.saw("raw", "worker1", "stage publish stage publish")?;
    let stats = eventually("the volume's stats", || ns.volume_stats("files"))?;
    ensure!(stats["inodesUsed"] == 1, "{stats}");
    expand(&ns)?;
    expect(&container()?, &before)?;

    ns.kubectl("delete pods files raw")?;
    driver.saw("files", "worker1", "stage publish stage publish expand unpublish unstage")?;
    driver.saw("raw", "worker1", "stage publish stage publish unpublish unstage")?;
    eventually("the volumes to be detached", || {
        ensure!(driver.attachments("files")?.is_empty() && driver.attachments("raw")?.is_empty());
        Ok(())
    })?;
    expect(&fs::read_to_string(driver.path().join("files/db/file"))?, "kept\n")
}

/// Plays the driver's resizer for the claim `files`.
fn expand(ns: &Namespace) -> Result<()> {
    ns.kubectl(&format!(r#"patch pv {}-files -p {{"spec":{{"capacity":{{"storage":"2Mi"}}}}}}"#, ns.name))?;
    ns.kubectl("annotate pod files look=now")?;
    ns.shows("get pvc files -o jsonpath={.status.capacity.storage}", "2Mi")?;
    ns.event("files", "FileSystemResizeSuccessful", "persistentvolumeclaim/files")
}

/// Brings worker2 back into service, also after a failure.
struct Repair<'a>(&'a Lab);

impl Drop for Repair<'_> {
    fn drop(&mut self) {
        let _ = self.0.wladm("node start worker2");
        let _ = self.0.kubectl(&format!("taint node worker2 {OUT_OF_SERVICE}-"));
        let _ = self.0.kubectl("wait node/worker2 --for=condition=Ready --timeout=180s");
    }
}

#[test]
fn a_shared_volume_leaves_a_dead_node_and_never_has_two_writers() -> Result<()> {
    let mut ns = Namespace::new(Lab::open()?, "failover")?;
    ns.placement = "nodeName: worker2";
    ns.mounting("old", "", &claim("disk"))?;
    ns.placement = "nodeName: worker1";
    let (lab, mut driver) = (&ns.lab, Driver::new(&ns)?);
    fs::create_dir(driver.path().join("disk"))?;
    driver.volume("disk", "Filesystem")?;
    driver.start("worker1")?;
    driver.start("worker2")?;
    driver.attach("disk", "worker2")?;
    ns.shell("old", "echo old >>/v/log")?;
    ns.mounting("new", "", &claim("disk"))?;
    ns.event("new", "FailedAttachVolume", "Multi-Attach error")?;

    let repair = Repair(lab);
    lab.wladm("node stop worker2")?;
    // The node lifecycle controller and the pod garbage collector would take a minute for these two steps.
    let silent = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    lab.kubectl(&format!("patch node worker2 --subresource=status -p {silent}"))?;
    ns.kubectl("delete pod old --force --grace-period=0")?;
    // Nobody has said yet that the node is off, and it still has the volume in use.
    let attachments = driver.attachments("disk")?;
    ensure!(attachments.len() == 1 && attachments[0]["spec"]["nodeName"] == "worker2", "{attachments:?}");
    expect(&driver.calls("disk", "worker1")?, "")?;

    lab.kubectl(&format!("taint node worker2 {OUT_OF_SERVICE}"))?;
    driver.attach("disk", "worker1")?;
    expect(&ns.shell("new", "echo new >>/v/log; cat /v/log")?, "old\nnew")?;

    drop(repair);
    driver.start("worker2")?;
    driver.saw("disk", "worker2", "stage publish unpublish unstage")?;
    eventually("worker2 to let go", || {
        expect(&lab.kubectl("get node worker2 -o jsonpath={.status.volumesInUse}")?, "")
    })?;
    ns.kubectl("delete pod new")?;
    driver.saw("disk", "worker1", "stage publish unpublish unstage")
}
