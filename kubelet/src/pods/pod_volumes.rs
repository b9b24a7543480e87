//! One pod's volumes over its life: mounts with back-off, and refreshes of projected and external volumes.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use process::{Backoff, error_chain};
use tokio::sync::Notify;
use tokio::sync::oneshot::error::TryRecvError;

use super::start::StartContext;
use super::{Shared, sandbox};
use crate::clock;
use crate::cluster::events::ContainerEvents;
use crate::cluster::key_in_namespace;
use crate::cri::CriResult;
use crate::cri::message::StatusRequest;
use crate::spec;
use crate::spec::downward::DownwardContext;
use crate::status::Failure;
use crate::volumes::watches::{Listener, ObjectWatch};
use crate::volumes::{self, LocalMount, MountFailure, MountedVolumes, Refresh, image};

/// The back-off after a failed mount.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(122));
/// How often the CSI volumes of a running pod are republished, its claims checked for expansion, and its local volumes
/// for a replaced directory.
const EXTERNAL_PERIOD: SignedDuration = SignedDuration::from_secs(60);
/// How long a pod waits at the node's attachment limit, since another volume may be detaching. Upstream:
/// `podAttachAndMountTimeout`.
const ATTACH_LIMIT_TIMEOUT: SignedDuration = SignedDuration::from_secs(123);

/// The volumes of one pod.
#[derive(Default)]
pub(super) struct PodVolumes {
    mounted: Option<MountedVolumes>,
    /// The last back-off delay, and when it expires.
    retry: Option<(Duration, Timestamp)>,
    /// The first and the last of the latest consecutive attempts that met the node's attachment limit.
    at_attach_limit: Option<RangeInclusive<Timestamp>>,
    /// The version of the pod that the projected files were written for.
    projected_pod: Option<Arc<Pod>>,
    /// Notified when a projected ConfigMap, Secret, trust bundle or certificate has changed.
    listener: Arc<Listener>,
    watches: Vec<Arc<ObjectWatch>>,
    /// Notified when a volume that failed is worth another attempt.
    unblocked: Arc<Listener>,
    /// When claims, NFS and CSI volumes are next refreshed: at once for an adopted pod.
    external_at: Option<Timestamp>,
    /// The mounts of local volumes, as of the last mount or refresh that succeeded.
    local: Vec<LocalMount>,
    /// Whether the last refresh of external volumes failed.
    external_failed: bool,
    /// The pod at the last refresh of external volumes, if that failed or found a CSI or static local volume.
    external_for: Option<Arc<Pod>>,
    /// The refresh in progress, and the pod at its start.
    external: Option<(Refresh, Arc<Pod>)>,
    wake: Arc<Notify>,
}

impl PodVolumes {
    /// No volumes are mounted yet. `wake` is notified when a refresh is due.
    pub(super) fn new(wake: Arc<Notify>) -> Self {
        let [listener, unblocked] = [(); 2].map(|()| Arc::new(Listener::new(wake.clone())));
        Self { listener, unblocked, external_at: Some(Timestamp::MIN), wake, ..Self::default() }
    }

    /// The volumes that are mounted.
    pub(super) fn mounted(&self) -> MountedVolumes {
        self.mounted.clone().unwrap_or_default()
    }

    /// Mounts the volumes unless they are mounted. The error is the time of the next attempt.
    pub(super) async fn prepare(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        downward: &DownwardContext,
    ) -> Result<(), Timestamp> {
        // An ephemeral container may be the first to ask for a recursive read-only mount.
        let is_known = |mounted: &MountedVolumes| {
            let mut wanted =
                mounted_with(pod, is_recursive_read_only).into_iter().filter_map(|name| mounted.get(name));
            wanted.all(|volume| volume.supports_recursive_read_only.is_some())
        };
        if self
            .mounted
            .as_ref()
            .is_some_and(|mounted| volumes::are_all_mounted(pod, mounted) && is_known(mounted))
            && !LocalMount::is_any_stale(&self.local).await
        {
            return Ok(());
        }
        let now = Timestamp::now();
        let is_unblocked = self.unblocked.take();
        if let Some((_, at)) = self.retry.filter(|(_, at)| clock::is_pending(*at, now) && !is_unblocked) {
            return Err(at);
        }
        if volumes::has_external(pod) {
            shared.volumes.waiting.add(&self.unblocked);
        }
        self.watch(shared, pod);

        let result = mount(shared, pod, downward).await;
        self.record_attempt(result.as_ref().err().map_or(&[], Vec::as_slice), now);
        match result {
            Ok(mounted) => {
                self.external = None;
                self.schedule_external_refresh(pod, Some(&mounted));
                self.mounted = Some(mounted);
                self.retry = None;
                self.projected_pod = Some(pod.clone());
                Ok(())
            }
            Err(failures) => {
                report(shared, pod, failures);
                let delay = RETRY.next_or_initial(self.retry.map(|(delay, _)| delay));
                let at = Timestamp::now() + delay;
                self.retry = Some((delay, at));
                Err(at)
            }
        }
    }

    /// Whether the pod has waited so long at the node's attachment limit that it should fail.
    pub(super) fn exceeds_attach_limit(&self) -> bool {
        self.at_attach_limit.as_ref().is_some_and(|span| *span.start() + ATTACH_LIMIT_TIMEOUT <= *span.end())
    }

    fn record_attempt(&mut self, failures: &[MountFailure], now: Timestamp) {
        let since = self.at_attach_limit.as_ref().map_or(now, |span| *span.start());
        self.at_attach_limit = failures.iter().any(|failure| failure.is_attach_limit).then_some(since..=now);
    }

    /// Keeps the volumes of a running pod up to date. Returns when to call it again.
    pub(super) async fn refresh(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        downward: &DownwardContext,
    ) -> Option<Timestamp> {
        let files_at = self.refresh_files(shared, pod, downward).await;
        if !volumes::has_external(pod) {
            return files_at;
        }
        if let Some((mut refresh, initial_pod)) = self.external.take() {
            match refresh.try_recv() {
                Ok(refreshed) => {
                    // After a restart, the first refresh may come before the drivers have registered again.
                    let is_first = self.external_for.is_none() && self.local.is_empty();
                    self.schedule_external_refresh(&initial_pod, refreshed.as_ref().ok());
                    report(shared, pod, refreshed.err().filter(|_| !is_first).unwrap_or_default());
                }
                Err(TryRecvError::Empty) => {
                    self.external = Some((refresh, initial_pod));
                    return files_at;
                }
                Err(TryRecvError::Closed) => {}
            }
        }
        let now = Timestamp::now();
        // Provisioned local volumes that are in place need no API request.
        let has_only_local = self.external_for.is_none() && !self.local.is_empty();
        if has_only_local
            && !self.external_at.is_some_and(|at| clock::is_pending(at, now))
            && !LocalMount::is_any_stale(&self.local).await
        {
            self.external_at = Some(now + EXTERNAL_PERIOD);
        }
        // As in upstream's kubelet, a changed annotation triggers a refresh.
        let is_annotated = self
            .external_for
            .as_ref()
            .is_some_and(|old| old.metadata.annotations != pod.metadata.annotations);
        let is_unblocked = self.unblocked.take() && self.external_failed;
        if self.external_at.is_some_and(|at| !clock::is_pending(at, now) || is_annotated || is_unblocked) {
            shared.volumes.waiting.add(&self.unblocked);
            let refresh = shared.volumes.begin_refresh(pod.clone(), downward.clone(), self.wake.clone());
            self.external = Some((refresh, pod.clone()));
            return files_at;
        }
        files_at.into_iter().chain(self.external_at).min()
    }

    /// Schedules the next refresh of external volumes; `mounted` is `None` after a failure.
    fn schedule_external_refresh(&mut self, pod: &Arc<Pod>, mounted: Option<&MountedVolumes>) {
        let is_periodic = mounted
            .is_none_or(|mounted| mounted.values().any(|volume| volume.is_csi || volume.is_expandable));
        if let Some(mounted) = mounted {
            self.local = mounted.values().filter_map(|volume| volume.local.clone()).collect();
        }
        self.external_at =
            (is_periodic || !self.local.is_empty()).then(|| Timestamp::now() + EXTERNAL_PERIOD);
        self.external_failed = mounted.is_none();
        self.external_for = is_periodic.then(|| pod.clone());
    }

    /// Rewrites projected files if a source or the pod has changed, or a token is due. Returns when to call again.
    async fn refresh_files(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        downward: &DownwardContext,
    ) -> Option<Timestamp> {
        if !volumes::needs_refresh(pod) {
            return None;
        }
        let soon = Timestamp::now() + SignedDuration::from_secs(60);
        let relabelled = self.projected_pod.as_ref().is_none_or(|projected_pod| {
            projected_pod.metadata.labels != pod.metadata.labels
                || projected_pod.metadata.annotations != pod.metadata.annotations
                || projected_pod.spec != pod.spec
        });
        let expires =
            shared.volumes.renew_at(client::Object::uid(&**pod)).is_some_and(|at| at <= Timestamp::now());
        if self.listener.take() || relabelled || expires {
            // Until the refresh succeeds, the files count as outdated: it may fail or be cancelled.
            self.projected_pod = None;
            self.watch(shared, pod);
            if let Err(failures) = shared.volumes.refresh(pod, downward).await {
                // The old files stay: a running pod outlives the objects it was started with.
                report(shared, pod, failures);
                return Some(soon);
            }
            self.projected_pod = Some(pod.clone());
        }
        // A failed token renewal is retried, but not at once.
        shared.volumes.renew_at(client::Object::uid(&**pod)).map(|at| at.max(soon))
    }

    /// Watches the objects that the volumes project. Call it before they are read: a watch that another pod has
    /// started does not repeat a change that came in between.
    fn watch(&mut self, shared: &Shared, pod: &Arc<Pod>) {
        shared.volumes.subscribe(pod, &[self.listener.clone(), self.unblocked.clone()]);
        if self.watches.is_empty() {
            let sources: BTreeSet<_> = volumes::sources(pod).collect();
            let watch = |(source, name): (_, String)| {
                shared.watches.watch(source, key_in_namespace(pod, &name), &self.listener)
            };
            self.watches = sources.into_iter().filter_map(watch).collect();
        }
    }
}

/// The pod's volumes, with the images of those that the container mounts pulled by their policy.
pub(super) async fn with_images(
    context: &StartContext<'_>,
    container: &Container,
    events: ContainerEvents<'_>,
) -> Result<MountedVolumes, Failure> {
    let mut mounted = context.volumes.clone();
    let used: BTreeSet<_> = container.volume_mounts.iter().flatten().map(|mount| &mount.name).collect();
    for volume in spec::of(context.pod).volumes.iter().flatten() {
        let is_used = used.contains(&volume.name);
        let image = mounted.get_mut(&volume.name).and_then(|ready| ready.image.as_mut());
        let (true, Some(source), Some(image)) = (is_used, &volume.image, image) else { continue };
        let wanted = Container {
            image: source.reference.clone(),
            image_pull_policy: source.pull_policy.clone(),
            ..Container::default()
        };
        image.id = context.ensure_image(&wanted, events).await?.id;
    }
    Ok(mounted)
}

/// Mounts the volumes, and records events for their settings that have no effect.
async fn mount(
    shared: &Shared,
    pod: &Pod,
    downward: &DownwardContext,
) -> Result<MountedVolumes, Vec<MountFailure>> {
    let mut mounted = shared.volumes.mount(pod, downward).await?;
    let (with_sub_path, recursive) =
        (mounted_with(pod, spec::has_sub_path), mounted_with(pod, is_recursive_read_only));
    for (name, volume) in &mut mounted {
        if let Some(ignored) = volume.ignored {
            shared.events.warning(pod, "UnsupportedField", format!("volume {name:?}: {ignored}"));
        }
        let failure = |message: String| vec![MountFailure::new(name, &message.into())];
        if volume.image.is_some() {
            let version = shared.node.runtime_version.read().clone();
            image::check_runtime(&shared.node.runtime, &version, with_sub_path.contains(name))
                .map_err(failure)?;
        }
        if recursive.contains(name) {
            let supported = supports_recursive_read_only(shared, pod).await;
            volume.supports_recursive_read_only =
                Some(supported.map_err(|error| failure(error_chain(&error)))?);
        }
    }
    Ok(mounted)
}

/// The names of the volumes that have a mount for which `is_such` holds.
fn mounted_with(pod: &Pod, is_such: fn(&VolumeMount) -> bool) -> BTreeSet<&String> {
    spec::volume_mounts(spec::of(pod)).filter(|mount| is_such(mount)).map(|mount| &mount.name).collect()
}

fn is_recursive_read_only(mount: &VolumeMount) -> bool {
    mount.recursive_read_only.as_deref().is_some_and(|mode| mode != "Disabled")
}

/// Whether the pod's runtime handler supports recursive read-only mounts; an older one ignores the request.
async fn supports_recursive_read_only(shared: &Shared, pod: &Pod) -> CriResult<bool> {
    let name = sandbox::handler(shared, pod).await?;
    let status = shared.runtime.status(StatusRequest::default()).await?;
    let handler = status.runtime_handlers.into_iter().find(|handler| handler.name == name);
    Ok(handler.and_then(|handler| handler.features).unwrap_or_default().recursive_read_only_mounts)
}

fn report(shared: &Shared, pod: &Pod, failures: Vec<MountFailure>) {
    for MountFailure { volume, message, .. } in failures {
        let message = format!("MountVolume.SetUp failed for volume {volume:?} : {message}");
        shared.events.warning(pod, "FailedMount", message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::OperationError;

    #[test]
    fn only_a_lasting_attach_limit_fails_the_pod() {
        let limit = [MountFailure::new("v", &OperationError::AttachLimit("full".to_owned()))];
        let other = [MountFailure::new("v", &"no driver".into())];
        let mut volumes = PodVolumes::default();

        for (second, failures, expected) in [
            (0, &limit, false),
            (200, &other, false),
            (400, &limit, false),
            (522, &limit, false),
            (523, &limit, true),
        ] {
            volumes.record_attempt(failures, Timestamp::from_second(second).unwrap());
            assert_eq!(volumes.exceeds_attach_limit(), expected, "at {second} s");
        }
    }
}
