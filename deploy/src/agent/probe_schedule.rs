//! When the load balancer probes its API server. Workers of a large cluster do so less often, which keeps the probes
//! from outnumbering all other requests, and spreads their failover from a server that is shutting down.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// A node must leave a frozen server, and renew its Lease, within the node controller's grace period.
const MAX_INTERVAL: Duration = Duration::from_secs(20);
/// The TTL controller's measure of the cluster's size, in seconds.
const TTL_ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
const PROBES_PER_TTL: u32 = 6;

#[derive(Default)]
pub(super) struct ProbeSchedule {
    ttl_seconds: AtomicU64,
    requested: Notify,
}

impl ProbeSchedule {
    /// Takes the cluster's size from a worker's own Node.
    pub(super) fn observe(&self, node: &Node) {
        let ttl = node.metadata.annotations.as_ref().and_then(|all| all.get(TTL_ANNOTATION)?.parse().ok());
        self.ttl_seconds.store(ttl.unwrap_or(0), Ordering::Relaxed);
    }

    /// Shortens the current or next wait to the minimum, because a connection has failed or ended.
    pub(super) fn request_probe(&self) {
        self.requested.notify_one();
    }

    /// Waits until the next probe is due.
    pub(super) async fn wait(&self) {
        sleep(MIN_INTERVAL).await;
        let ttl = Duration::from_secs(self.ttl_seconds.load(Ordering::Relaxed));
        let rest = (ttl / PROBES_PER_TTL).min(MAX_INTERVAL).saturating_sub(MIN_INTERVAL);
        // After a server's crash, its workers would else probe in step.
        let rest = rest.mul_f64(rand::random_range(0.75..1.0));
        let _ = timeout(rest, self.requested.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_interval_follows_the_ttl_unless_a_connection_has_ended() {
        let (schedule, mut node) = (ProbeSchedule::default(), Node::default());
        let millis = async || {
            let started = Instant::now();
            schedule.wait().await;
            started.elapsed().as_millis()
        };
        for (ttl, longest) in [
            ("0", 500),
            ("15", 2_500),
            ("60", 10_000),
            ("300", 20_000),
            ("-1", 500),
            ("18446744073709551615", 20_000),
        ] {
            node.metadata.annotations = Some([(TTL_ANNOTATION.to_owned(), ttl.to_owned())].into());
            schedule.observe(&node);
            assert!((longest * 3 / 4..=longest + 2).contains(&millis().await), "{ttl}");
            schedule.request_probe();
            assert!((500..=502).contains(&millis().await), "{ttl}");
        }
    }
}
