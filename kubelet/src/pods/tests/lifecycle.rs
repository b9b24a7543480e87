//! A pod's status through disturbances, slow operations and restarts, in paused time.

use client::{Client, Config, Informer};

use super::fixture::*;
use super::*;

#[tokio::test(start_paused = true)]
async fn any_drift_is_corrected_with_one_write() {
    let node = Node::running(single(json!({}))).await;
    let right = node.status("");
    assert!(node.is_ready());
    for drift in [
        unready(),
        json!({"status": {"phase": "Unknown", "reason": "NodeLost"}}),
        json!({"status": {"containerStatuses": null, "conditions": null, "podIP": null, "podIPs": null}}),
        json!({"metadata": {"resourceVersion": "2"}, "status": {"phase": "Pending"}}),
    ] {
        node.stored(|stored| stored.writes = 0);
        node.edit(drift.clone()).await;
        pass(60).await;
        assert_eq!(
            node.stored(|stored| (stored.pod["status"].clone(), stored.writes)),
            (right.clone(), 1),
            "{drift}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_restore_lost_is_repeated() {
    let node = Node::running(single(json!({}))).await;
    node.edit(unready()).await;
    node.edit(json!({"metadata": {"resourceVersion": "2"}, "status": unready()["status"]})).await;
    pass(11).await;
    assert!(node.is_ready());
}

#[tokio::test(start_paused = true)]
async fn corrections_outlast_a_partition_and_are_rate_limited() {
    let node = Node::running(single(json!({}))).await;
    node.stored(|stored| stored.is_reachable = false);
    node.edit(unready()).await;
    pass(60).await;
    node.stored(|stored| stored.is_reachable = true);
    pass(11).await;
    assert!(node.is_ready());
    node.stored(|stored| stored.writes = 0);
    for _ in 0..50 {
        node.edit(unready()).await;
    }
    pass(60).await;
    assert_eq!((node.is_ready(), node.stored(|stored| stored.writes)), (true, 2));
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_another_writer_failed_is_stopped() {
    let node = Node::running(single(json!({}))).await;
    node.edit(json!({"status": {"phase": "Failed", "reason": "Lost"}})).await;
    assert_eq!([node.status("/phase"), node.status("/reason")], ["Failed", "Lost"]);
    assert_eq!((node.called("stop a within 7 s"), node.is_ready()), (1, false));
}

#[tokio::test(start_paused = true)]
async fn a_terminating_pod_reports_readiness_and_exits() {
    let probed = container("a", json!({"readinessProbe": exec("ready"), "livenessProbe": exec("alive")}));
    let node = Node::running(json!({"containers": [probed, container("b", json!({}))]})).await;
    node.runtime.hold("stop", true);
    node.delete(600).await;
    for fails in [true, false] {
        node.runtime.fail("exec ready", fails);
        pass(30).await;
        assert_eq!(node.is_ready(), !fails);
    }
    node.exit("b", 3).await;
    assert_eq!(node.status("/containerStatuses/1/state/terminated/exitCode"), 3);
    assert_eq!((node.called("exec alive"), node.called("start b")), (1, 1));
    assert!(node.server.deleted.lock().is_empty());
    node.runtime.hold("stop", false);
    pass(60).await;
    assert_eq!(*node.server.deleted.lock(), ["p"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_hook_hides_its_own_container_only() {
    let hooked = container("b", json!({"lifecycle": {"postStart": exec("hook")}}));
    let node = Node::running(
        json!({"containers": [container("a", json!({"readinessProbe": exec("ready")})), hooked]}),
    )
    .await;
    assert!(node.is_ready());
    node.runtime.hold("exec hook", true);
    node.exit("b", 1).await;
    node.runtime.fail("exec ready", true);
    pass(30).await;
    assert_eq!(node.called("start b"), 2);
    assert_eq!(
        [node.status("/containerStatuses/0/ready"), node.status("/containerStatuses/1/started")],
        [false; 2]
    );
}

#[tokio::test(start_paused = true)]
async fn the_active_deadline_interrupts_a_hook() {
    let node = Node::holding("exec hook", single(json!({"lifecycle": {"postStart": exec("hook")}}))).await;
    assert_eq!([node.status("/phase"), node.status("/podIP")], ["Pending", "10.0.0.1"]);
    node.edit(json!({"spec": {"activeDeadlineSeconds": 0}})).await;
    assert_eq!([node.status("/phase"), node.status("/reason")], ["Failed", "DeadlineExceeded"]);
}

#[tokio::test(start_paused = true)]
async fn the_active_deadline_spares_a_pod_that_succeeded() {
    let node = Node::running(single(json!({"restartPolicy": "Never"}))).await;
    node.runtime.exit("a", 0);
    node.runtime.backdate_exits(LONG_AGO.parse().unwrap());
    node.restart(json!({"spec": {"activeDeadlineSeconds": 60}, "status": {"startTime": LONG_AGO}})).await;
    assert_eq!(node.status("/phase"), "Succeeded");
}

#[tokio::test(start_paused = true)]
async fn a_deletion_does_not_cancel_a_start_halfway() {
    let node = Node::holding(
        "start a",
        json!({"containers": [container("a", json!({})), container("b", json!({}))]}),
    )
    .await;
    node.delete(3).await;
    node.runtime.hold("start a", false);
    settle().await;
    assert_eq!(node.runtime.calls(), ["sandbox", "start a", "stop a within 3 s"]);
    assert_eq!(node.status("/phase"), "Failed");
}

#[tokio::test(start_paused = true)]
async fn the_hook_runs_once_and_the_grace_period_only_shrinks() {
    let node = Node::running(single(json!({"lifecycle": {"preStop": exec("hook")}}))).await;
    node.runtime.hold("stop", true);
    node.edit(json!({"spec": {"activeDeadlineSeconds": 0, "terminationGracePeriodSeconds": 60}})).await;
    pass(40).await;
    node.delete(50).await;
    node.delete(5).await;
    assert_eq!(node.calls_of("stop a within"), ["60 s", "5 s"]);
    assert_eq!(node.called("exec hook"), 1);
}

#[tokio::test(start_paused = true)]
async fn sidecars_stop_last_and_a_failed_teardown_is_retried() {
    let init = ["s", "t"].map(|name| container(name, json!({"restartPolicy": "Always"})));
    let main = container("a", json!({"lifecycle": {"preStop": {"sleep": {"seconds": 10}}}}));
    let node = Node::running(json!({"initContainers": init, "containers": [main]})).await;
    node.runtime.fail("stop sandbox", true);
    node.delete(30).await;
    pass(60).await;
    assert_eq!(node.calls_of("stop"), ["a within 20 s", "t within 20 s", "s within 20 s"]);
    assert_eq!((node.status("/phase"), node.is_ready()), ("Running".into(), false));
    node.runtime.fail("stop sandbox", false);
    pass(60).await;
    assert_eq!(node.status("/phase"), "Succeeded");
}

#[tokio::test(start_paused = true)]
async fn an_http_hook_may_take_the_whole_grace_period() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let get = json!({"httpGet": {"host": "127.0.0.1", "port": silent.local_addr().unwrap().port()}});
    let node = Node::running(single(json!({"lifecycle": {"preStop": get}}))).await;
    node.delete(120).await;
    pass(121).await;
    assert_eq!(node.calls_of("stop"), ["a within 2 s"]);
}

#[tokio::test(start_paused = true)]
async fn a_startup_probe_allows_threshold_times_period() {
    let node = Node::new();
    node.runtime.fail("exec check 8080", true);
    let mut probe = exec("check $(PORT)");
    probe["terminationGracePeriodSeconds"] = 4.into();
    let env = json!([{"name": "PORT", "value": "8080"}]);
    let fields =
        json!({"restartPolicy": "Never", "env": env, "startupProbe": probe, "livenessProbe": exec("alive")});
    node.create(node.kubelet(), single(fields)).await;
    pass(29).await;
    assert!(node.calls_of("stop").is_empty());
    pass(2).await;
    assert_eq!((node.called("stop a within 4 s"), node.called("exec alive")), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slow_probe_does_not_stretch_its_period() {
    let node = Node::holding("exec ready", single(json!({"readinessProbe": exec("ready")}))).await;
    pass(8).await;
    node.runtime.hold("exec ready", false);
    pass(3).await;
    assert_eq!(node.called("exec ready"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_image_ends_the_back_off() {
    let node = Node::running(single(json!({}))).await;
    node.exit("a", 1).await;
    node.exit("a", 1).await;
    assert_eq!(node.status("/containerStatuses/0/state/waiting/reason"), "CrashLoopBackOff");
    node.edit(json!({"spec": single(json!({"image": "web:2"}))})).await;
    assert!(node.is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_kubelet_trusts_readiness_only_in_a_ready_pod() {
    let node =
        Node::running(single(json!({"startupProbe": exec("up"), "readinessProbe": exec("ready")}))).await;
    node.runtime.fail("exec ready", true);
    node.stored(|stored| stored.writes = 0);
    node.restart(json!({})).await;
    assert_eq!((node.is_ready(), node.stored(|stored| stored.writes)), (true, 0));
    node.restart(unready()).await;
    assert_eq!((node.is_ready(), node.called("exec up"), node.called("start a")), (false, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn what_has_finished_does_not_run_again_when_the_runtime_forgets_it() {
    let [i, a, b, d] = ["i", "a", "b", "d"].map(|name| container(name, json!({})));
    let spec = json!({"restartPolicy": "OnFailure", "initContainers": [i], "containers": [a, b], "ephemeralContainers": [d]});
    let node = Node::running(spec).await;
    for name in ["i", "a", "d"] {
        node.exit(name, 0).await;
        node.runtime.forget(name);
    }
    node.restart(json!({})).await;
    node.exit("b", 1).await;
    assert_eq!(node.calls_of("start"), ["i", "d", "a", "b", "b"]);
}

#[tokio::test(start_paused = true)]
async fn no_container_starts_before_services_are_listed() {
    // The informer is never started, so nothing connects.
    let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem().into_bytes();
    let client =
        Client::new(&Config { server: "https://api.invalid".to_owned(), ca, ..Config::default() }).unwrap();
    let node = Node::new();
    node.create(node.kubelet_with(Informer::new(&client).cache()), single(json!({}))).await;
    pass(6).await;
    assert_eq!(node.status("/containerStatuses/0/state/waiting/reason"), "CreateContainerConfigError");
    assert_eq!(node.called("start a"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_pod_of_the_same_name_replaces_one_whose_deletion_was_missed() {
    let node = Node::new();
    let (pods, old) = (node.kubelet(), Arc::new(pod(single(json!({})))));
    let mut new = pod(json!({"containers": [container("b", json!({}))]}));
    new.metadata.uid = Some("v".to_owned());
    pods.changed(&client::Change { old: None, new: Some(old.clone()) });
    settle().await;
    pods.changed(&client::Change { old: Some(old), new: Some(Arc::new(new)) });
    settle().await;
    assert_eq!(node.calls_of("start"), ["a", "b"]);
    assert_eq!(node.calls_of("stop"), ["a within 7 s"]);
    assert!(node.server.deleted.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_returns_during_its_removal_runs_again() {
    let node = Node::running(single(json!({}))).await;
    node.runtime.hold("stop", true);
    node.stored(|stored| {
        stored.kubelet.update_pod("u", DesiredState::Remove(Some(Arc::new(stored.typed()))))
    });
    settle().await;
    node.edit(json!({})).await;
    node.runtime.hold("stop", false);
    settle().await;
    assert_eq!((node.is_ready(), node.status("/containerStatuses/0/restartCount")), (true, 1.into()));
}

#[tokio::test(start_paused = true)]
async fn a_rule_restarts_all_containers_in_place_even_across_a_kubelet_restart() {
    // It also matches the exit of a killed container, which must not trigger another restart.
    let rules =
        json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [0, 42]}}]);
    let fields = json!({"restartPolicy": "Never", "restartPolicyRules": rules, "lifecycle": {"preStop": exec("hook")}});
    let init = [container("i", json!({})), container("s", json!({"restartPolicy": "Always"}))];
    let main = ["a", "b"].map(|name| container(name, fields.clone()));
    let node =
        Node::running(json!({"restartPolicy": "Never", "initContainers": init, "containers": main})).await;
    node.exit("i", 0).await;
    for round in 1..=2 {
        node.runtime.hold("stop b", true);
        node.exit("a", 42).await;
        if round == 2 {
            node.restart(json!({})).await;
        }
        node.runtime.hold("stop b", false);
        settle().await;
        node.exit("i", 0).await;
        pass(60).await;
        assert_eq!(node.calls_of("start"), ["i", "s", "a", "b"].repeat(round + 1));
        for one in [
            "initContainerStatuses/0",
            "initContainerStatuses/1",
            "containerStatuses/0",
            "containerStatuses/1",
        ] {
            assert_eq!(node.status(&format!("/{one}/restartCount")), round, "{one}");
            assert_eq!(
                node.status(&format!("/{one}/lastState/terminated/reason")),
                "RestartingAllContainers"
            );
        }
        assert_eq!((node.is_ready(), node.called("sandbox"), node.called("exec hook")), (true, 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_gets_no_user_namespace_is_counted() {
    use crate::metrics::{STARTED_USER_NAMESPACED_PODS, STARTED_USER_NAMESPACED_PODS_ERRORS};

    let counters = [&STARTED_USER_NAMESPACED_PODS, &STARTED_USER_NAMESPACED_PODS_ERRORS];
    let before = counters.map(|counter| counter.get());
    Node::running(json!({"containers": [container("a", json!({}))], "hostUsers": false})).await;
    assert!(counters.iter().zip(before).all(|(counter, before)| counter.get() > before));
}
