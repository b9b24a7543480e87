//! Applies a pod's allocated resources to its cgroups (KEP-1287).
//!
//! The pod's cgroup grows before the containers and shrinks after them, so it is never smaller than one of
//! them, which cgroup v1 would refuse.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use tokio::time::Instant;

use super::plan::{Cause, Kill, Plan, Start};
use super::worker::Worker;
use crate::allocation::lag::Lag;
use crate::cri::message::{
    ContainerStatsFilter, LinuxContainerResources, ListContainerStatsRequest,
    UpdateContainerResourcesRequest, UpdatePodSandboxResourcesRequest,
};
use crate::node::usage::working_set;
use crate::observed::{Life, Observed};
use crate::resources::{self, Size};
use crate::spec::{self, Role};

/// After a resize could not be applied; doubles with each failure.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MOST: Duration = Duration::from_secs(16);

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
fn changes(pod_spec: &PodSpec, observed: &Observed, lag: &Lag) -> Vec<Change> {
    let mut changes = Vec::new();
    for instance in observed.containers.iter().filter(|one| one.life == Life::Running) {
        let Some(applied) = lag.containers.get(&instance.id) else { continue };
        let Some((role, container)) = spec::find(pod_spec, &instance.name) else { continue };
        let (from, to) = (applied.size, Size::of_container(pod_spec, &container));
        let list = if role == Role::Init { spec::init(pod_spec) } else { &pod_spec.containers };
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

/// The kernel would kill a process to meet such a limit on cgroup v2.
fn check_memory(what: &str, limit: i64, usage: u64) -> Result<(), String> {
    if usage < limit.unsigned_abs() {
        return Ok(());
    }
    Err(format!(
        "cannot decrease memory limits: attempting to set {what} memory limit ({limit}) below current usage ({usage})"
    ))
}

/// The wait after a resize failed.
pub(super) struct Retry {
    generation: Option<i64>,
    pause: Duration,
    at: Instant,
}

impl Worker {
    /// Takes the next steps of a resize and adds the restarts that it needs to the plan. `Ok(true)` if the
    /// status has changed, `Err` with the time to try again after an earlier failure.
    pub(super) async fn resize(
        &mut self,
        pod: &Pod,
        observed: &Observed,
        plan: &mut Plan,
    ) -> Result<bool, Timestamp> {
        if self.admission.lag.is_empty() {
            return Ok(false);
        }
        let last = self.resize_retry.as_ref().filter(|retry| retry.generation == pod.metadata.generation);
        if let Some(retry) = last.filter(|retry| retry.at > Instant::now()) {
            return Err(Timestamp::now() + retry.at.duration_since(Instant::now()));
        }
        let pause = last.map_or(RETRY, |retry| (retry.pause * 2).min(RETRY_MOST));
        let changes =
            if plan.stop_pod { Vec::new() } else { changes(spec::of(pod), observed, &self.admission.lag) };
        let (restarts, updates): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|one| one.restart.is_some());
        let began = Instant::now();
        let applied = self.apply_resize(pod, observed, &updates).await;
        let took = crate::metrics::RESIZE_MILLISECONDS.with_label_values(&[applied.is_ok().to_string()]);
        took.observe(began.elapsed().as_secs_f64() * 1e3);
        self.resize_retry = None;
        if let Err(message) = applied {
            self.admission.fail_resize(&self.shared, pod, message);
            let generation = pod.metadata.generation;
            self.resize_retry = Some(Retry { generation, pause, at: Instant::now() + pause });
            return Ok(true);
        }
        if !updates.is_empty() || self.admission.lag.is_empty() {
            return Ok(true);
        }
        for Change { id, name, restart, .. } in restarts {
            if plan.kill.iter().all(|kill| kill.id != id) {
                // A restart that the user asked for is no crash loop.
                self.crashes.forget(|(container, _)| *container == name);
                let message = format!("Container {name} resize requires restart");
                plan.kill.push(Kill { id, name, message, cause: Cause::Other });
                plan.start.extend(restart);
            }
        }
        plan.start.sort_by_key(|start| (start.role == Role::Main, start.role == Role::Init, start.index));
        Ok(false)
    }

    async fn apply_resize(
        &mut self,
        pod: &Pod,
        observed: &Observed,
        updates: &[Change],
    ) -> Result<(), String> {
        let to = Size::of_pod(spec::of(pod));
        // First of all, because a container that starts meanwhile gets the allocated resources.
        if let Some(from) = self.admission.lag.pod.filter(|from| from.union(to) != *from) {
            self.resize_pod(pod, observed, from, from.union(to)).await?;
            self.admission.lag.pod = Some(from.union(to));
            self.admission.save(&self.shared, pod);
        }
        for update in updates.iter().filter(|one| lowers(one.from.memory_limit, one.to.memory_limit)) {
            let usage = self.container_memory(update).await?;
            check_memory(&format!("container {:?}", update.name), update.to.memory_limit, usage)?;
        }
        for update in updates {
            let linux = self.kernel_settings(pod, update.from, update.to);
            if linux != self.kernel_settings(pod, update.from, update.from) {
                let request = UpdateContainerResourcesRequest {
                    container_id: update.id.clone(),
                    linux: Some(linux),
                    ..UpdateContainerResourcesRequest::default()
                };
                let updated = self.shared.runtime.update_container_resources(request).await;
                updated.map_err(|error| format!("cannot resize container {:?}: {error}", update.name))?;
            }
            self.admission.lag.containers.remove(&update.id);
            self.admission.save(&self.shared, pod);
        }
        if let Some(from) = self.admission.lag.pod.filter(|_| self.admission.lag.containers.is_empty()) {
            if lowers(from.memory_limit, to.memory_limit) {
                let usage = working_set(&self.shared.cgroups, Some(pod)).unwrap_or_default();
                check_memory("pod", to.memory_limit, usage)?;
            }
            if from != to {
                self.resize_pod(pod, observed, from, to).await?;
            }
            self.admission.lag.pod = None;
            self.admission.save(&self.shared, pod);
        }
        Ok(())
    }

    /// The settings of the pod's cgroup at this stage of a resize, or else the allocated ones.
    pub(super) fn pod_settings(&self, pod: &Pod) -> LinuxContainerResources {
        let size = self.admission.lag.pod.unwrap_or_else(|| Size::of_pod(spec::of(pod)));
        self.kernel_settings(pod, size, size)
    }

    /// Containers with CPUs of their own are not throttled, and so neither is their pod.
    fn kernel_settings(&self, pod: &Pod, from: Size, to: Size) -> LinuxContainerResources {
        let linux = to.replacing(from);
        let cpu_quota = if self.shared.devices.has_exclusive_cpus(pod) { 0 } else { linux.cpu_quota };
        LinuxContainerResources { cpu_quota, ..linux }
    }

    async fn resize_pod(&self, pod: &Pod, observed: &Observed, from: Size, to: Size) -> Result<(), String> {
        let (shared, linux) = (&self.shared, self.kernel_settings(pod, from, to));
        if let Some(sandbox) = observed.sandboxes.first().filter(|sandbox| sandbox.ready) {
            let request = UpdatePodSandboxResourcesRequest {
                pod_sandbox_id: sandbox.id.clone(),
                overhead: resources::overhead(spec::of(pod)),
                resources: Some(resources::without_overhead(spec::of(pod))),
            };
            // containerd 2.2 lacks the call too, but says so only in its message.
            if let Err(error) = shared.runtime.update_pod_sandbox_resources(request).await
                && !error.is_unimplemented()
                && !error.message.contains("not implemented")
            {
                return Err(format!("the runtime refused the pod's new resources: {error}"));
            }
        }
        let ensured = shared.cgroups.ensure(pod, &linux, shared.settings.pod_max_pids).await;
        ensured.map_err(|error| format!("cannot resize the pod's cgroup: {error}"))
    }

    /// The working set: the kernel reclaims the rest of the page cache to meet a limit.
    async fn container_memory(&self, update: &Change) -> Result<u64, String> {
        let filter = Some(ContainerStatsFilter { id: update.id.clone(), ..ContainerStatsFilter::default() });
        let unknown =
            |why: &str| format!("cannot read the memory usage of container {:?}: {why}", update.name);
        let stats = self.shared.runtime.list_container_stats(ListContainerStatsRequest { filter }).await;
        let stats = stats.map_err(|error| unknown(&error.message))?.stats;
        let usage = stats.into_iter().find_map(|stats| stats.memory?.working_set_bytes);
        let usage = usage.ok_or_else(|| unknown("the runtime does not report it"))?;
        Ok(usage.value)
    }
}
