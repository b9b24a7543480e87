//! Static `local` volumes on real loop devices, from a pod's claim to its release.

use std::os::unix::fs::{FileExt, MetadataExt};

use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::{Value, json};

use super::*;
use crate::spec::downward::DownwardContext;
use crate::volumes::csi::tests::node::{TestNode, pod};
use crate::volumes::{Purpose, is_external};

const MI: u64 = 1 << 20;

/// A loop device on a temporary file.
struct Disk {
    device: String,
    image: tempfile::NamedTempFile,
}

impl Disk {
    fn new(bytes: u64) -> Self {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(bytes).unwrap();
        let device = run(command("losetup").args(["--find", "--show"]).arg(image.path()), 0).unwrap();
        Self { device: device.trim().to_owned(), image }
    }

    fn run(&self, binary: &str, arguments: &[&str]) {
        run(command(binary).args(arguments).arg(&self.device), 0).unwrap();
    }

    fn resize(&self, bytes: u64) {
        self.image.as_file().set_len(bytes).unwrap();
        self.run("losetup", &["--set-capacity"]);
    }

    /// Writes an MBR with one Linux partition of 2048 sectors.
    fn partition(&self) {
        let device = File::options().write(true).open(&self.device).unwrap();
        device.write_all_at(b"\0\0\0\0\x83\0\0\0\0\x08\0\0\0\x08\0\0", 446).unwrap();
        device.write_all_at(b"\x55\xaa", 510).unwrap();
        device.sync_all().unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        _ = run(command("losetup").args(["--detach", &self.device]), 0);
    }
}

async fn node_with(path: &str) -> TestNode {
    let node = TestNode::new().await;
    node.change_volume(json!({"csi": null, "local": {"path": path}}));
    node
}

/// Refreshes the volume of the pod `a`, and returns the claim's status.
async fn refresh(node: &TestNode) -> Value {
    let pod = pod("a", json!({}));
    node.volumes.set_up_all(&pod, &DownwardContext::default(), is_external, Purpose::Refresh).await.unwrap();
    node.api.read("persistentvolumeclaims/data")["status"].clone()
}

fn filesystem_bytes(path: &Path) -> u64 {
    statvfs(path).map(|found| found.blocks() * found.fragment_size()).unwrap()
}

#[tokio::test]
async fn a_blank_device_is_formatted_once_and_shared_by_its_pods() {
    let disk = Disk::new(16 * MI);
    let mut node = node_with(&disk.device).await;
    node.change_volume(json!({"mountOptions": ["noexec"]}));
    let [a, b, c] = ["a", "b", "c"].map(|uid| pod(uid, json!({"securityContext": {"fsGroup": 123}})));

    let (first, second) = tokio::try_join!(node.mount(&a), node.mount(&b)).unwrap();
    fs::write(first.path.join("file"), "kept").unwrap();
    assert_eq!(second.path.join("file").metadata().unwrap().gid(), 123);
    assert_eq!(second.path.metadata().unwrap().dev(), fs::metadata(&disk.device).unwrap().rdev());
    assert!(statvfs(&second.path).unwrap().flags().contains(FsFlags::ST_NOEXEC));

    node.restart(|_| ()).await;
    refresh(&node).await;
    assert_eq!(unmount::mount_points(&node.root.join("pods")).unwrap(), [first.path, second.path]);

    node.release("a").await;
    node.release("b").await;
    assert!(unmount::mount_points(&node.root.join("pods")).unwrap().is_empty());
    assert_eq!(fs::read_to_string(node.mount(&c).await.unwrap().path.join("file")).unwrap(), "kept");
}

#[tokio::test]
async fn a_device_that_cannot_be_mounted_stays_unchanged() {
    let check = async |prepare: fn(&Disk), spec: Value, expected: &str| {
        let disk = Disk::new(4 * MI);
        prepare(&disk);
        let before = fs::read(&disk.image).unwrap();
        let node = node_with(&disk.device).await;
        node.change_volume(spec);

        let error = node.mount(&pod("a", json!({}))).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(fs::read(&disk.image).unwrap() == before, "{expected}");
        assert!(!node.root.join("pods/a/volumes/kubernetes.io~local-volume/pv").exists());
    };
    let partitioned_filesystem = |disk: &Disk| {
        disk.run("mkfs.ext4", &[]);
        disk.partition();
    };

    check(Disk::partition, json!({}), "a dos partition table").await;
    check(partitioned_filesystem, json!({}), "a dos partition table, ext4").await;
    check(|disk| disk.run("mkswap", &[]), json!({}), "signatures of swap").await;
    check(|disk| disk.run("mkfs.ext4", &[]), json!({"local": {"fsType": "xfs"}}), "holds ext4").await;
    check(|disk| disk.resize(0), json!({}), "cannot read the device").await;
    check(|_| (), json!({"mountOptions": ["noatime,ro"]}), "read-only volume is not formatted").await;
    check(|_| (), json!({"local": {"fsType": "../ext4"}}), "not the name of a filesystem").await;
    check(|_| (), json!({"local": {"fsType": "etx4"}}), "cannot run mkfs.etx4").await;
}

#[tokio::test]
async fn a_claim_is_expanded_once_its_device_and_filesystem_have_grown() {
    let disk = Disk::new(16 * MI);
    let node = node_with(&disk.device).await;
    let mounted = node.mount(&pod("a", json!({}))).await.unwrap();
    fs::write(mounted.path.join("file"), "kept").unwrap();

    node.change_volume(json!({"capacity": {"storage": "32Mi"}}));
    let status = refresh(&node).await;
    assert_eq!(status["capacity"]["storage"], "1Ki");
    assert!(status["conditions"][0]["message"].as_str().unwrap().ends_with("enlarge the device"));

    disk.resize(32 * MI);
    if !can_resize_online().unwrap() {
        assert!(
            refresh(&node).await["conditions"][0]["message"].as_str().unwrap().contains("recreate its pods")
        );
        // Unlike a release, this waits until nothing holds the filesystem.
        while nix::mount::umount(&mounted.path) == Err(nix::errno::Errno::EBUSY) {}
    }
    assert_eq!(refresh(&node).await, json!({"phase": "Bound", "capacity": {"storage": "32Mi"}}));
    assert!(filesystem_bytes(&mounted.path) > 24 * MI);
    assert_eq!(fs::read_to_string(mounted.path.join("file")).unwrap(), "kept");
}

#[tokio::test]
async fn a_directory_and_a_raw_device_need_only_the_claims_status() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new(MI);
    let raw = json!({"containers": [{"name": "c", "volumeDevices": [{"name": "v", "devicePath": "/v"}]}]});
    let size = json!({"storage": "1Mi"});
    let pending =
        json!({"allocatedResources": size, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});

    for (path, mode, spec) in
        [(directory.path().to_str().unwrap(), "Filesystem", json!({})), (&disk.device, "Block", raw)]
    {
        let node = node_with(path).await;
        node.change_volume(json!({"capacity": size, "volumeMode": mode}));
        node.api.merge("persistentvolumeclaims/data", &json!({"status": pending}));

        assert!(node.mount(&pod("a", spec)).await.unwrap().is_expandable);
        let expected = json!({"phase": "Bound", "capacity": size, "allocatedResources": size});
        assert_eq!(node.api.read("persistentvolumeclaims/data")["status"], expected);
    }
    assert!(fs::read(&disk.image).unwrap().iter().all(|byte| *byte == 0));
}
