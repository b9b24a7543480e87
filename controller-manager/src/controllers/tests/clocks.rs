//! Controllers meet times that a wrong clock has written.

use super::*;

const FUTURE: &str = "2200-01-01T00:00:00Z";

#[tokio::test(start_paused = true)]
async fn a_toleration_counts_from_when_the_taint_was_seen() {
    for time in [PAST, FUTURE] {
        let taint = json!({"key": "k", "effect": "NoExecute", "timeAdded": time});
        let node = object("Node", "n", json!({"spec": {"taints": [taint]}}));
        let pod = with(&pod("p", "Job"), "status.startTime", json!(time));
        let pod = with(&pod, "spec.tolerations", json!([{"operator": "Exists", "tolerationSeconds": 300}]));
        let objects = [node, pod];

        for (seconds, is_evicted) in [(299, false), (301, true)] {
            let writes = writes_with("taint-eviction", &[], seconds, &objects, &objects).await;
            assert_eq!(writes.contains("DELETE pods"), is_evicted, "{time}, after {seconds} s: {writes}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deployment_shrinks_though_its_available_pods_became_ready_in_the_future() {
    let strategy = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let deployment =
        workload("Deployment", json!({"replicas": 1, "minReadySeconds": 5, "strategy": strategy}));
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "w", "uid": "w", "controller": true});
    let set = workload("ReplicaSet", json!({"replicas": 2, "minReadySeconds": 5}));
    let set = with(&set, "metadata.ownerReferences", json!([owner]));
    let set = with(&set, "metadata.labels", json!({"app": "w"}));
    let set = with(&set, "metadata.annotations", json!({"deployment.kubernetes.io/desired-replicas": "2"}));
    let set = with(&set, "status", json!({"replicas": 2, "availableReplicas": 2}));
    let set = with(&set, "metadata.uid", json!("set"));

    for (ready, shrinks) in [("True", true), ("False", false)] {
        let conditions = json!([{"type": "Ready", "status": ready, "lastTransitionTime": FUTURE}]);
        let [first, second] = ["p", "q"].map(|name| {
            let mut pod = with(&pod(name, "ReplicaSet"), "status.conditions", conditions.clone());
            pod["metadata"]["ownerReferences"][0]["uid"] = json!("set");
            pod
        });
        let objects = [deployment.clone(), set.clone(), first, second];

        let writes = writes("deployment", &objects, &objects).await;
        assert_eq!(writes.contains("WRITE replicasets/w"), shrinks, "{writes}");
    }
}
