//! A pod's volumes over its life: made once, kept fresh, tried again with growing pauses.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::Notify;

use super::{Shared, spec};
use crate::cluster::beside;
use crate::container::downward::Surroundings;
use crate::cri::message::StatusRequest;
use crate::volumes::watches::{Followed, Listener};
use crate::volumes::{self, Fault, Mounted};

/// After a volume could not be made; doubles with each failure.
const RETRY: SignedDuration = SignedDuration::from_millis(500);
const RETRY_MOST: SignedDuration = SignedDuration::from_secs(122);

/// The volumes of one pod.
pub(super) struct Storage {
    mounted: Option<Mounted>,
    /// The last pause, and its end.
    retry: Option<(SignedDuration, Timestamp)>,
    /// The pod whose labels and annotations the contents show.
    shown: Option<Arc<Pod>>,
    /// Hears when an object that the contents show has changed.
    listener: Arc<Listener>,
    followed: Vec<Arc<Followed>>,
}

impl Storage {
    /// No volumes yet. `wake` is rung when contents must be brought up to date.
    pub(super) fn new(wake: Arc<Notify>) -> Self {
        let listener = Arc::new(Listener::new(wake));
        Self { mounted: None, retry: None, shown: None, listener, followed: Vec::new() }
    }

    /// The volumes that are there.
    pub(super) fn mounted(&self) -> Mounted {
        self.mounted.clone().unwrap_or_default()
    }

    /// Makes the volumes if they are not there, or says when to try again.
    pub(super) async fn prepare(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        around: &Surroundings,
    ) -> Result<(), Timestamp> {
        // An ephemeral container may be the first to ask for a recursive read-only mount.
        let is_known = |mounted: &Mounted| {
            mounted.iter().all(|(name, volume)| {
                volume.supports_recursive_read_only.is_some() || !wants_recursive_read_only(pod, name)
            })
        };
        if self.mounted.as_ref().is_some_and(|mounted| volumes::are_all_in(pod, mounted) && is_known(mounted))
        {
            return Ok(());
        }
        let now = Timestamp::now();
        if let Some((_, at)) = self.retry.filter(|(_, at)| *at > now) {
            return Err(at);
        }
        match mount(shared, pod, around).await {
            Ok(mounted) => {
                self.mounted = Some(mounted);
                self.retry = None;
                self.follow(shared, pod);
                Ok(())
            }
            Err(faults) => {
                report(shared, pod, faults);
                let pause = self.retry.map_or(RETRY, |(pause, _)| (pause * 2).min(RETRY_MOST));
                let at = Timestamp::now() + pause;
                self.retry = Some((pause, at));
                Err(at)
            }
        }
    }

    /// Brings contents up to date if an object that they show has changed, or the pod itself, or a
    /// token must be renewed. Answers when the next token must be.
    pub(super) async fn refresh(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        around: &Surroundings,
    ) -> Option<Timestamp> {
        if !volumes::needs_refresh(pod) {
            return None;
        }
        let soon = Timestamp::now() + SignedDuration::from_secs(60);
        let relabelled = self.shown.as_ref().is_none_or(|shown| {
            shown.metadata.labels != pod.metadata.labels
                || shown.metadata.annotations != pod.metadata.annotations
                || shown.spec != pod.spec
        });
        let expires =
            shared.volumes.renew_at(client::Object::uid(&**pod)).is_some_and(|at| at <= Timestamp::now());
        if self.listener.take() || relabelled || expires {
            self.follow(shared, pod);
            if let Err(faults) = shared.volumes.refresh(pod, around).await {
                // What is there stays: a running pod outlives the objects it was started with.
                report(shared, pod, faults);
                self.shown = None;
                return Some(soon);
            }
        }
        // A token that could not be renewed is tried for again, but not at once.
        shared.volumes.renew_at(client::Object::uid(&**pod)).map(|at| at.max(soon))
    }

    /// Listens to the objects that the volumes show. A kubelet that adopts a pod starts here.
    fn follow(&mut self, shared: &Shared, pod: &Arc<Pod>) {
        self.shown = Some(pod.clone());
        if self.followed.is_empty() {
            let sources: BTreeSet<_> = volumes::sources(pod).collect();
            let follow = |(source, name): (_, String)| {
                shared.watches.follow(source, beside(pod, &name), &self.listener)
            };
            self.followed = sources.into_iter().filter_map(follow).collect();
        }
    }
}

/// Makes the volumes, and reports their settings that have no effect.
async fn mount(shared: &Shared, pod: &Pod, around: &Surroundings) -> Result<Mounted, Vec<Fault>> {
    let mut mounted = shared.volumes.mount(pod, around).await?;
    for (name, volume) in &mut mounted {
        if let Some(ignored) = volume.ignored {
            shared.events.warning(pod, "UnsupportedField", format!("volume {name:?}: {ignored}"));
        }
        if wants_recursive_read_only(pod, name) {
            let supported = supports_recursive_read_only(shared, pod).await;
            volume.supports_recursive_read_only =
                Some(supported.map_err(|message| vec![Fault { volume: name.clone(), message }])?);
        }
    }
    Ok(mounted)
}

fn wants_recursive_read_only(pod: &Pod, volume: &str) -> bool {
    spec::all(spec::of(pod)).any(|(_, container)| {
        let mut mounts = container.volume_mounts.iter().flatten().filter(|mount| mount.name == volume);
        mounts.any(|mount| mount.recursive_read_only.as_deref().is_some_and(|mode| mode != "Disabled"))
    })
}

/// Asks the runtime about the pod's handler: an older runtime would silently ignore the request.
async fn supports_recursive_read_only(shared: &Shared, pod: &Pod) -> Result<bool, String> {
    let name = match &spec::of(pod).runtime_class_name {
        Some(class) => {
            let handler = shared.cluster.runtime_handler(class).await.map_err(|error| error.to_string())?;
            handler.ok_or_else(|| format!("RuntimeClass {class:?} not found"))?
        }
        None => String::new(),
    };
    let status = shared.runtime.status(StatusRequest::default()).await.map_err(|error| error.message)?;
    let handler = status.runtime_handlers.into_iter().find(|handler| handler.name == name);
    Ok(handler
        .and_then(|handler| handler.features)
        .is_some_and(|features| features.recursive_read_only_mounts))
}

fn report(shared: &Shared, pod: &Pod, faults: Vec<Fault>) {
    for Fault { volume, message } in faults {
        let message = format!("MountVolume.SetUp failed for volume {volume:?} : {message}");
        shared.events.warning(pod, "FailedMount", message);
    }
}
