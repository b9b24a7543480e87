//! Decides whether the watch's copy of the Node will do for a status update, or the Node has to be read.

use std::sync::Arc;
use std::time::Duration;

use client::Object;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::time::Instant;

/// After a longer gap between two renewals, the node controller may have marked the Node `Unknown`. It is a lab's
/// `--node-monitor-grace-period`.
const MAX_RENEWAL_GAP: Duration = Duration::from_secs(20);
/// What caused the gap has probably broken the watch too, which gets this long to return.
const WATCH_RECOVERY: Duration = Duration::from_secs(120);

/// The evidence that the watch is behind. Shared by the Lease's and the status's loops.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSource(Arc<Mutex<Evidence>>);

#[derive(Debug, Default)]
struct Evidence {
    renewed: Option<Instant>,
    distrusted_until: Option<Instant>,
}

impl NodeSource {
    pub(super) fn lease_renewed(&self, now: Instant) {
        let mut evidence = self.0.lock();
        if evidence.renewed.replace(now).is_some_and(|before| now - before > MAX_RENEWAL_GAP) {
            evidence.distrusted_until = Some(now + WATCH_RECOVERY);
        }
    }

    /// Whether the `watched` copy may take the place of `known`, the Node as it was last read or written.
    pub(super) fn trusts(&self, watched: &Node, known: &Node, now: Instant) -> bool {
        watched.uid() == known.uid()
            && watched.revision() >= known.revision()
            && self.0.lock().distrusted_until.is_none_or(|until| now >= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(uid: &str, version: &str) -> Node {
        serde_json::from_value(serde_json::json!({"metadata": {"uid": uid, "resourceVersion": version}}))
            .unwrap()
    }

    #[test]
    fn a_copy_that_lacks_our_last_write_or_is_of_another_node_is_not_trusted() {
        let trusts = |(uid, version)| {
            NodeSource::default().trusts(&node(uid, version), &node("a", "10"), Instant::now())
        };
        assert_eq!(
            [("a", "9"), ("a", "10"), ("a", "11"), ("b", "11")].map(trusts),
            [false, true, true, false]
        );
    }

    #[test]
    fn the_node_is_read_for_two_minutes_after_missed_heartbeats() {
        let (source, node, start) = (NodeSource::default(), node("a", "1"), Instant::now());
        for second in [30, 40, 59].into_iter().chain((80..220).step_by(10)) {
            let now = start + Duration::from_secs(second);
            source.lease_renewed(now);
            assert_eq!(source.trusts(&node, &node, now), !(80..200).contains(&second), "after {second} s");
        }
    }
}
