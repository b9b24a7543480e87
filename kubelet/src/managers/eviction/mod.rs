//! The eviction manager: evicts pods before the node runs out of memory, disk or PIDs, and those above their
//! storage limits. Upstream: `pkg/kubelet/eviction`.

mod limits;
mod rank;
mod signals;
mod tracker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Object;
use futures_util::future::OptionFuture;
use k8s_openapi::api::core::v1::Pod;
use process::Drain;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::{allocatable, housekeeping};
use crate::cri::CriResult;
use crate::metrics;
use crate::node::usage::{self, DiskUsage};
use crate::pods::{PodWorkers, disk_usage};
use crate::settings::thresholds::{Resource, Signal, Threshold};
use crate::spec::is_critical;
use crate::spec::rejection::EVICTED;
use crate::status::eviction::Eviction;
use rank::Candidate;
use signals::Sources;
use tracker::{Levels, ThresholdTracker};

/// The grace period of an immediate eviction.
const IMMEDIATE: Option<Duration> = Some(Duration::from_secs(1));
/// How long a new kubelet waits for its pods before it reclaims without the API server.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a runtime that does not name its image filesystem is asked again.
const IMAGE_FILESYSTEM_RETRY: Duration = Duration::from_secs(10);
/// How long the kernel and the runtime get to free resources before the signal is read again.
const SETTLE_DELAY: Duration = Duration::from_secs(1);
/// The delay after an attempt that found no pod to evict.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Monitors the eviction signals and acts on thresholds. Cheap to clone.
#[derive(Clone)]
struct EvictionManager {
    pods: PodWorkers,
    sources: Arc<Sources>,
    /// Fires once the pods that an earlier kubelet started are known. Until then, ranking would miss some.
    adopted: CancellationToken,
}

/// Sets the pressure conditions before the first pod is admitted, and evicts until the drain.
pub(crate) async fn start(pods: &PodWorkers, drain: &Drain) {
    let manager =
        EvictionManager { pods: pods.clone(), sources: Arc::default(), adopted: CancellationToken::new() };
    let settings = &pods.shared().settings;
    let thresholds = settings.eviction.thresholds(settings.reservations.limit_memory());
    let mut tracker =
        ThresholdTracker::new(thresholds, settings.eviction.eviction_pressure_transition_period);
    if !manager.find_image_filesystem().await {
        let manager = manager.clone();
        drain.spawn_until_drain("image filesystem", async move {
            while !manager.find_image_filesystem().await {
                tokio::time::sleep(IMAGE_FILESYSTEM_RETRY).await;
            }
        });
    }
    manager.observe(&mut tracker);
    let (shared, adopted) = (pods.shared().clone(), manager.adopted.clone());
    drain.spawn_until_drain("adoption", async move {
        let _ = tokio::time::timeout(ADOPTION_TIMEOUT, shared.allocations.wait_until_restored()).await;
        tokio::time::sleep(SETTLE_DELAY).await;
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

impl EvictionManager {
    /// Acts on one threshold at a time, and keeps reading signals: a more urgent hard threshold takes over.
    async fn run(self, mut tracker: ThresholdTracker) {
        let mut eviction = None;
        loop {
            let (due, interval) = self.observe(&mut tracker);
            let in_progress = eviction.as_ref().map(|(threshold, _)| threshold);
            if let Some(due) = due.filter(|due| may_start(due, in_progress)) {
                eviction = Some((due, Box::pin(self.clone().reclaim_or_evict(due))));
            }
            let is_done = tokio::select! {
                () = tokio::time::sleep(interval) => false,
                Some(()) = OptionFuture::from(eviction.as_mut().map(|(_, work)| work)) => true,
            };
            if is_done {
                eviction = None;
            }
        }
    }

    /// Reads the signals and publishes the conditions. Returns the threshold to act on, and the next delay.
    fn observe(&self, tracker: &mut ThresholdTracker) -> (Option<Threshold>, Duration) {
        let shared = self.pods.shared();
        let read = |signal| Some((signal, self.sources.read(shared, signal)?));
        let levels: Levels = tracker.signals().filter_map(read).collect();
        let (conditions, due) = tracker.step(&levels, Instant::now());
        if shared.node.pressure.set(conditions) {
            info!(?conditions, ?levels, "node pressure conditions changed");
            shared.node.status_changed.notify_one();
        }
        (due, tracker.interval(&levels))
    }

    /// Asks the runtime for its image filesystem; false if it reports none.
    async fn find_image_filesystem(&self) -> bool {
        let found = usage::image_filesystem(&*self.pods.shared().runtime).await;
        let found = found.inspect_err(|error| debug!(%error, "cannot find the image filesystem"));
        found.ok().flatten().map(|(directory, _)| self.sources.images.get_or_init(|| directory)).is_some()
    }

    /// Reclaims unused containers and images, then evicts one pod if need be. Returns once the signal shows it.
    async fn reclaim_or_evict(self, threshold: Threshold) {
        self.adopted.cancelled().await;
        let (shared, signal) = (self.pods.shared(), threshold.signal);
        let resource = signal.resource();
        let level_if_met =
            || self.sources.read(shared, signal).filter(|level| threshold.is_met(*level, true));
        if level_if_met().is_none() {
            return;
        }
        let attempt = format!("Attempting to reclaim {}", resource.name());
        shared.events.node_warning(&shared.node.name, "EvictionThresholdMet", attempt);
        if resource.is_disk() {
            self.reclaim(signal).await;
            tokio::time::sleep(SETTLE_DELAY).await;
            if level_if_met().is_none() {
                return;
            }
        }
        let victim = self.candidates(signal).await.map(|all| rank::victim(all, resource));
        let Ok(Some(mut victim)) = victim else {
            match victim {
                Ok(_) => {
                    warn!(signal = signal.name(), "the node is under pressure, and no pod can be evicted")
                }
                Err(error) => warn!(signal = signal.name(), %error, "cannot rank pods for eviction"),
            }
            return tokio::time::sleep(RETRY_DELAY).await;
        };
        if resource == Resource::Memory {
            victim.containers = usage::container_working_sets(&shared.cgroups, &victim.pod);
        }
        // The signal may have recovered while the pods were measured.
        let Some(level) = level_if_met() else { return };
        let message = shared
            .events
            .contain(&victim.pod, "evicting the pod", || rank::message(&victim, &threshold, level));
        let message =
            message.unwrap_or_else(|| format!("The node was low on resource: {}. ", resource.name()));
        let grace = grace(&threshold, shared.settings.eviction.eviction_max_pod_grace_period);
        evict(&self.pods, &victim.pod, signal.name(), message, grace, true).await;
        tokio::time::sleep(SETTLE_DELAY).await;
    }

    /// Removes dead containers with their logs, and unused images if they are on the signal's filesystem.
    async fn reclaim(&self, signal: Signal) {
        let shared = self.pods.shared();
        if let Err(error) = housekeeping::remove_dead(&self.pods).await {
            warn!(%error, "cannot remove dead containers");
        }
        if (signal.is_of_images() || !self.sources.has_image_filesystem(&shared.settings.root_dir))
            && let Err(error) = housekeeping::remove_unused_images(&self.pods).await
        {
            warn!(%error, "cannot remove unused images");
        }
    }

    async fn candidates(&self, signal: Signal) -> CriResult<Vec<Candidate>> {
        let (shared, resource) = (self.pods.shared(), signal.resource());
        let pods = self.pods.active().into_iter().filter(|pod| !is_critical(pod));
        if resource.is_disk() {
            return self.disk_candidates(pods.collect(), signal).await;
        }
        let used = |pod: &Pod| match resource {
            Resource::Pids => usage::processes(&shared.cgroups, pod),
            _ => usage::working_set(&shared.cgroups, Some(pod)),
        };
        Ok(pods.map(|pod| Candidate { used: used(&pod), pod, containers: Vec::new() }).collect())
    }

    /// Measures afresh what each pod has on the signal's filesystem: a cached number would spare a fast writer.
    async fn disk_candidates(&self, pods: Vec<Arc<Pod>>, signal: Signal) -> CriResult<Vec<Candidate>> {
        let shared = self.pods.shared();
        let is_one_filesystem = !self.sources.has_image_filesystem(&shared.settings.root_dir);
        let (has_layers, has_files) =
            (is_one_filesystem || signal.is_of_images(), is_one_filesystem || !signal.is_of_images());
        let amount =
            |disk: DiskUsage| if signal.resource() == Resource::Inodes { disk.inodes } else { disk.bytes };
        let running = if has_layers { usage::list(&*shared.runtime, None).await? } else { Vec::new() };
        let mut candidates = Vec::new();
        for pod in pods {
            let mut containers = Vec::new();
            let measure = disk_usage::containers(shared, &pod, &running);
            let measured = shared.events.contained(&pod, "measuring the pod's disk usage", measure).await;
            for (name, one) in measured.unwrap_or_default() {
                containers.push((name, amount(one.layer) + if has_files { amount(one.logs) } else { 0 }));
            }
            let directory = shared.settings.pod_directory(pod.uid());
            let volumes = if has_files { amount(DiskUsage::of(directory).await) } else { 0 };
            let used = Some(volumes + containers.iter().map(|(_, used)| used).sum::<u64>());
            candidates.push(Candidate { pod, used, containers });
        }
        Ok(candidates)
    }
}

fn may_start(due: &Threshold, in_progress: Option<&Threshold>) -> bool {
    in_progress.is_none_or(|in_progress| due.is_hard() && due.urgency() < in_progress.urgency())
}

/// Starts an eviction; the future waits for the pod to terminate. `is_disruption` adds `DisruptionTarget`.
fn evict(
    pods: &PodWorkers,
    pod: &Pod,
    signal: &'static str,
    message: String,
    grace: Option<Duration>,
    is_disruption: bool,
) -> impl Future<Output = ()> + use<> {
    let key = pod.key();
    warn!(pod = %key, signal, reason = message, "evicting a pod");
    metrics::EVICTIONS.with_label_values(&[signal]).inc();
    pods.shared().events.warning(pod, EVICTED, message.clone());
    let disruption = is_disruption.then(|| message.clone());
    let ended = pods.evict(pod.uid(), Eviction { reason: EVICTED, message, grace, disruption });
    async move {
        if !ended.await {
            warn!(pod = %key, "evicted pod did not terminate in time");
        }
    }
}

/// The cap on the victim's grace period; `None` for no cap.
fn grace(threshold: &Threshold, max_pod_grace_period: i64) -> Option<Duration> {
    match threshold.signal.resource() {
        // Zero would kill without a SIGTERM.
        _ if !threshold.is_hard() => {
            u64::try_from(max_pod_grace_period).ok().map(|max| Duration::from_secs(max.max(1)))
        }
        // In one second a pod could allocate the remaining memory.
        Resource::Memory => Some(Duration::ZERO),
        _ => IMMEDIATE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::thresholds::tests::flags;

    #[test]
    fn only_a_more_urgent_hard_threshold_overtakes_an_eviction() {
        let flags = flags(
            "--eviction-hard=memory.available<1,nodefs.available<1 --eviction-soft=memory.available<2,nodefs.available<2 \
             --eviction-soft-grace-period=memory.available=1s,nodefs.available=1s",
        );
        // Hard and soft memory, then hard and soft disk.
        let all = flags.unwrap().thresholds(false);
        let overtakes = |due: usize| [0, 1, 2, 3].map(|other| may_start(&all[due], Some(&all[other])));
        assert_eq!(overtakes(0), [false, true, true, true]);
        assert_eq!(overtakes(1), [false; 4]);
        assert_eq!(overtakes(2), [false, false, false, true]);
        assert!(may_start(&all[3], None));
    }

    #[test]
    fn only_a_soft_threshold_grants_a_grace_period() {
        let soft = "--eviction-hard= --eviction-soft=memory.available<1 --eviction-soft-grace-period=memory.available=1s";
        for (text, max, seconds) in [
            ("--eviction-hard=memory.available<1", 30, Some(0)),
            ("--eviction-hard=nodefs.available<1", 30, Some(1)),
            (soft, 30, Some(30)),
            (soft, 0, Some(1)),
            (soft, -1, None),
        ] {
            let threshold = flags(text).unwrap().thresholds(false)[0];
            assert_eq!(grace(&threshold, max), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
