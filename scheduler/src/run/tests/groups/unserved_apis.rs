//! APIs that `--runtime-config` has turned off.

use super::*;

#[tokio::test(start_paused = true)]
async fn nothing_is_preempted_until_disruption_budgets_are_served() {
    for size in [1, 2] {
        let server = Server::with_nodes(&[size]);
        server.0.lock().unserved = "poddisruptionbudgets";
        server.member("low-0", 1, json!({}));
        let drain = server.schedule();
        assert_eq!(server.bound_after(5).await, [1]);
        server.group("high", size, &json!({"priority": 9}));
        assert_eq!(server.bound_after(30).await, [0, 1]);
        assert!(server.message("high-0").contains("does not serve policy/v1/poddisruptionbudgets"));
        server.0.lock().unserved = "";
        assert_eq!(server.bound_after(60).await, [size, 0]);
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn only_pods_with_claims_wait_for_a_storage_api() {
    for resource in ["csinodes", "csidrivers", "volumeattachments", "storageclasses"] {
        let server = Server::with_nodes(&[2]);
        server.0.lock().unserved = resource;
        server.member("a-0", 1, server.unbound_claim());
        server.member("b-0", 1, json!({}));
        let drain = server.schedule();
        assert_eq!(server.bound_after(5).await, [0, 1]);
        assert_eq!(server.nominations("a-0").concat(), "", "{resource}");
        server.0.lock().unserved = "";
        server.bound_after(30).await;
        assert_eq!(server.nominations("a-0").concat(), "n0", "{resource}");
        drain.begin();
    }
}
