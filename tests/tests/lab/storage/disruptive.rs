//! Volumes while kubelets are killed, drivers hang, disks fill up and nodes lose power.

use std::fs;

use anyhow::{Result, ensure};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use windlass_tests::lab::{Lab, eventually, expect};

use super::driver::Driver;
use super::redis::{CLAIM, Redis};
use super::{claim, local};
use windlass_tests::namespace::{BUSYBOX, Namespace};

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
    let container = || ns.kubectl("get pod raw -o jsonpath={.status.containerStatuses[0].containerID}");
    let before = container()?;

    let hang = driver.path().join("files.hang");
    fs::write(&hang, "")?;
    ns.lab.kill("worker1", "kubelet")?;
    eventually("the driver to hang", || expect(&fs::read_to_string(&hang)?, "hanging"))?;
    ns.kubectl("set image pod/files c=busybox:latest")?;
    ns.shows("get pod files -o jsonpath={.status.containerStatuses[0].restartCount}", "1")?;
    eventually("the new container", || expect(&ns.shell("files", "cat /v/file")?, "kept"))?;
    fs::remove_file(hang)?;
    driver.wait_for_calls("files", "worker1", "stage publish stage publish")?;
    driver.wait_for_calls("raw", "worker1", "stage publish stage publish")?;
    let stats = eventually("the volume's stats", || ns.volume_stats("files"))?;
    ensure!(stats["inodesUsed"] == 1, "{stats}");
    expand(&ns)?;
    expect(&container()?, &before)?;

    ns.kubectl("delete pods files raw")?;
    driver.wait_for_calls("files", "worker1", "stage publish stage publish expand unpublish unstage")?;
    driver.wait_for_calls("raw", "worker1", "stage publish stage publish unpublish unstage")?;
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
fn redis_on_a_shared_volume_survives_a_reboot_and_leaves_a_dead_node_without_two_writers() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "failover")?;
    let (lab, mut driver) = (&ns.lab, Driver::new(&ns)?);
    fs::create_dir(driver.path().join(CLAIM))?;
    driver.volume(CLAIM, "Filesystem")?;
    driver.start("worker1")?;
    driver.start("worker2")?;
    let redis = Redis::start(&ns, "worker2")?;
    driver.attach(CLAIM, "worker2")?;
    redis.assert_nothing_lost("the start")?;

    let repair = Repair(lab);
    lab.wladm("node stop worker2")?;
    lab.wladm("node start worker2")?;
    // Redis must not start on the empty mount point.
    ns.event("redis-0", "FailedMount", "not found in the list of registered CSI drivers")?;
    driver.start("worker2")?;
    driver.wait_for_calls(CLAIM, "worker2", "stage publish stage publish")?;
    redis.assert_nothing_lost("the reboot")?;

    redis.place("worker1")?;
    lab.wladm("node stop worker2")?;
    // The node lifecycle controller and the pod garbage collector would take a minute for these two steps.
    let silent = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    lab.kubectl(&format!("patch node worker2 --subresource=status -p {silent}"))?;
    ns.kubectl("delete pod redis-0 --force --grace-period=0")?;
    // The node is not yet marked out of service, and still has the volume in use.
    ns.event("redis-0", "FailedAttachVolume", "Multi-Attach error")?;
    let attachments = driver.attachments(CLAIM)?;
    ensure!(attachments.len() == 1 && attachments[0]["spec"]["nodeName"] == "worker2", "{attachments:?}");
    expect(&driver.calls(CLAIM, "worker1")?, "")?;

    lab.kubectl(&format!("taint node worker2 {OUT_OF_SERVICE}"))?;
    driver.attach(CLAIM, "worker1")?;
    redis.assert_nothing_lost("the move")?;

    drop(repair);
    driver.start("worker2")?;
    driver.wait_for_calls(CLAIM, "worker2", "stage publish stage publish unpublish unstage")?;
    eventually("worker2 to release the volume", || {
        expect(&lab.kubectl("get node worker2 -o jsonpath={.status.volumesInUse}")?, "")
    })?;
    drop(redis);
    driver.wait_for_calls(CLAIM, "worker1", "stage publish unpublish unstage")
}

#[test]
fn redis_keeps_its_writes_through_pod_deletion_kubelet_kill_and_power_cut() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "database")?;
    let (lab, redis) = (&ns.lab, Redis::start(&ns, "worker1")?);
    redis.assert_nothing_lost("the start")?;
    ns.kubectl("delete pod redis-0")?;
    redis.assert_nothing_lost("the pod's deletion")?;
    lab.kill("worker1", "kubelet")?;
    redis.assert_nothing_lost("the kubelet's death")?;
    expect(&redis.restarts()?, "0")?;
    lab.wladm("node stop worker1")?;
    lab.wladm("node start worker1")?;
    eventually("a new container", || expect(&redis.restarts()?, "1"))?;
    redis.assert_nothing_lost("the power cut")?;

    let volume = ns.kubectl(&format!("get pvc {CLAIM} -o jsonpath={{.spec.volumeName}}"))?;
    lab.wladm(&format!("exec worker1 -- test -d {}/{volume}/appendonlydir", local::DIRECTORY))?;
    drop(redis);
    ns.kubectl(&format!("delete pvc {CLAIM} --wait=false"))?;
    eventually("the volume to be deleted", || {
        expect(&lab.kubectl(&format!("get pv {volume} --ignore-not-found -o name"))?, "")
    })?;
    lab.wladm(&format!("exec worker1 -- test ! -e {}/{volume}", local::DIRECTORY)).map(drop)
}

/// A tmpfs of a few inodes in place of worker1's disk for local volumes.
struct SmallDisk(Lab);

impl SmallDisk {
    fn mount(lab: Lab) -> Result<Self> {
        lab.wladm(&format!("exec worker1 -- mkdir -p {}", local::DIRECTORY))?;
        lab.wladm(&format!(
            "exec worker1 -- mount -t tmpfs -o size=64k,nr_inodes=8 small {}",
            local::DIRECTORY
        ))?;
        Ok(Self(lab))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.0.wladm(&format!("exec worker1 -- umount --lazy {}", local::DIRECTORY));
    }
}

#[test]
fn a_full_disk_is_named_and_retried_and_costs_no_data() -> Result<()> {
    let _disk = SmallDisk::mount(Lab::open()?)?;
    let mut ns = Namespace::new(Lab::open()?, "full")?;
    local::provision(&mut ns, "first")?;
    ns.shell("first", "for n in $(seq 8); do touch /v/filler$n || exit 0; done; exit 1")?;
    local::request(&mut ns, "second")?;
    ns.event("second", "ProvisioningFailed", "No space left on device")?;
    ns.shell("first", "rm /v/filler*")?;
    ns.shell("second", "echo new >/v/file")?;
    expect(&ns.shell("first", "cat /v/file")?, "kept")
}
