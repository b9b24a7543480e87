//! A template does not run on its hub, even if its namespace has not reached the cache.

use serde_json::json;

use super::server::writes;
use super::{object, workload};

#[tokio::test(start_paused = true)]
async fn a_template_starts_nothing() {
    let ordinary = object("Namespace", "ns", json!({}));
    let labels = json!({federation::TEMPLATES_LABEL: "true"});
    let templates = object("Namespace", "ns", json!({"metadata": {"labels": labels}}));
    for kind in ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job"] {
        let (controller, owner) = (kind.to_lowercase(), workload(kind, json!({"replicas": 1})));
        for (namespace, runs) in [(&ordinary, true), (&templates, false)] {
            let live = [owner.clone(), object("Node", "n", json!({})), namespace.clone()];
            for cached in [&live[..], &live[..2]] {
                let written = writes(&controller, cached, &live).await;
                let starts = written.contains("CREATE pods") || written.contains("ScalingReplicaSet");
                assert_eq!(starts, runs, "{kind}: {written}");
            }
        }
    }
}
