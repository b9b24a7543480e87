//! APIs that `--runtime-config` has turned off.

use tokio::time::Instant;

use super::server::writes_without;
use super::*;

#[tokio::test(start_paused = true)]
async fn only_the_controllers_that_read_an_unserved_resource_wait_for_it() {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    for (resource, subject, step) in [
        ("controllerrevisions", workload("StatefulSet", json!({"replicas": 1})), "CREATE pods"),
        ("replicasets", workload("Deployment", json!({"replicas": 1})), "CREATE replicasets"),
        ("jobs", deleted(&pod("p", "Job"), "batch.kubernetes.io/job-tracking"), UNPROTECT),
        ("leases", object("Node", "n", ready), "NodeStatusUnknown"),
    ] {
        let objects = [subject, object("Namespace", "ns", json!({"status": {"phase": "Active"}}))];
        let without = writes_without(resource, 1000, &objects).await;
        assert!(
            without.contains("CREATE serviceaccounts") && !without.contains(step),
            "{resource}: {without}"
        );
        let served_later = writes_without(resource, 10, &objects).await;
        assert!(served_later.contains(step), "{resource}: {served_later}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_controller_starts_without_a_core_resource() {
    let started = Instant::now();
    writes_without("nodes", 200, &[]).await;
    assert!(started.elapsed().as_secs() >= 200);
}
