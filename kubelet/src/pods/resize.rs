//! Actuates an in-place resize (KEP-1287). Upstream: `doPodResizeAction`.
//!
//! The pod's cgroup grows before the containers and shrinks after them, so it is never smaller than one of them,
//! which cgroup v1 would reject.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use process::{Backoff, error_chain};
use tokio::time::Instant;

use super::Shared;
use super::admission::Admission;
use super::error::ResizeError;
use super::plan::{Kill, Plan, Start};
use crate::cri::backoff::KeyedBackoff;
use crate::cri::message::{
    ContainerStatsFilter, LinuxContainerResources, ListContainerStatsRequest,
    UpdateContainerResourcesRequest, UpdatePodSandboxResourcesRequest,
};
use crate::cri::observed::Observed;
use crate::node::usage::working_set;
use crate::spec::resources::{self, Size};
use crate::spec::{self, Role};
use crate::status::allocation::Unactuated;

/// The back-off after a resize could not be actuated.
const RESIZE_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// The back-off state of a failed resize.
pub(super) struct ResizeRetry {
    generation: Option<i64>,
    delay: Duration,
    at: Instant,
}

/// Brings the cgroups of one pod to its allocated resources.
pub(super) struct ResizeActuator<'a> {
    pub(super) shared: &'a Shared,
    pub(super) admission: &'a mut Admission,
    pub(super) pod: &'a Pod,
    pub(super) observed: &'a Observed,
}

impl ResizeActuator<'_> {
    /// Takes the next steps of a resize and adds the restarts that it needs to the plan. `Ok(true)` if the
    /// status has changed, `Err` with the time to try again after an earlier failure.
    pub(super) async fn step(
        mut self,
        retry: &mut Option<ResizeRetry>,
        plan: &mut Plan,
        crashes: &mut KeyedBackoff<(String, u32)>,
    ) -> Result<bool, Timestamp> {
        let Self { shared, pod, observed, .. } = self;
        if self.admission.unactuated.is_empty() {
            return Ok(false);
        }
        let last = retry.as_ref().filter(|retry| retry.generation == pod.metadata.generation);
        if let Some(retry) = last.filter(|retry| retry.at > Instant::now()) {
            return Err(Timestamp::now() + retry.at.duration_since(Instant::now()));
        }
        let delay = RESIZE_RETRY.next_or_initial(last.map(|retry| retry.delay));
        let changes = if plan.stop_pod {
            Vec::new()
        } else {
            changes(spec::of(pod), observed, &self.admission.unactuated)
        };
        let (restarts, updates): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|one| one.restart.is_some());
        let start_time = Instant::now();
        let applied = self.apply(&updates).await;
        let took = crate::metrics::RESIZE_MILLISECONDS.with_label_values(&[applied.is_ok().to_string()]);
        took.observe(start_time.elapsed().as_secs_f64() * 1e3);
        *retry = None;
        if let Err(error) = applied {
            self.admission.fail_resize(shared, pod, error_chain(&error));
            let generation = pod.metadata.generation;
            *retry = Some(ResizeRetry { generation, delay, at: Instant::now() + delay });
            return Ok(true);
        }
        if !updates.is_empty() || self.admission.unactuated.is_empty() {
            return Ok(true);
        }
        for Change { id, name, restart, .. } in restarts {
            if plan.kill.iter().all(|kill| kill.id != id) {
                // A restart that the user asked for is no crash loop.
                crashes.forget(|(container, _)| *container == name);
                let message = format!("Container {name} resize requires restart");
                plan.kill.push(Kill { id, name, message, probe: None });
                plan.start.extend(restart);
            }
        }
        plan.start.sort_by_key(|start| (start.role == Role::Main, start.role == Role::Init, start.index));
        Ok(false)
    }

    async fn apply(&mut self, updates: &[Change]) -> Result<(), ResizeError> {
        let Self { shared, pod, .. } = *self;
        let to = Size::of_pod(spec::of(pod));
        // First of all, because a container that starts meanwhile gets the allocated resources.
        if let Some(from) = self.admission.unactuated.pod.filter(|from| from.union(to) != *from) {
            self.resize_pod(from, from.union(to)).await?;
            self.admission.unactuated.pod = Some(from.union(to));
            self.admission.save(shared, pod);
        }
        for update in updates.iter().filter(|one| lowers(one.from.memory_limit, one.to.memory_limit)) {
            let usage = self.container_memory(update).await?;
            check_memory(&format!("container {:?}", update.name), update.to.memory_limit, usage)?;
        }
        for update in updates {
            let linux = kernel_settings(shared, pod, update.from, update.to);
            if linux != kernel_settings(shared, pod, update.from, update.from) {
                // A container gains or loses its swap when its memory limit leaves or meets its request.
                let container = spec::find_container(spec::of(pod), &update.name);
                let swap = container.and_then(|(_, container)| shared.cgroups.swap_setting(pod, &container));
                let request = UpdateContainerResourcesRequest {
                    container_id: update.id.clone(),
                    linux: Some(LinuxContainerResources { unified: swap.into_iter().collect(), ..linux }),
                    ..UpdateContainerResourcesRequest::default()
                };
                let updated = shared.runtime.update_container_resources(request).await;
                updated.map_err(|error| ResizeError::Container(update.name.clone(), error))?;
            }
            self.admission.unactuated.containers.remove(&update.id);
            self.admission.save(shared, pod);
        }
        if let Some(from) =
            self.admission.unactuated.pod.filter(|_| self.admission.unactuated.containers.is_empty())
        {
            if lowers(from.memory_limit, to.memory_limit) {
                let usage = working_set(&shared.cgroups, Some(pod)).unwrap_or_default();
                check_memory("pod", to.memory_limit, usage)?;
            }
            // The pod's swap limit follows its containers, even where their sum stays.
            if from != to || shared.cgroups.limited_swap().is_some() {
                self.resize_pod(from, to).await?;
            }
            self.admission.unactuated.pod = None;
            self.admission.save(shared, pod);
        }
        Ok(())
    }

    async fn resize_pod(&self, from: Size, to: Size) -> Result<(), ResizeError> {
        let Self { shared, pod, observed, .. } = *self;
        let linux = kernel_settings(shared, pod, from, to);
        if let Some(sandbox) = observed.sandboxes.first().filter(|sandbox| sandbox.ready) {
            let request = UpdatePodSandboxResourcesRequest {
                pod_sandbox_id: sandbox.id.clone(),
                overhead: resources::overhead(spec::of(pod), linux.cpu_period),
                resources: Some(resources::without_overhead(spec::of(pod), linux.cpu_period)),
            };
            // containerd 2.2 lacks the call too, but says so only in its message.
            if let Err(error) = shared.runtime.update_pod_sandbox_resources(request).await
                && !error.is_unimplemented()
                && !error.message.contains("not implemented")
            {
                return Err(ResizeError::Sandbox(error));
            }
        }
        let ensured = shared.cgroups.ensure(pod, &linux, shared.settings.pod_max_pids).await;
        ensured.map_err(ResizeError::Cgroup)
    }

    /// A container's working set. The kernel reclaims the rest of the page cache to meet a limit.
    async fn container_memory(&self, update: &Change) -> Result<u64, ResizeError> {
        let filter = Some(ContainerStatsFilter { id: update.id.clone(), ..ContainerStatsFilter::default() });
        let stats = self.shared.runtime.list_container_stats(ListContainerStatsRequest { filter }).await;
        let stats = stats.map_err(|error| ResizeError::ReadUsage(update.name.clone(), error))?.stats;
        let usage = stats.into_iter().find_map(|stats| stats.memory?.working_set_bytes);
        usage.map(|usage| usage.value).ok_or_else(|| ResizeError::NoUsage(update.name.clone()))
    }
}

/// The settings of the pod's cgroup at this stage of a resize, or else the allocated ones.
pub(super) fn pod_settings(shared: &Shared, pod: &Pod, unactuated: &Unactuated) -> LinuxContainerResources {
    let size = unactuated.pod.unwrap_or_else(|| Size::of_pod(spec::of(pod)));
    kernel_settings(shared, pod, size, size)
}

/// The cgroup settings for a change of size. A pod with exclusive CPUs gets no CPU quota.
fn kernel_settings(shared: &Shared, pod: &Pod, from: Size, to: Size) -> LinuxContainerResources {
    let linux = to.replacing(from, shared.cgroups.cpu_period(pod));
    let cpu_quota = if shared.devices.has_exclusive_cpus(pod) { 0 } else { linux.cpu_quota };
    LinuxContainerResources { cpu_quota, ..linux }
}

/// A running container that has other resources than are allocated to it.
#[derive(Debug)]
struct Change {
    id: String,
    name: String,
    from: Size,
    to: Size,
    /// Set if its `resizePolicy` wants it replaced.
    restart: Option<Start>,
}

/// The changes in the order to make them: what frees memory first, then what frees CPU.
fn changes(pod_spec: &PodSpec, observed: &Observed, unactuated: &Unactuated) -> Vec<Change> {
    let mut changes = Vec::new();
    for instance in observed.containers.iter().filter(|one| one.is_running()) {
        let Some(applied) = unactuated.containers.get(&instance.id) else { continue };
        let Some((role, container)) = spec::find_container(pod_spec, &instance.name) else { continue };
        let (from, to) = (applied.size, Size::of_container(pod_spec, &container));
        let list = if role == Role::Init { spec::init_containers(pod_spec) } else { &pod_spec.containers };
        let index = list.iter().position(|one| one.name == instance.name);
        let restart =
            index.filter(|_| needs_restart(&container, from, to)).map(|index| Start { role, index });
        changes.push(Change { id: instance.id.clone(), name: instance.name.clone(), from, to, restart });
    }
    changes.sort_by_key(|Change { from, to, .. }| {
        (!lowers(from.memory_limit, to.memory_limit), !lowers(from.cpu_limit, to.cpu_limit))
    });
    changes
}

fn needs_restart(container: &Container, from: Size, to: Size) -> bool {
    let mut policies = container.resize_policy.iter().flatten();
    policies.any(|policy| {
        let amounts = |size: Size| match policy.resource_name.as_str() {
            "cpu" => (size.cpu_request, size.cpu_limit),
            _ => (size.memory_request, size.memory_limit),
        };
        policy.restart_policy == "RestartContainer" && amounts(from) != amounts(to)
    })
}

/// Whether a limit becomes tighter; 0 is none.
fn lowers(from: i64, to: i64) -> bool {
    to != 0 && (from == 0 || to < from)
}

/// Rejects a memory limit below the usage: on cgroup v2 the kernel would kill a process to meet it.
fn check_memory(what: &str, limit: i64, usage: u64) -> Result<(), ResizeError> {
    if usage < limit.unsigned_abs() {
        return Ok(());
    }
    Err(ResizeError::BelowUsage { what: what.to_owned(), limit, usage })
}
