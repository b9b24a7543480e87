//! Generates a pod's API status from its spec and observed state. Upstream: `generateAPIPodStatus`.
//!
//! [`generate`] is a pure function; [`manager`] writes its result.

pub(crate) mod allocation;
pub(crate) mod conditions;
pub(crate) mod disruption;
pub(crate) mod eviction;
pub(crate) mod manager;
pub(crate) mod merge;
pub(crate) mod restart_all;
pub(crate) mod terminations;

mod containers;
mod phase;
mod resources;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerStateTerminated, ContainerStatus, HostIP, Pod, PodCondition, PodIP, PodSpec,
    PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::cri::observed::{Observed, ProbeResults, RunState};
use crate::spec::{self, Role, is_terminal_phase};
use allocation::Unactuated;

pub(crate) use containers::Failure;

/// The inputs of [`generate`].
pub(crate) struct StatusInputs<'a> {
    /// The pod as the API server has it.
    pub(crate) pod: &'a Pod,
    /// The status generated last, or the stored one on the first sync.
    pub(crate) old: &'a PodStatus,
    /// The cgroups that do not have the pod's resources yet.
    pub(crate) unactuated: &'a Unactuated,
    pub(crate) observed: &'a Observed,
    /// Why containers could not be started, by name.
    pub(crate) failures: &'a HashMap<String, Failure>,
    /// Looks up probe results by container ID.
    pub(crate) probe_results: &'a dyn Fn(&str) -> ProbeResults,
    pub(crate) node_addresses: &'a [String],
    /// Name of the runtime, the scheme of container ids.
    pub(crate) runtime: &'a str,
    /// Whether no container will be started any more.
    pub(crate) ended: bool,
    pub(crate) now: Timestamp,
}

/// Generates the pod's current status.
pub(crate) fn generate(inputs: &StatusInputs<'_>) -> PodStatus {
    let pod_spec = spec::of(inputs.pod);
    let mut status = PodStatus {
        observed_generation: inputs.pod.metadata.generation,
        qos_class: inputs.pod.status.as_ref().and_then(|status| status.qos_class.clone()),
        resources: Some(resources::of_pod(pod_spec, inputs.unactuated.pod)),
        allocated_resources: resources::allocated(pod_spec),
        start_time: inputs.old.start_time.clone().or(Some(Time(inputs.now))),
        ..containers::generate(inputs)
    };
    set_phase(inputs, &mut status);
    set_addresses(inputs, &mut status);
    status.conditions = Some(conditions::generate(inputs, &status));
    status
}

fn set_phase(inputs: &StatusInputs<'_>, status: &mut PodStatus) {
    let api = inputs.pod.status.as_ref();
    if let Some(settled) =
        api.into_iter().chain([inputs.old]).find(|one| is_terminal_phase(one.phase.as_deref()))
    {
        status.phase.clone_from(&settled.phase);
        status.reason.clone_from(&settled.reason);
        status.message.clone_from(&settled.message);
        return;
    }
    let pod_spec = spec::of(inputs.pod);
    let mut phase = phase::phase(pod_spec, status, inputs.ended, inputs.observed.is_initialized(pod_spec));
    let mut latest = pod_spec.containers.iter().filter_map(|one| inputs.observed.latest(&one.name));
    let is_starting = !inputs.ended && latest.any(|one| one.run_state == RunState::Created);
    if is_terminal_phase(Some(phase)) && (is_starting || restart_all::is_due(inputs)) {
        phase = inputs.old.phase.as_deref().unwrap_or("Pending");
    }
    if inputs.old.phase.as_deref() == Some(phase) {
        status.reason = inputs.old.reason.clone().or_else(|| api.and_then(|status| status.reason.clone()));
        status.message = inputs.old.message.clone().or_else(|| api.and_then(|status| status.message.clone()));
    }
    status.phase = Some(phase.to_owned());
}

fn set_addresses(inputs: &StatusInputs<'_>, status: &mut PodStatus) {
    let on_host = spec::on_host_network(spec::of(inputs.pod));
    status.host_ip = inputs.node_addresses.first().cloned();
    status.host_ips = Some(inputs.node_addresses.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    let addresses = if on_host { inputs.node_addresses } else { inputs.observed.addresses() };
    if !addresses.is_empty() {
        status.pod_ip = addresses.first().cloned();
        status.pod_ips = Some(addresses.iter().map(|ip| PodIP { ip: ip.clone() }).collect());
    } else if !inputs.observed.containers.is_empty() || inputs.ended {
        // A pod whose sandbox has stopped keeps its last IP addresses.
        status.pod_ip.clone_from(&inputs.old.pod_ip);
        status.pod_ips.clone_from(&inputs.old.pod_ips);
    }
}

/// The message of a pod that exceeded `activeDeadlineSeconds`.
pub(crate) const DEADLINE: &str = "Pod was active on the node longer than the specified deadline";

/// Marks a pod as failed, whatever its containers exit with.
pub(crate) fn fail(pod: &Pod, status: &mut PodStatus, reason: &str, message: &str, now: Timestamp) {
    status.phase = Some("Failed".to_owned());
    status.reason = Some(reason.to_owned());
    status.message = Some(message.to_owned());
    conditions::clear_readiness(pod, status, now);
}

/// Makes the status final. A pod that never ran has failed, as has a container whose exit was not observed.
pub(crate) fn terminate(pod: &Pod, status: &mut PodStatus, now: Timestamp) {
    const LOST: &str = "The container could not be located when the pod was terminated";
    if !is_terminal_phase(status.phase.as_deref()) {
        status.phase = Some("Failed".to_owned());
    }
    let has_started = condition(status, "Initialized").is_some_and(|condition| condition.status == "True");
    let init = status.init_container_statuses.as_deref_mut().unwrap_or_default();
    let reached = init.iter().rposition(|one| one.container_id.is_some() || exit_of(one).is_some());
    let init = init.iter_mut().take(reached.unwrap_or_default() + 1);
    for container in status.container_statuses.iter_mut().flatten().filter(|_| has_started).chain(init) {
        if container.state.as_ref().is_none_or(|state| state.terminated.is_none()) {
            container.state = Some(containers::lost(LOST));
        }
    }
    conditions::clear_readiness(pod, status, now);
}

/// A condition of the status by its type.
pub(crate) fn condition<'a>(status: &'a PodStatus, kind: &str) -> Option<&'a PodCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// Whether the status shows any container as running.
pub(crate) fn shows_running(status: &PodStatus) -> bool {
    containers_of(status).any(|(_, one)| one.state.as_ref().is_some_and(|state| state.running.is_some()))
}

/// How the container of this name ended, if it has run and does not run now.
pub(crate) fn last_exit<'a>(status: &'a PodStatus, name: &str) -> Option<&'a ContainerStateTerminated> {
    exit_of(find(status, name)?)
}

/// Whether a container that ended so is to be started again.
pub(crate) fn restarts(container: &Container, pod_spec: &PodSpec, exit: &ContainerStateTerminated) -> bool {
    exit.reason.as_deref() == Some(restart_all::REASON)
        || spec::should_restart(container, pod_spec, exit.exit_code)
}

/// The restart count for the next instance of a container that the runtime has forgotten.
pub(crate) fn next_restart_count(status: &PodStatus, name: &str) -> u32 {
    find(status, name).map_or(0, |one| {
        u32::try_from(one.restart_count).unwrap_or_default() + u32::from(one.container_id.is_some())
    })
}

fn exit_of(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let state = status.state.as_ref()?;
    if state.waiting.is_some() { status.last_state.as_ref()? } else { state }.terminated.as_ref()
}

fn containers_of(status: &PodStatus) -> impl Iterator<Item = (Role, &ContainerStatus)> {
    let lists = [
        (Role::Init, &status.init_container_statuses),
        (Role::Main, &status.container_statuses),
        (Role::Ephemeral, &status.ephemeral_container_statuses),
    ];
    lists.into_iter().flat_map(|(role, list)| list.iter().flatten().map(move |one| (role, one)))
}

fn find<'a>(status: &'a PodStatus, name: &str) -> Option<&'a ContainerStatus> {
    containers_of(status).map(|(_, one)| one).find(|one| one.name == name)
}

/// The statuses of containers of all roles, by name.
fn by_name(status: &PodStatus) -> HashMap<&str, &ContainerStatus> {
    containers_of(status).map(|(_, one)| (one.name.as_str(), one)).collect()
}
