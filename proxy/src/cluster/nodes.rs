//! Decides which changes of Nodes cause a sync, and when. Such a sync plans the routes to all nodes, so a large cluster
//! batches them, as kube-proxy's `--min-sync-period` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client::{Change, Object};
use k8s_openapi::api::core::v1::Node;
use process::Drain;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::pods::nodes::is_equivalent;

/// With fewer Nodes, each change is synced at once.
const MIN_BATCHED_NODES: u32 = 100;
/// The time between two syncs for other nodes' changes.
const PERIOD_PER_NODE: Duration = Duration::from_micros(500);
const MAX_PERIOD: Duration = Duration::from_secs(1);

/// The handler of the Node informer, which calls `request_sync`. A change of the `own` Node is never held back.
pub(super) fn event_handler<F: Fn() + Clone + Send + Sync + 'static>(
    own: &str,
    request_sync: F,
    drain: &Drain,
) -> impl Fn(&Change<Node>) + Send + Sync + use<F> {
    let own = own.to_owned();
    let count = Arc::new(AtomicU32::new(0));
    let changed = Arc::new(Notify::new());
    drain.spawn_until_drain("node-changes", pace(changed.clone(), count.clone(), request_sync.clone()));

    move |change| {
        let is_own = change.object().name() == own;
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if !is_own && is_equivalent(old, new) => return,
            (Some(_), Some(_)) => {}
            (None, _) => _ = count.fetch_add(1, Ordering::Relaxed),
            (_, None) => _ = count.fetch_sub(1, Ordering::Relaxed),
        }

        // The first list always takes this branch, so its sync is pending before the cache counts as synced.
        if is_own || count.load(Ordering::Relaxed) < MIN_BATCHED_NODES {
            request_sync();
        } else {
            changed.notify_one();
        }
    }
}

async fn pace(changed: Arc<Notify>, count: Arc<AtomicU32>, request_sync: impl Fn()) {
    loop {
        changed.notified().await;
        request_sync();
        sleep((PERIOD_PER_NODE * count.load(Ordering::Relaxed)).min(MAX_PERIOD)).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, ready: &str, heartbeat: u32) -> Option<Arc<Node>> {
        let time = format!("{heartbeat}-01-01T00:00:00Z");
        let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": time});
        let node = json!({"metadata": {"name": name}, "status": {"conditions": [condition]}});
        Some(Arc::new(serde_json::from_value(node).unwrap()))
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_cause_no_sync_and_a_large_cluster_batches_other_changes() {
        let syncs = Arc::new(AtomicU32::new(0));
        let counter = syncs.clone();
        let drain = Drain::new();
        let handle = event_handler("own", move || _ = counter.fetch_add(1, Ordering::Relaxed), &drain);
        let take_syncs = async || {
            sleep(MAX_PERIOD * 3).await;
            syncs.swap(0, Ordering::Relaxed)
        };

        (0..2000)
            .for_each(|number| handle(&Change { old: None, new: node(&format!("n{number}"), "True", 2020) }));
        assert!(syncs.load(Ordering::Relaxed) > 0);
        take_syncs().await;

        handle(&Change { old: node("n1", "True", 2020), new: node("n1", "True", 2021) });
        assert_eq!(take_syncs().await, 0);

        for name in ["n1", "n2", "n3", "n4"] {
            handle(&Change { old: node(name, "True", 2020), new: node(name, "False", 2020) });
            sleep(MAX_PERIOD / 10).await;
        }
        assert_eq!(take_syncs().await, 2);
    }
}
