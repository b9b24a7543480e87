//! Whether the node can start pods: trials, and the failures of real pods.

use super::fixture::{pass, settle, single};
use super::*;
use crate::cri::Runtime;
use crate::node::sandbox_health::Verdict;
use crate::pods::trial;

/// A kubelet on the built-in network with 5 addresses, and whether it may try sandboxes.
async fn start(may_try: bool) -> (Node, PodWorkers) {
    let mut node = Node::new();
    let config = node.directory.path().join("10-windlass.conflist");
    let plugin = json!({"type": "ptp", "ipam": {"ranges": [[{"subnet": "10.244.0.0/29"}]]}});
    std::fs::write(&config, json!({"plugins": [plugin]}).to_string()).unwrap();

    let flags = [format!("--pod-network-config={}", config.display()), format!("--try-sandboxes={may_try}")];
    node.flags = Vec::from_iter(flags.map(|flag| &*flag.leak())).leak();
    let pods = node.kubelet();
    tokio::spawn(trial::run(pods.clone()));
    settle().await;
    (node, pods)
}

async fn run_pod(pods: &PodWorkers, uid: &str, fields: Value) {
    let mut pod = pod(api::patch::merge(&single(json!({})), &fields));
    pod.metadata.uid = Some(uid.to_owned());
    pods.update_pod(uid, DesiredState::Run(Arc::new(pod)));
    settle().await;
}

async fn check(pods: &PodWorkers) -> String {
    match pods.shared().node.sandboxes.check().await {
        Verdict::Passed(message) => format!("passed: {message}"),
        Verdict::Skipped(message) => format!("skipped: {message}"),
        Verdict::Inconclusive(message) => format!("inconclusive: {message}"),
        Verdict::Failed(message) => format!("failed: {message}"),
    }
}

async fn leftovers(node: &Node, pods: &PodWorkers) -> usize {
    let Shared { settings, cgroups, .. } = &**pods.shared();
    let sandboxes = node.runtime.list_pod_sandbox(Default::default()).await.unwrap().items;
    let logs = crate::cri::logs::pods(&settings.pod_logs_dir);
    sandboxes.len() + logs.len() + cgroups.pods().len() + pods.shared().volumes.pods().len()
}

fn sysctl() -> Value {
    json!({"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "x"}]}})
}

#[tokio::test(start_paused = true)]
async fn a_sandbox_is_tried_only_if_asked_for_and_nothing_recent_is_known() {
    let (node, pods) = start(true).await;
    pass(3600).await;
    assert_eq!(node.calls_of("sandbox").len(), 0);

    for _ in 0..2 {
        assert_eq!(check(&pods).await, "passed: a sandbox was created and removed on the pod network");
    }
    assert_eq!((node.calls_of("sandbox").len(), leftovers(&node, &pods).await), (1, 0));

    pass(60).await;
    run_pod(&pods, "a", json!({})).await;
    assert_eq!(check(&pods).await, "passed: a pod has just got its sandbox");
}

#[tokio::test(start_paused = true)]
async fn each_step_that_fails_is_named_until_it_works_again() {
    let (node, pods) = start(true).await;
    let health = &pods.shared().node.sandboxes;

    for (call, expected) in [
        ("sandbox", "cannot create a sandbox: no shim"),
        ("stop sandbox", "cannot stop a sandbox: the network plugin failed"),
    ] {
        node.runtime.fail(call, true);
        assert_eq!(check(&pods).await, format!("failed: {expected}"));
        assert_eq!(health.persistent_error(), None);

        pass(100).await;
        assert_eq!(health.persistent_error().as_deref(), Some(expected));
        assert!(node.runtime.list_pod_sandbox(Default::default()).await.unwrap().items.len() <= 1);

        node.runtime.fail(call, false);
        pass(100).await;
        assert_eq!((health.persistent_error(), leftovers(&node, &pods).await), (None, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_takes_no_pod_fails_with_any_network() {
    for may_try in [true, false] {
        let (node, pods) = start(may_try).await;
        let directory = node.directory.path().join("pods");
        std::fs::remove_dir(&directory).unwrap();
        std::fs::write(&directory, "").unwrap();

        let verdict = check(&pods).await;
        assert!(
            verdict.starts_with(&format!("failed: cannot write to {}", directory.display())),
            "{verdict}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn broken_pods_never_fail_the_node() {
    for (may_try, expected) in [(true, "passed"), (false, "inconclusive")] {
        let (node, pods) = start(may_try).await;
        node.runtime.fail("sysctls", true);
        run_pod(&pods, "a", sysctl()).await;
        run_pod(&pods, "b", sysctl()).await;

        for _ in 0..10 {
            pass(60).await;
            assert_eq!(pods.shared().node.sandboxes.persistent_error(), None);
        }
        assert!(node.events.lock().iter().any(|event| event.starts_with("FailedCreatePodSandBox")));
        assert!(check(&pods).await.starts_with(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_runtime_is_found_by_a_trial_or_else_by_plain_pods() {
    let requests =
        single(json!({"ports": [{"containerPort": 80}], "resources": {"requests": {"cpu": "100m"}}}));
    for (may_try, fields, expected) in
        [(true, sysctl(), "cannot create a sandbox: no shim"), (false, requests, "no shim")]
    {
        let (node, pods) = start(may_try).await;
        node.runtime.fail("sandbox", true);
        run_pod(&pods, "a", fields.clone()).await;
        run_pod(&pods, "b", fields).await;

        pass(200).await;
        assert_eq!(pods.shared().node.sandboxes.persistent_error().as_deref(), Some(expected));
        assert_eq!(check(&pods).await, format!("failed: {expected}"));
    }
}

#[tokio::test(start_paused = true)]
async fn anothers_network_may_be_full_until_a_pod_has_left_it() {
    let (node, pods) = start(false).await;
    run_pod(&pods, "a", json!({})).await;
    run_pod(&pods, "b", json!({})).await;

    node.runtime.fail("sandbox", true);
    run_pod(&pods, "c", json!({})).await;
    run_pod(&pods, "d", json!({})).await;
    pass(200).await;
    assert_eq!(pods.shared().node.sandboxes.persistent_error(), None);
    assert_eq!(check(&pods).await, "inconclusive: no shim");

    let pod_sandbox_id = node.runtime.list_pod_sandbox(Default::default()).await.unwrap().items.remove(0).id;
    node.runtime
        .stop_pod_sandbox(crate::cri::message::StopPodSandboxRequest { pod_sandbox_id })
        .await
        .unwrap();
    pass(60).await;
    assert_eq!(check(&pods).await, "failed: no shim");
}

#[tokio::test(start_paused = true)]
async fn the_last_address_is_left_to_a_real_pod() {
    let (_node, pods) = start(true).await;
    for (uid, is_full) in [("a", false), ("b", false), ("c", false), ("d", true)] {
        run_pod(&pods, uid, json!({})).await;
        pass(60).await;
        assert_eq!(check(&pods).await.ends_with("the pod network is full"), is_full, "{uid}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_kubelet_removes_an_interrupted_trial() {
    let (node, pods) = start(true).await;
    node.runtime.fail("stop sandbox", true);
    check(&pods).await;
    node.runtime.fail("stop sandbox", false);
    assert_ne!(leftovers(&node, &pods).await, 0);

    tokio::spawn(trial::run(node.kubelet()));
    settle().await;
    assert_eq!(leftovers(&node, &pods).await, 0);
}

#[tokio::test(start_paused = true)]
async fn plain_pods_that_find_no_address_do_not_fail_a_node_that_passes_its_trials() {
    let (_node, pods) = start(true).await;
    let health = &pods.shared().node.sandboxes;

    for uid in ["a", "b"].repeat(60) {
        health.plain_pod_failed(uid, "no IP addresses available");
        health.suspect();
        pass(5).await;
        assert_eq!(health.persistent_error(), None);
    }
}
