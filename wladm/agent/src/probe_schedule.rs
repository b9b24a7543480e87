//! When the load balancer probes its API server. Workers of a large cluster do so less often, which keeps the probes
//! from outnumbering all other requests.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use wladm_host::cluster::generations::Feature;
use wladm_host::config::Component;
use wladm_host::node::host::Host;

pub(crate) const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The default of `--node-monitor-grace-period`, within which a node must leave a failed server and renew its Lease.
const GRACE_PERIOD: Duration = Duration::from_secs(40);
/// The part of the grace period that is kept for the Lease's age, the server's own checks and retries.
const RESERVE: Duration = Duration::from_secs(30);
/// The TTL controller's measure of the cluster's size, in seconds.
const TTL_ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
const PROBES_PER_TTL: u32 = 6;

#[derive(Default)]
pub(crate) struct ProbeSchedule {
    interval_millis: AtomicU32,
    requested: Notify,
}

impl ProbeSchedule {
    /// Takes the cluster's size from the host's own Node. Control planes keep the minimum, as do clusters created
    /// before 0.3.0.
    pub(crate) fn observe(&self, host: &Host, node: &Node) {
        let ttl = node.metadata.annotations.as_ref().and_then(|all| all.get(TTL_ANNOTATION)?.parse().ok());
        let scales = !host.machine.control_plane && host.cluster.defaults_to(Feature::ScaledProbes);
        let ttl = Duration::from_secs(ttl.filter(|_| scales).unwrap_or(0));
        let grace = host.cluster.config.extra_flag(Component::ControllerManager, "node-monitor-grace-period");
        let grace = grace.map_or(GRACE_PERIOD, |text| process::flags::duration(text).unwrap_or_default());
        let interval = (ttl / PROBES_PER_TTL).min(grace.saturating_sub(RESERVE));
        self.interval_millis.store(interval.as_millis().try_into().unwrap_or(0), Ordering::Relaxed);
    }

    /// Shortens the current or next wait to the minimum, because a connection has failed or ended.
    pub(crate) fn request_probe(&self) {
        self.requested.notify_one();
    }

    /// Waits until the next probe is due.
    pub(crate) async fn wait(&self) {
        sleep(MIN_INTERVAL).await;
        let interval = Duration::from_millis(self.interval_millis.load(Ordering::Relaxed).into());
        // After a server's crash, its workers would else probe in step.
        let rest = interval.saturating_sub(MIN_INTERVAL).mul_f64(rand::random_range(0.75..1.0));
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
        for (ttl, grace, control_plane, defaults, longest) in [
            ("0", None, false, 3, 500),
            ("15", None, false, 3, 2_500),
            ("300", None, false, 3, 10_000),
            ("300", Some("20s"), false, 3, 500),
            ("300", Some("2m"), false, 3, 50_000),
            ("300", None, true, 3, 500),
            ("300", None, false, 0, 500),
            ("-1", None, false, 3, 500),
        ] {
            node.metadata.annotations = Some([(TTL_ANNOTATION.to_owned(), ttl.to_owned())].into());
            let mut host = Host::example(std::path::Path::new("/nonexistent"));
            let flags = grace.iter().map(|grace| format!("--node-monitor-grace-period={grace}")).collect();
            host.cluster.config.extra_flags.insert(Component::ControllerManager, flags);
            host.machine.control_plane = control_plane;
            host.cluster.defaults = defaults;
            schedule.observe(&host, &node);
            assert!((longest * 3 / 4..=longest + 2).contains(&millis().await), "{ttl}");
            schedule.request_probe();
            assert!((500..=502).contains(&millis().await), "{ttl}");
        }
    }
}
