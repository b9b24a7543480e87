//! Objects that wait make no requests, and go on when what they wait for changes.

use super::live_server::LiveServer;
use super::*;

fn autoscaler(name: &str, target: &str) -> Value {
    let reference = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": target});
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
    let spec = json!({"scaleTargetRef": reference, "maxReplicas": 3, "metrics": [{"type": "Resource", "resource": cpu}]});
    object("HorizontalPodAutoscaler", name, json!({"spec": spec}))
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_is_polled_only_while_its_target_has_a_started_pod() {
    let target =
        |replicas: u32| object("ReplicationController", "w", json!({"spec": {"replicas": replicas}}));
    let server = LiveServer::start(&["horizontal-pod-autoscaler"], &[], &[autoscaler("h", "w")]).await;
    server.run(1).await;
    assert_eq!(server.run(300).await, "");

    let running = pod("p", "ReplicationController");
    for replicas in [0, 1] {
        server.put(&target(replicas));
        assert!(server.run(16).await.contains("WRITE horizontalpodautoscalers/h"));
        server.put(&with(&running, "status.phase", json!("Pending")));
        assert_eq!(server.run(300).await, "");
    }

    server.put(&running);
    assert_eq!(server.run(61).await.matches("GET replicationcontrollers/w").count(), 4);
}

#[tokio::test(start_paused = true)]
async fn autoscalers_of_one_target_find_each_other() {
    let target = object("ReplicationController", "w", json!({"spec": {"replicas": 1}}));
    let objects = [autoscaler("a", "w"), autoscaler("b", "w"), autoscaler("c", "other"), target];
    let server = LiveServer::start(&["horizontal-pod-autoscaler"], &[], &objects).await;
    server.run(1).await;

    let status = server.object("horizontalpodautoscalers", "a")["status"].to_string();
    assert!(status.contains("multiple HPAs: [ns/a ns/b]"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_quota_follows_deletions_and_polls_only_without_the_garbage_collector() {
    let secret = object("Secret", "s", json!({}));
    let objects = [object("ResourceQuota", "q", json!({"spec": {"hard": {"secrets": "5"}}})), secret.clone()];
    for (controllers, polls) in
        [(&["resourcequota", "garbage-collector"][..], false), (&["resourcequota"], true)]
    {
        let server = LiveServer::start(controllers, &[], &objects).await;
        let used = || server.object("resourcequotas", "q")["status"]["used"]["secrets"].clone();
        server.run(5).await;
        assert_eq!(used(), "1");

        server.put(&object("Service", "unlimited", json!({})));
        assert_eq!(server.run(120).await.contains("LIST secrets"), polls);

        server.delete(&secret);
        server.run(if polls { 21 } else { 1 }).await;
        assert_eq!(used(), "0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_a_finalizer_holds_waits_for_the_deletion() {
    let namespace = object("Namespace", "ns", json!({"spec": {"finalizers": ["kubernetes"]}}));
    let secret = deleted(&object("Secret", "s", json!({})), "example.com/hold");
    let objects = [with(&namespace, "metadata.deletionTimestamp", json!(PAST)), secret.clone()];
    let server = LiveServer::start(&["namespace", "garbage-collector"], &[], &objects).await;
    server.run(30).await;
    assert!(!server.run(120).await.contains("LIST"));

    server.delete(&secret);
    server.run(11).await;
    assert_eq!(server.object("namespaces", "ns")["spec"]["finalizers"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_dependent_of_an_unserved_kind_is_not_read() {
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "uid": "w"});
    let secret = object("Secret", "s", json!({"metadata": {"ownerReferences": [owner]}}));
    let server = LiveServer::start(&["garbage-collector"], &[], &[secret]).await;
    assert!(!server.run(120).await.contains("secrets/s"));
}

#[tokio::test(start_paused = true)]
async fn a_released_address_goes_to_a_pending_service_without_events_for_the_others() {
    let spec = json!({"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": 80}]});
    let services = ["a", "b", "c", "d"].map(|name| object("Service", name, json!({"spec": spec})));
    let server =
        LiveServer::start(&["service-lb"], &["--load-balancer-range=10.0.0.1-10.0.0.1"], &services).await;
    server.run(5).await;

    server.delete(&server.object("services", "a"));
    let requests = server.run(5).await;
    assert_eq!(server.object("services", "b")["status"]["loadBalancer"]["ingress"][0]["ip"], "10.0.0.1");
    assert_eq!(requests.matches("WRITE events").count(), 2, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn an_aggregated_role_follows_the_roles_that_enter_and_leave_its_selector() {
    let rule = json!({"clusterRoleSelectors": [{"matchLabels": {"to": "edit"}}]});
    let edit = object("ClusterRole", "edit", json!({"aggregationRule": rule}));
    let server = LiveServer::start(&["clusterrole-aggregation"], &[], &[edit]).await;

    let rules = json!([{"verbs": ["get"]}]);
    for (label, expected) in [("edit", rules.clone()), ("view", json!([]))] {
        server.put(&object(
            "ClusterRole",
            "part",
            json!({"metadata": {"labels": {"to": label}}, "rules": rules}),
        ));
        server.run(1).await;
        assert_eq!(server.object("clusterroles", "edit")["rules"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_full_of_forbidden_jobs_is_retried_at_a_bounded_rate() {
    let job = workload("Job", json!({}));
    let jobs = Vec::from_iter((0..1_000).map(|at| object("Job", &format!("j{at}"), job.clone())));
    let server = LiveServer::start(&["job"], &[], &jobs).await;
    server.run(120).await;

    // The work queue's back-off alone would make 2,000 attempts.
    let attempts = server.run(120).await.matches("WRITE pods").count();
    assert!((300..1_000).contains(&attempts), "{attempts}");
}
