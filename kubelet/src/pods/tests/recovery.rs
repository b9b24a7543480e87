//! Pods through bad manifests, slow restarts and an unreadable Node, in paused time.

use super::fixture::*;
use super::*;

#[tokio::test(start_paused = true)]
async fn bad_manifests_at_start_lose_nothing() {
    const TEXT: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: a, image: 'web:1'}]}";
    for has_checkpoint in [true, false] {
        let node = Node::new();
        let directory = tempfile::tempdir().unwrap();
        let manifest = directory.path().join("web.yaml");
        let run = async |path: &std::path::Path| {
            let pods = node.kubelet();
            static_pods::start(&pods, path.to_owned(), &pods.drain);
            pods.drain.spawn_until_drain("test", pleg::run(pods.clone(), Cache::of([]), pods.drain.clone()));
            pass(5).await;
            pods.stop();
            settle().await;
            pods.list()
        };
        std::fs::write(&manifest, TEXT).unwrap();
        let uid = run(directory.path()).await[0].metadata.uid.clone().unwrap();
        let data = node.directory.path().join("pods").join(uid);
        if !has_checkpoint {
            std::fs::remove_file(node.directory.path().join("static-pods.v1.json")).unwrap();
        }
        std::fs::write(&manifest, "spec: [").unwrap();
        // Not even root can list a file.
        for path in [manifest.as_path(), directory.path()] {
            assert_eq!(run(path).await.len(), usize::from(has_checkpoint));
            assert_eq!(node.runtime.calls(), ["sandbox", "start a"]);
            assert!(data.exists());
        }
        std::fs::remove_file(&manifest).unwrap();
        run(directory.path()).await;
        assert_eq!((node.called("remove sandbox"), data.exists()), (1, false));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_slow_replacement_shows_as_waiting() {
    for policy in ["Always", "OnFailure"] {
        let mut spec = single(json!({"lifecycle": {"postStart": exec("hook")}}));
        spec["restartPolicy"] = policy.into();
        let node = Node::running(spec).await;
        let before = node.status("");
        node.runtime.hold("exec hook", true);
        node.edit(json!({"spec": single(json!({"image": "web:2"}))})).await;
        pass(2).await;
        assert_eq!(node.status(""), before);
        pass(4).await;
        assert_eq!(node.status("/containerStatuses/0/state/waiting/reason"), "ContainerCreating");
        assert_eq!((node.is_ready(), node.status("/phase")), (false, "Running".into()));
        node.runtime.hold("exec hook", false);
        settle().await;
        assert_eq!((node.is_ready(), node.status("/containerStatuses/0/restartCount")), (true, 1.into()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_exceeded_deadline_survives_a_kubelet_restart() {
    let node = Node::running(single(json!({"restartPolicy": "Never"}))).await;
    node.runtime.hold("stop", true);
    node.edit(json!({"spec": {"activeDeadlineSeconds": 0}})).await;
    node.runtime.exit("a", 0);
    assert_eq!(node.status("/phase"), "Running");
    node.restart(json!({})).await;
    assert_eq!([node.status("/phase"), node.status("/reason")], ["Failed", "DeadlineExceeded"]);
}

#[tokio::test(start_paused = true)]
async fn a_probe_kill_follows_the_restart_policy_before_the_rules() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [0]}}]);
    for (policy, starts_of_b) in [("Always", 1), ("Never", 2)] {
        let fields =
            json!({"restartPolicy": policy, "restartPolicyRules": rules, "livenessProbe": exec("alive")});
        let node =
            Node::running(json!({"containers": [container("a", fields), container("b", json!({}))]})).await;
        node.runtime.fail("exec alive", true);
        pass(35).await;
        assert_eq!((node.called("start a"), node.called("start b")), (2, starts_of_b), "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_waits_for_the_node_says_so_and_can_be_deleted() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("https://{}", silent.local_addr().unwrap());
    let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem().into_bytes();
    let client = client::Client::new(&client::Config { server, ca, ..client::Config::default() }).unwrap();
    let node = Node::new();
    let mut pods = node.kubelet();
    Arc::get_mut(&mut pods.shared).unwrap().allocations = AllocationManager::new(client, Cache::of([]));
    node.create(pods, single(json!({}))).await;
    pass(90).await;
    assert_eq!(*node.events.lock(), ["AdmissionDelayed "]);
    node.delete(30).await;
    pass(5).await;
    assert_eq!(*node.server.deleted.lock(), ["p"]);
    assert!(node.runtime.calls().is_empty());
}
