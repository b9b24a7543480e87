//! In-place resize (KEP-1287): allocating the desired resources, and the conditions that report on it.
//!
//! The pod worker then actuates what is allocated.

use std::borrow::Cow;
use std::sync::Arc;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodStatus};
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::Admission;
use crate::cri::observed::Observed;
use crate::pods::Shared;
use crate::pods::allocation_manager::ResizePending;
use crate::spec::resources::Size;
use crate::spec::{self, mirror};
use crate::status;
use crate::status::allocation::Allocation;
use crate::status::conditions::{RESIZE_IN_PROGRESS, RESIZE_PENDING};

const DEFERRED: &str = "Deferred";

/// A pod's `PodResizePending` and `PodResizeInProgress` conditions.
#[derive(Default)]
pub(super) struct Conditions {
    pending: Option<PodCondition>,
    in_progress: Option<PodCondition>,
}

impl Conditions {
    /// The conditions as an earlier kubelet published them.
    pub(super) fn published(pod: &Pod) -> Self {
        let find = |kind| status::condition(pod.status.as_ref()?, kind).cloned();
        Self { pending: find(RESIZE_PENDING), in_progress: find(RESIZE_IN_PROGRESS) }
    }
}

impl Admission {
    /// Gives the status exactly the resize conditions that hold.
    pub(crate) fn add_conditions(&self, status: &mut PodStatus) {
        let conditions = status.conditions.get_or_insert_default();
        conditions
            .retain(|condition| ![RESIZE_PENDING, RESIZE_IN_PROGRESS].contains(&condition.type_.as_str()));
        if !spec::is_terminal_phase(status.phase.as_deref()) {
            conditions.extend(self.resize.pending.iter().chain(&self.resize.in_progress).cloned());
        }
    }

    /// Defers a resize that arrives while containers are being started or stopped with the old resources.
    pub(crate) fn defer_resize(&mut self, pod: &Pod) {
        if matches!(self.allocated(pod), Cow::Borrowed(_)) {
            self.resize.pending = None;
        } else if self
            .resize
            .pending
            .as_ref()
            .is_none_or(|one| one.observed_generation != pod.metadata.generation)
        {
            let message = "the kubelet is starting or stopping a container of the pod";
            self.set_pending(pod, DEFERRED, message.to_owned());
        }
    }

    /// Records in the condition and an event why the allocated resources could not be actuated.
    pub(crate) fn fail_resize(&mut self, shared: &Shared, allocated: &Pod, message: String) {
        let Some(in_progress) = &mut self.resize.in_progress else { return };
        if in_progress.reason.replace("Error".to_owned()).is_none() {
            let summary = summary(allocated, in_progress.observed_generation, Some(&message));
            shared.events.warning(allocated, "ResizeError", format!("Pod resize error: {summary}"));
        }
        in_progress.message = Some(message);
    }

    /// Allocates the desired resources if they fit, and notices when a resize is complete. `wake` is
    /// notified when a deferred resize may fit.
    pub(super) async fn review_resize(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        observed: &Observed,
        wake: &Arc<Notify>,
    ) {
        match self.allocated(pod) {
            Cow::Owned(_) if pod.is_terminating() => {
                shared.allocations.cancel_deferred(pod.uid());
                self.defer_resize(pod);
            }
            Cow::Owned(allocated) => match self.reserve_resize(shared, &allocated, pod, wake).await {
                Ok(()) => self.allocate(shared, &allocated, pod, observed),
                Err(pending) => self.mark_resize_pending(shared, pod, pending),
            },
            Cow::Borrowed(_) => {
                // Also without the condition, which `defer_resize` may have removed.
                shared.allocations.cancel_deferred(pod.uid());
                self.resize.pending = None;
            }
        }
        if self.unactuated.retain_running(observed) {
            self.save(shared, pod);
        }
        if !self.unactuated.is_empty() {
            // A kubelet that was stopped may not have published it.
            self.resize.in_progress.get_or_insert_with(|| condition(RESIZE_IN_PROGRESS, pod));
        } else if let Some(done) = self.resize.in_progress.take() {
            let summary = summary(&self.allocated(pod), done.observed_generation, None);
            shared.events.normal(pod, "ResizeCompleted", format!("Pod resize completed: {summary}"));
        }
    }

    /// Reserves the pod's desired requests in the allocation manager.
    async fn reserve_resize(
        &self,
        shared: &Shared,
        allocated: &Pod,
        pod: &Arc<Pod>,
        wake: &Arc<Notify>,
    ) -> Result<(), ResizePending> {
        let cpu = |pod: &Pod| -> Vec<_> {
            let containers = spec::init_and_main(spec::of(pod));
            containers.map(|one| Size::of_container(spec::of(pod), one).cpu_request).collect()
        };
        let is_exclusive =
            shared.devices.has_exclusive_cpus(allocated) || shared.devices.has_exclusive_cpus(pod);
        let infeasible =
            if shared.cgroups.limited_swap().is_some_and(|swap| swap.forbids_resize(allocated, pod)) {
                Some("In-place resize of containers with swap is not supported.")
            } else {
                (is_exclusive && cpu(allocated) != cpu(pod)).then_some(
                    "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"",
                )
            };
        if let Some(message) = infeasible {
            shared.allocations.cancel_deferred(pod.uid());
            return Err(ResizePending::Infeasible(message.to_owned()));
        }
        if !mirror::is_static(pod) {
            // The resize must not take the resources of a running pod that is not counted yet.
            shared.allocations.wait_until_restored().await;
        }
        let since = self.resize.pending.as_ref().and_then(|pending| pending.last_transition_time.as_ref());
        let since = since.map_or_else(Timestamp::now, |since| since.0);
        shared.allocations.resize(pod, since, wake, &shared.node.allocatable)
    }

    fn allocate(&mut self, shared: &Shared, before: &Pod, pod: &Pod, observed: &Observed) {
        self.unactuated.record_resize(spec::of(before), spec::of(pod), observed);
        self.allocation = Some(Allocation::of(spec::of(pod)));
        self.save(shared, pod);
        self.resize = Conditions { pending: None, in_progress: Some(condition(RESIZE_IN_PROGRESS, pod)) };
        let summary = summary(pod, pod.metadata.generation, None);
        shared.events.normal(pod, "ResizeStarted", format!("Pod resize started: {summary}"));
    }

    fn mark_resize_pending(&mut self, shared: &Shared, pod: &Pod, pending: ResizePending) {
        let (reason, message) = match pending {
            ResizePending::Deferred(message) => (DEFERRED, message),
            ResizePending::Infeasible(message) => ("Infeasible", message),
        };
        let summary = summary(pod, pod.metadata.generation, Some(&message));
        self.set_pending(pod, reason, message);
        if self.declined.replace((reason, pod.metadata.generation)) != Some((reason, pod.metadata.generation))
        {
            shared.events.warning(pod, &format!("Resize{reason}"), format!("Pod resize {reason}: {summary}"));
        }
    }

    fn set_pending(&mut self, pod: &Pod, reason: &str, message: String) {
        let pending = self.resize.pending.get_or_insert_with(|| condition(RESIZE_PENDING, pod));
        pending.reason = Some(reason.to_owned());
        pending.message = Some(message);
        pending.observed_generation = pod.metadata.generation;
    }
}

fn condition(kind: &str, pod: &Pod) -> PodCondition {
    status::conditions::true_since(pod, &PodStatus::default(), kind, Timestamp::now())
}

/// The JSON that ends the message of a resize event.
fn summary(pod: &Pod, generation: Option<i64>, error: Option<&str>) -> Value {
    let list = |containers: &[Container]| -> Value {
        let one = |one: &Container| json!({"name": one.name, "resources": one.resources.clone().unwrap_or_default()});
        containers.iter().map(one).collect()
    };
    let mut summary = json!({"containers": list(&spec::of(pod).containers), "generation": generation});
    if !spec::init_containers(spec::of(pod)).is_empty() {
        summary["initContainers"] = list(spec::init_containers(spec::of(pod)));
    }
    if let Some(error) = error {
        summary["error"] = error.into();
    }
    summary
}
