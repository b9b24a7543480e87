//! CSI volumes from registration to teardown, against a driver on a socket.

mod driver;
pub(in crate::volumes) mod node;

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use proto::csi::node_service_capability::rpc;
use proto::csi::volume_capability::AccessType;
use serde_json::{Value, json};
use tonic::Code;

use crate::spec::downward::DownwardContext;
use driver::NAME;
use node::{TestNode, eventually, pod};

const IN_USE: &str = "kubernetes.io/csi/test.csi^h";
const FULL_LIFECYCLE: [&str; 4] = ["Stage", "Publish", "Unpublish", "Unstage"];
/// `printf h | sha256sum`, and the same of `htest.csin1`.
const STAGING: &str = "plugins/kubernetes.io/csi/test.csi/aaa9402664f1a41f40ebbc52c9993eb66aeb366602958fdfaa283b71e64db123/globalmount";
const ATTACHMENT: &str =
    "volumeattachments/csi-af7670d35f5fb68ac6a647fb422ec1ef50d9510260fa02197957fe84bf5d2a70";

fn in_use(node: &TestNode) -> Value {
    node.api.read("nodes/n1")["status"]["volumesInUse"].clone()
}

fn attach(node: &TestNode) {
    let spec = json!({"attacher": NAME, "nodeName": "n1", "source": {}});
    let status = json!({"attached": true, "attachmentMetadata": {"lun": "3"}});
    node.api.merge(ATTACHMENT, &json!({"spec": spec, "status": status}));
    node.api.merge("nodes/n1", &json!({"status": {"volumesAttached": [{"name": IN_USE, "devicePath": ""}]}}));
    node.volumes.started.get().unwrap().csi.node_changed();
}

fn fail(node: &TestNode, call: &'static str, code: Option<Code>) {
    node.driver.script.lock().failures = code.map(|code| (call, code)).into_iter().collect();
}

#[tokio::test]
async fn a_driver_is_listed_until_its_last_instance_deregisters() {
    let node = TestNode::with_driver().await;
    let drivers = || node.api.read("csinodes/n1")["spec"]["drivers"].clone();
    let metadata = || node.api.read("nodes/n1")["metadata"].clone();
    let entry = json!({"name": NAME, "nodeID": "id-1", "topologyKeys": ["test.csi/zone"], "allocatable": {"count": 7}});
    assert_eq!(drivers(), json!([entry]));
    assert_eq!(
        metadata()["annotations"],
        json!({"csi.volume.kubernetes.io/nodeid": r#"{"test.csi":"id-1"}"#})
    );
    assert_eq!(node.api.read("csinodes/n1")["metadata"]["ownerReferences"][0]["uid"], "n1");

    assert_eq!(node.plug("nested/second.sock").await, "");
    node.unplug("driver.sock");
    node.mount(&pod("a", json!({}))).await.unwrap();
    assert_eq!(drivers(), json!([entry]));
    node.unplug("nested/second.sock");
    eventually("the deregistration", || drivers() == json!([])).await;
    assert_eq!(
        (&metadata()["annotations"], &metadata()["labels"]),
        (&json!({}), &json!({"test.csi/zone": "a"}))
    );

    node.driver.script.lock().zone = "b".to_owned();
    assert!(node.plug("driver.sock").await.contains("topology collision"));
    assert!(
        node.mount(&pod("b", json!({}))).await.unwrap_err().contains("not found in the list of registered")
    );
}

#[tokio::test]
async fn a_volume_is_in_use_from_before_it_is_staged_until_it_is_unstaged() {
    let node = TestNode::with_driver().await;
    node.change_driver(json!({"attachRequired": true}));
    let first = pod("a", json!({}));
    let (ready, ()) = tokio::join!(node.mount(&first), async {
        eventually("volumesInUse", || in_use(&node) == json!([IN_USE])).await;
        assert!(node.calls().is_empty());
        attach(&node);
    });
    let path = ready.unwrap().path;
    assert_eq!(path, node.root.join("pods/a/volumes/kubernetes.io~csi/pv/mount"));
    let stage = node.driver.script.lock().stage.clone();
    assert_eq!(
        (node.root.join(STAGING), &*stage.publish_context["lun"]),
        (stage.staging_target_path.into(), "3")
    );
    std::fs::write(path.join("file"), "kept").unwrap();
    node.mount(&pod("b", json!({}))).await.unwrap();

    fail(&node, "Unstage", Some(Code::Internal));
    node.release("a").await;
    assert_eq!(node.calls(), ["Stage", "Publish", "Publish", "Unpublish"]);
    node.release("b").await;
    eventually("a retry", || node.calls().ends_with(&["Unstage", "Unstage"])).await;
    assert_eq!(in_use(&node), json!([IN_USE]));
    fail(&node, "Unstage", None);
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
    eventually("the volume to be free", || in_use(&node).is_null()).await;
    assert!(node.driver.data.join("file").exists() && !node.root.join(STAGING).parent().unwrap().exists());
}

#[tokio::test]
async fn a_shorter_update_period_applies_before_the_old_one_ends() {
    let node = TestNode::new().await;
    node.change_driver(json!({"nodeAllocatableUpdatePeriodSeconds": 3600}));
    assert_eq!(node.plug("driver.sock").await, "");
    node.api.merge("csinodes/n1", &json!({"spec": {"drivers": []}}));

    node.change_driver(json!({"nodeAllocatableUpdatePeriodSeconds": 1}));

    let limit = || node.api.read("csinodes/n1")["spec"]["drivers"][0]["allocatable"]["count"].clone();
    eventually("the driver's limit", || limit() == 7).await;
}

#[tokio::test]
async fn an_exhausted_attachment_is_reported_and_refreshes_the_attach_limit() {
    let node = TestNode::with_driver().await;
    let pod = pod("a", json!({}));
    node.change_driver(json!({"attachRequired": true, "nodeAllocatableUpdatePeriodSeconds": 3600}));
    let outdated = json!({"name": NAME, "nodeID": "id-1", "allocatable": {"count": 20}});
    node.api.merge("csinodes/n1", &json!({"spec": {"drivers": [outdated]}}));
    let spec = json!({"attacher": NAME, "nodeName": "n1", "source": {}});
    let status = json!({"attached": false, "attachError": {"errorCode": 8, "message": "no free slot"}});
    node.api.merge(ATTACHMENT, &json!({"spec": spec, "status": status}));

    let failures = node.volumes.mount(&pod, &DownwardContext::default()).await.unwrap_err();
    assert!(failures[0].is_attach_limit && failures[0].message.ends_with("no free slot"), "{failures:?}");
    let limit = || node.api.read("csinodes/n1")["spec"]["drivers"][0]["allocatable"]["count"].clone();
    eventually("the driver's limit", || limit() == 7).await;

    attach(&node);
    node.mount(&pod).await.unwrap();
}

#[tokio::test]
async fn a_secret_that_the_driver_quotes_is_redacted() {
    for call in ["Stage", "Publish"] {
        let node = TestNode::with_driver().await;
        // "on fire" and a line break.
        node.api.merge("secrets/s", &json!({"data": {"key": "b24gZmlyZQo="}}));
        node.change_volume(
            json!({"csi": {format!("node{call}SecretRef"): {"name": "s", "namespace": "ns"}}}),
        );
        fail(&node, call, Some(Code::Internal));
        let error = node.mount(&pod("a", json!({}))).await.unwrap_err();
        assert!(error.ends_with("desc = disk [REDACTED]"), "{error}");
    }
}

#[tokio::test]
async fn the_driver_gets_secrets_pod_info_tokens_and_options() {
    let node = TestNode::with_driver().await;
    node.driver.script.lock().capabilities.push(rpc::Type::VolumeMountGroup);
    node.api.merge("secrets/stage", &json!({"data": {"key": "cw=="}}));
    let secret = |name| json!({"name": name, "namespace": "ns"});
    let csi = json!({"fsType": "xfs", "volumeAttributes": {"tier": "fast"}, "nodeStageSecretRef": secret("stage"), "nodePublishSecretRef": secret("publish")});
    node.change_volume(json!({"mountOptions": ["noatime"], "csi": csi}));
    node.change_driver(
        json!({"podInfoOnMount": true, "requiresRepublish": true, "tokenRequests": [{"audience": "vault"}]}),
    );
    let pod = pod("a", json!({"securityContext": {"fsGroup": 123}}));
    assert_eq!(node.mount(&pod).await.unwrap_err(), "Secret ns/publish not found");
    node.api.merge("secrets/publish", &json!({"data": {"key": "cA=="}}));
    node.mount(&pod).await.unwrap();

    let tokens = json!({"vault": {"token": "secret-token", "expirationTimestamp": "2100-01-01T00:00:00Z"}});
    let stage = node.driver.script.lock().stage.clone();
    let mut publish = node.driver.script.lock().publish.clone();
    assert_eq!((json!(stage.secrets), json!(publish.secrets)), (json!({"key": "s"}), json!({"key": "p"})));
    assert_eq!(json!(stage.volume_context), json!({"tier": "fast"}));
    let given = publish.volume_context.remove("csi.storage.k8s.io/serviceAccount.tokens").unwrap();
    assert_eq!(given.parse::<Value>().unwrap(), tokens);
    let context = json!({
        "tier": "fast",
        "csi.storage.k8s.io/pod.name": "web",
        "csi.storage.k8s.io/pod.namespace": "ns",
        "csi.storage.k8s.io/pod.uid": "a",
        "csi.storage.k8s.io/serviceAccount.name": "app",
        "csi.storage.k8s.io/ephemeral": "false",
    });
    assert_eq!(json!(publish.volume_context), context);
    let Some(AccessType::Mount(mount)) = publish.volume_capability.unwrap().access_type else { panic!() };
    assert_eq!(
        (&*mount.fs_type, &*mount.mount_flags[0], &*mount.volume_mount_group),
        ("xfs", "noatime", "123")
    );
    assert_ne!(node.driver.data.metadata().unwrap().gid(), 123);

    // A failed republish leaves the volume to its containers.
    node.change_driver(json!({"serviceAccountTokenInSecrets": true}));
    fail(&node, "Publish", Some(Code::Internal));
    node.volumes
        .set_up_all(
            &pod,
            &DownwardContext::default(),
            crate::volumes::is_external,
            crate::volumes::Purpose::Refresh,
        )
        .await
        .unwrap_err();
    let publish = node.driver.script.lock().publish.clone();
    assert_eq!((json!(publish.volume_context), publish.secrets.len()), (context, 2));
    node.release("a").await;
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
}

#[tokio::test]
async fn only_calls_that_may_have_taken_effect_are_undone() {
    for (call, code, expected) in [
        ("Stage", Code::InvalidArgument, &["Stage"][..]),
        ("Stage", Code::DeadlineExceeded, &["Stage", "Unstage"]),
        ("Publish", Code::Internal, &["Stage", "Publish", "Unstage"]),
        ("Publish", Code::Aborted, &FULL_LIFECYCLE),
    ] {
        let node = TestNode::with_driver().await;
        fail(&node, call, Some(code));
        let error = node.mount(&pod("a", json!({}))).await.unwrap_err();
        assert_eq!(error, format!("Node{call}Volume failed: rpc error: code = {code:?} desc = disk on fire"));
        node.release("a").await;
        assert_eq!(node.settled().await, expected, "{call} {code}");
    }
}

#[tokio::test]
async fn a_teardown_waits_for_the_call_of_a_cancelled_mount() {
    let node = TestNode::with_driver().await;
    let (gate, pod) = (node.driver.gate.lock().await, pod("a", json!({})));
    tokio::select! {
        mounted = node.mount(&pod) => panic!("{mounted:?}"),
        () = eventually("the call", || node.calls().contains(&"Publish")) => {}
    }
    let error = node.volumes.release_within("a", std::time::Duration::from_millis(50)).await.unwrap_err();
    assert!(error.to_string().ends_with("the driver has not unpublished it yet"));
    assert_eq!(node.calls(), ["Stage", "Publish"]);
    drop(gate);
    node.release("a").await;
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
}

#[tokio::test]
async fn a_hung_driver_delays_no_start_on_a_mounted_volume() {
    let mut node = TestNode::with_driver().await;
    node.change_driver(json!({"requiresRepublish": true}));
    let pod = Arc::new(pod("a", json!({})));
    let ready = node.mount(&pod).await.unwrap();
    let gate = node.driver.gate.clone().lock_owned().await;
    let refresh = node.volumes.begin_refresh(pod.clone(), DownwardContext::default(), Arc::default());
    eventually("the republish", || node.calls() == ["Stage", "Publish", "Publish"]).await;
    assert_eq!(node.mount(&pod).await.unwrap(), ready);
    refresh.await.unwrap_err();

    node.restart(|node| node.unplug("driver.sock")).await;
    assert_eq!(node.mount(&pod).await.unwrap(), ready);
    assert_eq!(node.calls(), ["Stage", "Publish", "Publish"]);
    // The empty mount point is not the volume.
    nix::mount::umount(&ready.path).unwrap();
    assert!(node.mount(&pod).await.unwrap_err().contains("not found in the list of registered"));
    drop(gate);
}

#[tokio::test]
async fn a_refresh_does_not_outlast_the_release() {
    let node = TestNode::with_driver().await;
    let pod = Arc::new(pod("a", json!({})));
    node.mount(&pod).await.unwrap();
    let begin = || node.volumes.begin_refresh(pod.clone(), DownwardContext::default(), Arc::default());
    assert!(begin().await.unwrap().unwrap()["v"].is_csi);
    let refresh = begin();
    node.release("a").await;
    refresh.await.unwrap_err();
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
    let metrics = prometheus::TextEncoder.encode_to_string(&prometheus::gather()).unwrap();
    let labels =
        r#"driver_name="test.csi",grpc_status_code="OK",method_name="/csi.v1.Node/NodeUnstageVolume""#;
    assert!(metrics.contains(&format!("csi_operations_seconds_count{{{labels}")), "{metrics}");
}

#[tokio::test]
async fn a_volume_that_stays_mounted_keeps_its_data() {
    let mut node = TestNode::with_driver().await;
    let path = node.mount(&pod("a", json!({}))).await.unwrap().path;
    std::fs::write(path.join("file"), "kept").unwrap();
    node.driver.script.lock().leaves_mount = true;
    assert!(node.volumes.release("a").await.unwrap_err().to_string().ends_with("/mount is still mounted"));

    node.restart(|_| std::fs::write(path.with_file_name("vol_data.json"), "{").unwrap()).await;
    assert!(node.volumes.forget("a").await.unwrap_err().to_string().contains("no usable vol_data.json"));
    assert!(path.join("file").exists() && !node.calls().contains(&"Unstage"));
    nix::mount::umount(&path).unwrap();
    node.release("a").await;
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
    assert!(node.driver.data.join("file").exists());
}

#[tokio::test]
async fn files_left_beside_its_paths_keep_no_volume_in_use() {
    let node = TestNode::with_driver().await;
    let path = node.mount(&pod("a", json!({}))).await.unwrap().path;
    let left = [path, node.root.join(STAGING)].map(|path| path.with_file_name("left-by-the-driver"));
    left.iter().for_each(|file| std::fs::write(file, "").unwrap());
    node.release("a").await;
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
    assert!(left.iter().all(|file| !file.exists()));
}

#[tokio::test]
async fn a_damaged_record_may_be_of_any_volume_that_upstream_staged() {
    let node = TestNode::with_driver().await;
    let path = node.mount(&pod("a", json!({}))).await.unwrap().path;
    let staged = json!({"driverName": NAME, "volumeHandle": "h"}).to_string();
    std::fs::write(node.root.join(STAGING).with_file_name("vol_data.json"), staged).unwrap();
    let layout = &node.volumes.started.get().unwrap().csi.layout;
    let (staged, _) = layout.scan().pop().unwrap();
    assert!(staged.name.is_empty() && !layout.has_unknown_user(&staged));
    std::fs::write(path.with_file_name("vol_data.json"), "{").unwrap();
    assert!(layout.has_unknown_user(&staged));
}

#[tokio::test]
async fn a_failing_driver_does_not_hold_the_pods_empty_dirs() {
    let node = TestNode::with_driver().await;
    let published = node.mount(&pod("a", json!({}))).await.unwrap().path;
    let volumes = json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]);
    let scratch = node.mount(&pod("a", json!({"volumes": volumes}))).await.unwrap().path;
    fail(&node, "Unpublish", Some(Code::Internal));
    node.volumes.release("a").await.unwrap_err();
    assert!(published.exists() && !scratch.exists());
}

#[tokio::test]
async fn a_restarted_kubelet_keeps_volumes_in_use_and_tears_down_those_of_deleted_pods() {
    let mut node = TestNode::with_driver().await;
    node.change_driver(json!({"attachRequired": true}));
    attach(&node);
    let stays = pod("stays", json!({}));
    node.mount(&stays).await.unwrap();
    let path = node.mount(&pod("gone", json!({}))).await.unwrap().path;
    node.restart(|node| {
        node.unplug("driver.sock");
        // As upstream's kubelet writes it.
        let record = json!({"driverName": NAME, "volumeHandle": "h", "specVolID": "pv", "nodeName": "n1"});
        std::fs::write(path.with_file_name("vol_data.json"), record.to_string()).unwrap();
    })
    .await;
    assert_eq!(node.volumes.started.get().unwrap().csi.advertise(), [IN_USE]);
    assert!(node.volumes.release("gone").await.unwrap_err().to_string().contains("not found in the list"));
    node.driver.script.lock().calls.clear();

    node.plug("driver.sock").await;
    eventually("the unpublish", || !path.parent().unwrap().exists()).await;
    node.volumes
        .set_up_all(
            &stays,
            &DownwardContext::default(),
            crate::volumes::is_external,
            crate::volumes::Purpose::Refresh,
        )
        .await
        .unwrap();
    assert_eq!(node.calls(), ["Unpublish", "Stage", "Publish"]);
    let stats = node.stats(&stays).await;
    let claim = json!({"name": "data", "namespace": "ns"});
    let expected = json!({"name": "v", "time": stats["time"], "pvcRef": claim, "usedBytes": 4, "capacityBytes": 10, "availableBytes": 6});
    assert_eq!(stats, expected);
}

#[tokio::test]
async fn a_read_write_once_pod_volume_has_one_user_also_after_a_restart() {
    let mut node = TestNode::with_driver().await;
    node.change_volume(
        json!({"accessModes": ["ReadWriteOncePod"], "csi": null, "local": {"path": node.driver.data}}),
    );
    node.mount(&pod("a", json!({}))).await.unwrap();
    node.restart(|_| {}).await;
    let second = pod("b", json!({}));
    assert!(node.mount(&second).await.unwrap_err().ends_with("is already in use by another pod"));
    node.release("a").await;
    node.mount(&second).await.unwrap();

    let term = json!({"matchExpressions": [{"key": "disk", "operator": "Exists"}]});
    node.change_volume(json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}));
    assert!(node.mount(&second).await.unwrap_err().starts_with("NodeAffinity check failed"));
}

#[tokio::test]
async fn a_block_volume_is_a_device_and_survives_a_restart() {
    let mut node = TestNode::with_driver().await;
    let raw = pod(
        "a",
        json!({"containers": [{"name": "c", "volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]}]}),
    );
    assert!(
        node.mount(&raw)
            .await
            .unwrap_err()
            .ends_with("volumeMode Filesystem, but is specified in volumeDevices")
    );
    node.change_volume(json!({"volumeMode": "Block"}));
    assert!(
        node.mount(&pod("b", json!({}))).await.unwrap_err().ends_with("but is specified in volumeMounts")
    );
    let mounted = [("v".to_owned(), node.mount(&raw).await.unwrap())].into();
    let device = crate::volumes::devices(&raw.spec.unwrap().containers[0], &mounted).unwrap().remove(0);
    let devices = node.root.join("plugins/kubernetes.io/csi/volumeDevices");
    assert_eq!(devices.join("publish/pv/a"), std::path::Path::new(&device.host_path));
    assert_eq!((&*device.container_path, &*device.permissions), ("/dev/v", "mrw"));

    std::fs::write(devices.join("staging/pv/left-by-the-driver"), "").unwrap();
    node.restart(|_| {}).await;
    node.release("a").await;
    assert_eq!(node.settled().await, FULL_LIFECYCLE);
    assert!(["pv", "publish/pv", "staging/pv"].iter().all(|name| !devices.join(name).exists()));
}

#[tokio::test]
async fn an_inline_volume_is_published_without_staging_if_the_driver_allows_it() {
    let node = TestNode::with_driver().await;
    let volumes = json!([{"name": "v", "csi": {"driver": NAME, "fsType": "ext4"}}]);
    let pod = pod("a", json!({"volumes": volumes, "securityContext": {"fsGroup": 123}}));
    assert!(node.mount(&pod).await.unwrap_err().starts_with(r#"volume mode "Ephemeral" not supported"#));
    node.change_driver(json!({"attachRequired": true, "volumeLifecycleModes": ["Ephemeral"]}));
    assert_eq!(node.mount(&pod).await.unwrap().path.metadata().unwrap().gid(), 123);
    assert_eq!(
        node.driver.script.lock().publish.volume_id,
        "csi-27a26bca625b223971909dd88fc93faeb050dc5b34d91c0871661740dcfb9d18"
    );
    node.release("a").await;
    assert_eq!(node.settled().await, ["Publish", "Unpublish"]);
}

#[tokio::test]
async fn an_expansion_shows_in_the_claims_status() {
    let node = TestNode::with_driver().await;
    let (pod, downward) = (pod("a", json!({})), DownwardContext::default());
    node.mount(&pod).await.unwrap();
    node.change_volume(json!({"capacity": {"storage": "2Ki"}}));
    let pending = json!({"status": {
        "allocatedResources": {"storage": "2Ki"},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        "conditions": [{"type": "FileSystemResizePending", "status": "True"}],
    }});
    let status = || node.api.read("persistentvolumeclaims/data")["status"].clone();
    for (code, state) in
        [(Code::Internal, "NodeResizeInProgress"), (Code::OutOfRange, "NodeResizeInfeasible")]
    {
        node.api.merge("persistentvolumeclaims/data", &pending);
        fail(&node, "Expand", Some(code));
        node.volumes
            .set_up_all(&pod, &downward, crate::volumes::is_external, crate::volumes::Purpose::Refresh)
            .await
            .unwrap_err();
        assert_eq!(status()["allocatedResourceStatuses"]["storage"], state);
        assert_eq!(
            (&status()["conditions"][1]["type"], &status()["capacity"]["storage"]),
            (&json!("NodeResizeError"), &json!("1Ki"))
        );
    }
    node.api.merge("persistentvolumeclaims/data", &pending);
    fail(&node, "Expand", None);
    for _ in 0..2 {
        node.volumes
            .set_up_all(&pod, &downward, crate::volumes::is_external, crate::volumes::Purpose::Refresh)
            .await
            .unwrap();
    }
    let size = json!({"storage": "2Ki"});
    assert_eq!(status(), json!({"phase": "Bound", "capacity": size, "allocatedResources": size}));
    assert_eq!(node.driver.script.lock().expand.capacity_range.unwrap().required_bytes, 2048);
    assert_eq!(node.calls(), ["Stage", "Publish", "Expand", "Expand", "Expand"]);
}

#[tokio::test]
async fn a_failing_expansion_is_given_up_when_the_request_changes() {
    let node = TestNode::with_driver().await;
    let pod = pod("a", json!({}));
    let claim = "persistentvolumeclaims/data";
    let pending = json!({"status": {
        "allocatedResources": {"storage": "9Ki"},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
    }});
    node.api.merge(claim, &pending);

    for (request, code, state) in [
        ("5Ki", Code::Internal, "NodeResizeInProgress"),
        ("9Ki", Code::Internal, "NodeResizeInProgress"),
        ("5Ki", Code::Aborted, "NodeResizeInProgress"),
        ("5Ki", Code::Internal, "NodeResizeInfeasible"),
    ] {
        node.api.merge(claim, &json!({"spec": {"resources": {"requests": {"storage": request}}}}));
        fail(&node, "Expand", Some(code));
        node.mount(&pod).await.unwrap_err();
        assert_eq!(node.api.read(claim)["status"]["allocatedResourceStatuses"]["storage"], state);
    }

    node.mount(&pod).await.unwrap();
}

#[test]
fn a_volume_must_be_both_in_use_and_attached() {
    for (in_use, attached, expected) in [("v", "v", true), ("v", "w", false), ("w", "v", false)] {
        let attached = json!([{"name": attached, "devicePath": ""}]);
        let status = json!({"volumesInUse": [in_use], "volumesAttached": attached});
        assert_eq!(super::check_attached(&serde_json::from_value(status).unwrap(), "v").is_ok(), expected);
    }
}

#[tokio::test]
async fn a_hold_keeps_new_pods_out_and_that_of_a_restore_also_earlier_users() {
    use api::local_volume::{HELD_FOR, Hold, MOVING_TO};

    let node = TestNode::new().await;
    let data = tempfile::tempdir().unwrap();
    node.change_volume(json!({"csi": null, "hostPath": {"path": data.path()}}));
    let [user, newcomer] = ["a", "b"].map(|uid| pod(uid, json!({})));
    node.mount(&user).await.unwrap();

    for (hold, admits_user) in [(Hold::Move, true), (Hold::Backup, true), (Hold::Restore, false)] {
        let annotations = json!({MOVING_TO: "n1", HELD_FOR: hold.reason()});
        node.api.merge("persistentvolumes/pv", &json!({"metadata": {"annotations": annotations}}));

        assert_eq!(Hold::in_message(&node.mount(&newcomer).await.unwrap_err()), Some(hold));
        assert_eq!(node.mount(&user).await.is_ok(), admits_user, "{hold:?}");
    }
}
