//! Eviction: ends pods before the node runs out of memory, disk or PIDs, and those above their storage limits.

mod limits;
mod rank;
mod relief;
mod signals;
mod tracker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Object;
use futures_util::future::OptionFuture;
use k8s_openapi::api::core::v1::Pod;
use process::Drain;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::eviction_order::Eviction;
use crate::node::usage;
use crate::pods::Pods;
use crate::rejection::REASON;
use crate::thresholds::Threshold;
use crate::{allocatable, metrics};
use signals::Sources;
use tracker::{Levels, Tracker};

/// The grace period of a pod that must go now.
const IMMEDIATE: Option<Duration> = Some(Duration::from_secs(1));
/// How long a new kubelet waits for its pods before it reclaims without the API server.
const ADOPTION_LIMIT: Duration = Duration::from_secs(30);
/// How often a runtime that does not name its image filesystem is asked again.
const IMAGE_FILESYSTEM_RETRY: Duration = Duration::from_secs(10);

/// Watches the node's signals. Cheap to clone.
#[derive(Clone)]
struct Manager {
    pods: Pods,
    sources: Arc<Sources>,
    /// Rings when a condition changes.
    news: Arc<Notify>,
    /// Fires once the pods that an earlier kubelet started are known. Until then, ranking would miss some.
    adopted: CancellationToken,
}

/// Puts the pressure conditions in force, so that the first pod is admitted by them, and evicts until the drain.
pub(crate) async fn start(pods: &Pods, news: Arc<Notify>, drain: &Drain) {
    let manager =
        Manager { pods: pods.clone(), sources: Arc::default(), news, adopted: CancellationToken::new() };
    let settings = &pods.shared().settings;
    let thresholds = settings.eviction.thresholds(settings.reservations.limit_memory());
    let mut tracker = Tracker::new(thresholds, settings.eviction.eviction_pressure_transition_period);
    if !manager.find_images().await {
        let manager = manager.clone();
        drain.spawn_until_drain("image filesystem", async move {
            while !manager.find_images().await {
                tokio::time::sleep(IMAGE_FILESYSTEM_RETRY).await;
            }
        });
    }
    manager.observe(&mut tracker);
    let (shared, adopted) = (pods.shared().clone(), manager.adopted.clone());
    drain.spawn_until_drain("adoption", async move {
        let _ = tokio::time::timeout(ADOPTION_LIMIT, shared.ledger.restored()).await;
        tokio::time::sleep(relief::SETTLE).await;
        adopted.cancel();
    });
    let (shared, sources) = (pods.shared().clone(), manager.sources.clone());
    drain.spawn_until_drain("allocatable", async move {
        if let Some(limit) = allocatable::enforce(&shared).await {
            sources.pods_memory.get_or_init(|| limit);
        }
    });
    if settings.local_storage_capacity_isolation {
        drain.spawn_until_drain("storage limits", limits::enforce(pods.clone(), manager.sources.clone()));
    }
    drain.spawn_until_drain("eviction", manager.run(tracker));
}

impl Manager {
    /// Relieves one threshold at a time. Readings go on meanwhile, and a more urgent hard threshold does not wait.
    async fn run(self, mut tracker: Tracker) {
        let mut relief = None;
        loop {
            let (due, pause) = self.observe(&mut tracker);
            let under_way = relief.as_ref().map(|(threshold, _)| threshold);
            if let Some(due) = due.filter(|due| may_begin(due, under_way)) {
                relief = Some((due, Box::pin(self.clone().relieve(due))));
            }
            let is_done = tokio::select! {
                () = tokio::time::sleep(pause) => false,
                Some(()) = OptionFuture::from(relief.as_mut().map(|(_, work)| work)) => true,
            };
            if is_done {
                relief = None;
            }
        }
    }

    /// Reads the signals and publishes the conditions. Returns what is due, and when to read again.
    fn observe(&self, tracker: &mut Tracker) -> (Option<Threshold>, Duration) {
        let shared = self.pods.shared();
        let read = |signal| Some((signal, self.sources.read(shared, signal)?));
        let levels: Levels = tracker.signals().filter_map(read).collect();
        let (conditions, due) = tracker.step(&levels, Instant::now());
        if shared.node.pressure.set(conditions) {
            info!(?conditions, ?levels, "node pressure");
            self.news.notify_one();
        }
        (due, tracker.pause(&levels))
    }

    /// Asks the runtime where its images are; false if it does not say.
    async fn find_images(&self) -> bool {
        let found = usage::image_filesystem(&*self.pods.shared().runtime).await;
        let found = found.inspect_err(|error| debug!(%error, "cannot find the image filesystem"));
        found.ok().flatten().map(|(directory, _)| self.sources.images.get_or_init(|| directory)).is_some()
    }
}

fn may_begin(due: &Threshold, under_way: Option<&Threshold>) -> bool {
    under_way.is_none_or(|under_way| due.is_hard() && due.urgency() < under_way.urgency())
}

/// Orders the eviction; the future waits for the pod's end. Only the node's own need is a disruption.
fn evict(
    pods: &Pods,
    pod: &Pod,
    signal: &'static str,
    message: String,
    grace: Option<Duration>,
    is_disruption: bool,
) -> impl Future<Output = ()> + use<> {
    let key = pod.key();
    warn!(pod = %key, signal, why = message, "evicting a pod");
    metrics::EVICTIONS.with_label_values(&[signal]).inc();
    pods.shared().events.warning(pod, REASON, message.clone());
    let disruption = is_disruption.then(|| message.clone());
    let ended = pods.evict(pod.uid(), Eviction { reason: REASON, message, grace, disruption });
    async move {
        if !ended.await {
            warn!(pod = %key, "an evicted pod has not ended in time");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::thresholds::tests::flags;

    #[test]
    fn only_a_more_urgent_hard_threshold_overtakes_an_eviction() {
        let flags = flags(
            "--eviction-hard=memory.available<1,nodefs.available<1 --eviction-soft=memory.available<2,nodefs.available<2 \
             --eviction-soft-grace-period=memory.available=1s,nodefs.available=1s",
        );
        // Hard and soft memory, then hard and soft disk.
        let all = flags.unwrap().thresholds(false);
        let overtakes = |due: usize| [0, 1, 2, 3].map(|other| may_begin(&all[due], Some(&all[other])));
        assert_eq!(overtakes(0), [false, true, true, true]);
        assert_eq!(overtakes(1), [false; 4]);
        assert_eq!(overtakes(2), [false, false, false, true]);
        assert!(may_begin(&all[3], None));
    }
}
