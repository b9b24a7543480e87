//! Preemption across several attempts: disruption budgets, back-off and waking.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_members_of_a_group_share_what_a_disruption_budget_allows() {
    let server = Server::with_nodes(&[1, 1, 1]);
    for (name, node, priority) in [("guarded-0", "n0", 0), ("guarded-1", "n1", 0), ("other-0", "n2", 1)] {
        server.member(name, 1, json!({"nodeName": node, "priority": priority}));
    }
    let budget = json!({"metadata": {"name": "b", "namespace": "ns"},
        "spec": {"selector": {"matchLabels": {NAME_LABELS[0]: "guarded"}}}, "status": {"disruptionsAllowed": 1}});
    server.0.lock().create("poddisruptionbudgets", budget);
    server.group("high", 2, &json!({"priority": 9}));
    server.schedule();
    server.bound_after(30).await;
    let evicted = server.0.lock().evicted.clone();
    assert!(evicted.len() >= 2 && evicted[..2].contains(&"other-0".to_owned()), "{evicted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_with_an_extender_backs_off_while_its_victims_leave() {
    let server = Server::with_nodes(&[1, 1]);
    server.member("low-0", 1, json!({"nodeName": "n1"}));
    server.group("high", 2, &json!({"priority": 9, "schedulerName": "backs-off"}));
    for (name, part, field, value) in [
        ("low-0", "metadata", "deletionTimestamp", "2026-01-01T00:00:00Z"),
        ("high-0", "status", "nominatedNodeName", "n0"),
        ("high-1", "status", "nominatedNodeName", "n1"),
    ] {
        let mut pod = server.0.lock().pod(name).unwrap();
        pod[part][field] = value.into();
        server.0.lock().put("pods", RawKind::Modified, pod);
    }
    // It is never called, since there is no new victim.
    let config = json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "profiles": [{"schedulerName": "backs-off"}],
        "extenders": [{"urlPrefix": "http://127.0.0.1:0", "preemptVerb": "preempt"}]});
    server.schedule_with(crate::Config::parse(config.to_string().as_bytes()).unwrap().settings);
    // Paused time stands still meanwhile.
    for _ in 0..500 {
        tokio::task::yield_now().await;
    }
    assert_eq!(crate::metrics::ATTEMPTS.with_label_values(&["unschedulable", "backs-off"]).get(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_pod_wakes_when_what_kept_it_from_preempting_leaves_another_node() {
    let server = Server::with_nodes(&[1, 0]);
    for name in ["n0", "n1"] {
        let mut node = server.0.lock().all[&("nodes".to_owned(), name.to_owned())].clone();
        node["metadata"]["labels"] = json!({"zone": "z"});
        server.0.lock().put("nodes", RawKind::Modified, node);
    }
    server.member("low-0", 1, json!({"nodeName": "n0"}));
    server.member("rival-0", 1, json!({"nodeName": "n1", "priority": 9}));
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {NAME_LABELS[0]: "rival"}}});
    let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    server.member("high-0", 1, json!({"priority": 9, "affinity": apart}));
    server.schedule();
    assert_eq!(server.bound_after(30).await, [0, 1, 1]);
    let rival = server.0.lock().pod("rival-0").unwrap();
    server.0.lock().put("pods", RawKind::Deleted, rival);
    assert_eq!(server.bound_after(30).await, [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_group_preempts_only_if_all_of_it_then_fits_and_no_more_than_it_needs() {
    for (size, expected, evicted) in [(3, [3, 1], 2), (5, [0, 3], 0)] {
        let server = Server::with_nodes(&[1, 1, 1, 1]);
        (0..3)
            .for_each(|pod| server.member(&format!("low-{pod}"), 1, json!({"nodeName": format!("n{pod}")})));
        server.group("high", size, &json!({"priority": 9}));
        let drain = server.schedule();
        assert_eq!(server.bound_after(30).await, expected);
        assert_eq!(server.0.lock().evicted.len(), evicted);
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn from_1_37_the_event_of_a_preemptor_counts_its_victims() {
    api::Release::V1_37.serve();
    let server = Server::with_nodes(&[1]);
    server.member("low-0", 1, json!({"nodeName": "n0"}));
    server.member("high-0", 1, json!({"priority": 9}));

    server.schedule();

    assert_eq!(server.bound_after(30).await, [1, 0]);
    let expected = "0/1 nodes are available: 1 Insufficient cpu. \
        preemption: found a potential placement for pod on node n0, preempting 1 victims";
    let events = json!(server.0.lock().events).to_string();
    assert!(events.contains(expected), "{events}");
}
