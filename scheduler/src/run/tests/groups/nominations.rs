//! When `nominatedNodeName` is set and cleared.

use super::*;

#[tokio::test(start_paused = true)]
async fn only_a_pod_that_waits_is_nominated_and_a_failed_binding_clears_that() {
    for size in [1, 2] {
        let server = Server::with_nodes(&[2]);
        server.member("a-0", size, server.unbound_claim());
        server.member("a-1", size, json!({}));
        let drain = server.schedule();
        assert_eq!(server.bound_after(5).await, [2 - size]);
        assert_eq!(server.nominations("a-0"), ["", "n0"]);
        // The only write to a pod that waits for nothing is its binding.
        assert_eq!(server.nominations("a-1"), ["", if size == 1 { "" } else { "n0" }]);
        server.edit("persistentvolumeclaims", "c", json!({"metadata": {"annotations": null}}));
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(server.nominations("a-0"), ["", "n0", ""]);
        assert!(server.message("a-0").contains("provisioning failed"));
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_keeps_a_nomination_without_writing_it_again() {
    let server = Server::with_nodes(&[1]);
    server.member("a-0", 1, json!({}));
    server.member("b-0", 1, server.unbound_claim());
    server.edit("pods", "b-0", json!({"status": {"nominatedNodeName": "n0"}}));
    server.schedule();
    assert_eq!(server.bound_after(5).await, [0, 0]);
    assert_eq!(server.nominations("b-0"), ["", "n0"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_nomination_a_preemptor_takes_preempts_elsewhere() {
    let server = Server::with_nodes(&[1, 1]);
    server.member("leaving-0", 1, json!({"nodeName": "n0"}));
    server.edit("pods", "leaving-0", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    server.member("low-0", 1, json!({"nodeName": "n1", "priority": 1}));
    server.member("middle-0", 1, json!({"priority": 5}));
    server.schedule();
    server.bound_after(5).await;
    server.member("high-0", 1, json!({"priority": 9}));
    server.bound_after(5).await;
    assert_eq!(server.nominations("middle-0")[..4], ["", "n0", "", "n1"]);
}
