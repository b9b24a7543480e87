//! Pods during a graceful node shutdown of 30 s, 10 s of them for critical pods, in paused time.

use tokio::task::JoinHandle;

use super::fixture::*;
use super::*;
use crate::managers::shutdown::ShutdownManager;
use crate::spec::CRITICAL_PRIORITY;

fn shut_down(pods: &PodWorkers) -> JoinHandle<()> {
    let manager = ShutdownManager { pods: pods.clone() };
    tokio::spawn(async move { manager.shut_down().await })
}

fn start(pods: &PodWorkers, name: &str, priority: i32, grace: i64) {
    let containers = [container(name, json!({}))];
    let mut pod =
        pod(json!({"containers": containers, "priority": priority, "terminationGracePeriodSeconds": grace}));
    pod.metadata.uid = Some(name.to_owned());
    pods.update_pod(name, DesiredState::Run(Arc::new(pod)));
}

fn disruption(node: &Node) -> Value {
    node.condition("DisruptionTarget", &["status", "reason", "message"])
}

const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

#[tokio::test(start_paused = true)]
async fn a_pod_ends_with_its_hook_and_says_why() {
    for (code, expected) in
        [(0, json!(["Succeeded", null, null])), (143, json!(["Failed", "Terminated", MESSAGE]))]
    {
        let node = Node::running(single(json!({"lifecycle": {"preStop": exec("bye")}}))).await;
        node.runtime.hold("exec bye", true);
        let shutdown = shut_down(&node.pods());
        settle().await;
        assert_eq!((node.called("exec bye"), node.status("/phase")), (1, json!("Running")));
        assert_eq!(disruption(&node), Value::Null);
        node.exit("a", code).await;
        node.runtime.hold("exec bye", false);
        pass(1).await;
        assert!(shutdown.is_finished());
        assert_eq!(json!(["/phase", "/reason", "/message"].map(|field| node.status(field))), expected);
        assert_eq!(disruption(&node), json!(["True", "TerminationByKubelet", MESSAGE]));
        assert_eq!(node.called("start a"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn critical_pods_end_last_and_each_group_within_its_period() {
    for is_stuck in [false, true] {
        let node = Node::new();
        let pods = node.kubelet();
        for (name, priority, grace) in
            [("short", 0, 5), ("long", CRITICAL_PRIORITY - 1, 600), ("dns", CRITICAL_PRIORITY, 600)]
        {
            start(&pods, name, priority, grace);
        }
        settle().await;
        node.runtime.hold("stop long", true);
        let shutdown = shut_down(&pods);
        pass(19).await;
        let mut stops = node.calls_of("stop");
        stops.retain(|call| call != "sandbox");
        stops.sort();
        assert_eq!(stops, ["long within 20 s", "short within 5 s"]);
        node.runtime.hold("stop long", is_stuck);
        settle().await;
        pass(2).await;
        assert_eq!(node.called("stop dns within 10 s"), 1);
        pass(13).await;
        assert!(shutdown.is_finished());
    }
}

#[tokio::test(start_paused = true)]
async fn ordinary_pods_get_the_time_that_critical_ones_do_not_need() {
    for (critical_grace, expected) in [
        (None, &["app within 30 s"][..]),
        (Some(4), &["app within 26 s", "dns within 4 s"]),
        (Some(0), &["app within 28 s", "dns within 2 s"]),
        (Some(30), &["app within 20 s", "dns within 10 s"]),
    ] {
        let node = Node::new();
        let pods = node.kubelet();
        let critical = critical_grace.map(|grace| ("dns", CRITICAL_PRIORITY, grace));
        for (name, priority, grace) in [("app", 0, 60)].into_iter().chain(critical) {
            start(&pods, name, priority, grace);
        }
        settle().await;

        shut_down(&pods);
        pass(3).await;
        let mut stops = node.calls_of("stop");
        stops.retain(|call| call != "sandbox");
        assert_eq!(stops, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_cuts_a_deletions_grace_period_and_a_start_short() {
    let node = Node::running(single(json!({}))).await;
    node.runtime.hold("stop a", true);
    node.delete(600).await;
    shut_down(&node.pods());
    settle().await;
    assert_eq!(node.calls_of("stop"), ["a within 600 s", "a within 30 s"]);

    let node = Node::holding("exec slow", single(json!({"lifecycle": {"postStart": exec("slow")}}))).await;
    shut_down(&node.pods());
    settle().await;
    assert_eq!((node.called("stop a within 7 s"), disruption(&node)[0].clone()), (1, json!("True")));
}

#[tokio::test(start_paused = true)]
async fn no_pod_is_admitted_until_the_shutdown_is_cancelled() {
    for is_cancelled in [false, true] {
        let node = Node::new();
        let manager = ShutdownManager { pods: node.kubelet() };
        manager.shut_down().await;
        if is_cancelled {
            manager.cancel();
        }
        node.create(manager.pods, single(json!({}))).await;
        let expected =
            if is_cancelled { json!(["Running", null]) } else { json!(["Failed", "NodeShutdown"]) };
        assert_eq!(json!([node.status("/phase"), node.status("/reason")]), expected);
        assert_eq!(node.called("sandbox"), usize::from(is_cancelled));
    }
}

#[tokio::test(start_paused = true)]
async fn a_finished_pod_is_left_as_it_is() {
    let node =
        Node::running(json!({"containers": [container("a", json!({}))], "restartPolicy": "Never"})).await;
    node.exit("a", 0).await;
    shut_down(&node.pods()).await.unwrap();
    assert_eq!((node.status("/phase"), node.status("/reason")), (json!("Succeeded"), Value::Null));
    assert_eq!(disruption(&node), Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_pod_gets_the_period_of_the_highest_priority_that_it_reaches() {
    let mut node = Node::new();
    node.flags = &["--shutdown-grace-period-by-pod-priority=1000=5,0=40,500=99,100=15"];
    let pods = node.kubelet();
    for (name, priority) in [("high", 1000), ("middle", 499), ("low", -1)] {
        start(&pods, name, priority, 600);
    }
    settle().await;
    shut_down(&pods);
    pass(3).await;
    let mut stops = node.calls_of("stop");
    stops.retain(|call| call != "sandbox");
    assert_eq!(stops, ["low within 40 s", "middle within 15 s", "high within 5 s"]);
}

#[tokio::test(start_paused = true)]
async fn a_suspended_pod_is_unready_during_its_hook_and_resumes_later() {
    let mut node = Node::running(single(json!({"lifecycle": {"preStop": exec("bye")}}))).await;
    node.runtime.hold("exec bye", true);
    node.flags = &["--suspend-pods"];
    node.restart(json!({})).await;
    assert_eq!((node.called("exec bye"), node.is_ready()), (1, false));

    node.runtime.hold("exec bye", false);
    pass(600).await;
    assert_eq!(node.calls_of("stop"), ["a within 7 s"]);
    assert_eq!((node.called("start a"), node.status("/phase")), (1, json!("Running")));

    node.flags = &[];
    node.restart(json!({})).await;
    assert_eq!((node.called("start a"), node.is_ready()), (2, true));
}
