//! Graceful node shutdown (KEP-2000): delays the host's shutdown until the pods have terminated, in stages of
//! rising priority (KEP-2712). Upstream: `nodeshutdown`.

mod logind;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use process::Backoff;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use crate::node::shutdown::{Shutdown, Stage};
use crate::pods::PodWorkers;
use crate::spec::{self, CRITICAL_PRIORITY, MIN_GRACE_PERIOD, has_terminal_phase, mirror};

/// The least time that the API server gets to store the last statuses; it may be down already.
const STATUS_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);
/// The back-off between attempts to reach logind.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Watches logind, and terminates the pods when it announces a shutdown.
pub(crate) struct ShutdownManager {
    pub(crate) pods: PodWorkers,
}

impl ShutdownManager {
    /// Runs for ever. Without logind it warns once and keeps trying.
    pub(crate) async fn run(self) {
        let (mut delay, mut is_reported) = (RETRY.initial, false);
        loop {
            let start_time = Instant::now();
            let Err(error) = self.watch_logind().await;
            if start_time.elapsed() > RETRY.max {
                (delay, is_reported) = (RETRY.initial, false);
            }
            if std::mem::replace(&mut is_reported, true) || self.state().is_in_progress() {
                debug!(%error, "cannot reach systemd-logind");
            } else {
                warn!(%error, "graceful node shutdown is off until systemd-logind can be reached");
            }
            sleep(delay).await;
            delay = RETRY.next(delay);
        }
    }

    async fn watch_logind(&self) -> io::Result<Infallible> {
        let wanted = self.pods.shared().settings.shutdown_delay();
        let allowed = logind::max_delay().await?;
        if allowed < wanted {
            warn!(
                "logind delays a shutdown by {allowed:?} only, less than the shutdown grace period: set \
                 InhibitDelayMaxSec={} in a file in /etc/systemd/logind.conf.d",
                wanted.as_secs()
            );
        }
        let mut monitor = logind::Monitor::start()?;
        let mut inhibitor = None;
        loop {
            if logind::is_shutting_down().await? {
                if !self.state().is_in_progress() {
                    self.shut_down().await;
                }
                inhibitor = None;
            } else if inhibitor.is_none() {
                self.cancel();
                inhibitor = Some(logind::Inhibitor::take().await?);
                info!(period = ?wanted, "holding an inhibitor lock for graceful node shutdown");
            }
            monitor.next().await?;
        }
    }

    /// Ends all pods in order. Returns when that is done and reported, or the time is up.
    pub(crate) async fn shut_down(&self) {
        let settings = &self.pods.shared().settings;
        self.record_event("Shutdown manager detected shutdown event");
        let mut stages = settings.shutdown_stages(self.critical_need()).into_iter().peekable();
        let mut begun = Vec::new();
        while let Some((priority, period)) = stages.next() {
            let stage = Stage {
                next_priority: stages.peek().map(|(next, _)| *next),
                deadline: Instant::now() + period,
            };
            begun.push(stage);
            self.set(begun.clone());
            let is_later = |pod: &Option<Arc<Pod>>| pod.as_ref().is_some_and(|pod| !stage.covers(pod));
            if timeout_at(stage.deadline, until(|| self.pods.unfinished().iter().all(is_later)))
                .await
                .is_err()
            {
                warn!(priority, "pods still run at the end of their shutdown grace period");
            }
        }
        // A long grace period suggests a slow host. logind bounds the total.
        let status_wait = STATUS_WAIT.max(settings.shutdown_delay() / 10);
        if timeout(status_wait, self.wait_until_reported()).await.is_err() {
            warn!("timed out waiting for the API server to store the final statuses");
        }
        info!("pods are stopped; releasing the shutdown inhibitor lock");
    }

    /// Lets the node take pods again after a shutdown that did not happen.
    pub(crate) fn cancel(&self) {
        if self.state().is_in_progress() {
            self.record_event("Shutdown manager detected shutdown cancellation");
            self.set(Vec::new());
        }
    }

    /// The longest that a critical pod may take to stop; zero if none runs.
    fn critical_need(&self) -> Duration {
        let pods = self.pods.unfinished().into_iter().flatten();
        let critical = pods.filter(|pod| spec::of(pod).priority.unwrap_or_default() >= CRITICAL_PRIORITY);
        critical.map(|pod| spec::grace_period(&pod).max(MIN_GRACE_PERIOD)).max().unwrap_or_default()
    }

    /// Waits until the API server shows the pods as ended and the node as not ready.
    async fn wait_until_reported(&self) {
        let is_stored = |pod: &Arc<Pod>| has_terminal_phase(pod) || mirror::is_static(pod);
        until(|| self.pods.list().iter().all(is_stored)).await;
        let shared = self.pods.shared();
        while let Ok(Some(node)) = shared.allocations.node(&shared.node.name).await {
            let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
            if !conditions.iter().any(|one| one.type_ == "Ready" && one.status == "True") {
                return;
            }
            sleep(POLL).await;
        }
    }

    fn state(&self) -> &Shutdown {
        &self.pods.shared().node.shutdown
    }

    fn set(&self, stages: Vec<Stage>) {
        self.state().0.send_replace(stages);
        self.pods.shared().node.status_changed.notify_one();
        self.pods.wake_all();
    }

    fn record_event(&self, message: &str) {
        let shared = self.pods.shared();
        info!("{message}");
        shared.events.node_normal(&shared.node.name, "Shutdown", message);
    }
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(POLL).await;
    }
}
