//! Status of each container.

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, LinuxContainerUser, PodStatus, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{StatusInputs, by_name, resources, restart_all};
use crate::cri::observed::{Instance, RunState};
use crate::spec::{self, Role};

/// Why a container could not be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The waiting reason, such as `ImagePullBackOff`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// When to try again.
    pub(crate) retry_at: Timestamp,
}

/// Bytes that a pod's termination messages may take together.
const MAX_POD_MESSAGE_BYTES: usize = 12 << 10;
const LOST: &str = "ContainerStatusUnknown";
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

/// What the statuses of all containers depend on, computed once.
struct Context<'a> {
    inputs: &'a StatusInputs<'a>,
    old: HashMap<&'a str, &'a ContainerStatus>,
    is_initialized: bool,
    restarts_all: bool,
}

/// A status with only the containers' statuses: init containers in their order, the others by name.
pub(super) fn generate(inputs: &StatusInputs<'_>) -> PodStatus {
    let context = Context {
        inputs,
        old: by_name(inputs.old),
        is_initialized: inputs.observed.is_initialized(spec::of(inputs.pod)),
        restarts_all: restart_all::is_in_progress(inputs.old) || restart_all::is_due(inputs),
    };
    let of_role = |wanted: Role| {
        let containers = spec::all_containers(spec::of(inputs.pod)).filter(|(role, _)| *role == wanted);
        let mut statuses: Vec<_> =
            containers.map(|(role, container)| status(&context, role, &container)).collect();
        if wanted != Role::Init {
            statuses.sort_by(|one, other| one.name.cmp(&other.name));
        }
        (wanted == Role::Main || !statuses.is_empty()).then_some(statuses)
    };
    PodStatus {
        container_statuses: of_role(Role::Main),
        init_container_statuses: of_role(Role::Init),
        ephemeral_container_statuses: of_role(Role::Ephemeral),
        ..PodStatus::default()
    }
}

fn status(context: &Context<'_>, role: Role, container: &Container) -> ContainerStatus {
    let inputs = context.inputs;
    let mut instances = inputs.observed.containers.iter().filter(|one| one.name == container.name);
    let mut status = match instances.next() {
        Some(newest) => from_instance(context, container, newest, instances.find(|one| one.has_exited())),
        None => without_instance(context, role, container),
    };
    apply_start_failure(inputs, role, container, &mut status);
    status.volume_mounts = mounts(container, inputs.observed.latest(&container.name));
    readiness(inputs, role, container, &mut status);
    status
}

fn from_instance(
    context: &Context<'_>,
    container: &Container,
    newest: &Instance,
    before: Option<&Instance>,
) -> ContainerStatus {
    let inputs = context.inputs;
    let id = format!("{}://{}", inputs.runtime, newest.id);
    let remembered = context.old.get(container.name.as_str()).and_then(|old| {
        let state = if old.container_id.as_ref() == Some(&id) { &old.last_state } else { &old.state };
        let ended = |state: &Option<ContainerState>| state.clone().filter(|state| state.terminated.is_some());
        ended(state).or_else(|| ended(&old.last_state))
    });
    let mut last = before.map(|before| state(inputs, container, before)).or(remembered);
    if newest.run_state == RunState::Unknown {
        // Without an end in its status it would look as if it had never started, and the pod as pending.
        last = Some(lost("The container runtime does not know the container's state"));
    }
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.clone());
    ContainerStatus {
        name: container.name.clone(),
        state: Some(state(inputs, container, newest)),
        last_state: Some(last.unwrap_or_default()),
        restart_count: i32::try_from(newest.restarts).unwrap_or(i32::MAX),
        image: newest.image.clone(),
        image_id: newest.image_ref.clone(),
        container_id: Some(id),
        allocated_resources: requests.filter(|requests| !requests.is_empty()),
        resources: Some(resources::of_container(spec::of(inputs.pod), container, newest, inputs.unactuated)),
        user: newest.user.clone().map(|(uid, gid, groups)| ContainerUser {
            linux: Some(LinuxContainerUser {
                uid,
                gid,
                supplemental_groups: (!groups.is_empty()).then_some(groups),
            }),
        }),
        ..ContainerStatus::default()
    }
}

fn state(inputs: &StatusInputs<'_>, container: &Container, instance: &Instance) -> ContainerState {
    match instance.run_state {
        RunState::Running => {
            let running = ContainerStateRunning { started_at: Some(Time(instance.started_at)) };
            ContainerState { running: Some(running), ..ContainerState::default() }
        }
        RunState::Exited => {
            let count = spec::container_count(spec::of(inputs.pod)).max(1);
            let message = spec::with_unexpanded_command(&instance.message, container);
            let length = message.floor_char_boundary(MAX_POD_MESSAGE_BYTES / count);
            let ended = ContainerStateTerminated {
                exit_code: instance.exit_code,
                reason: text(&instance.reason),
                message: text(&message[..length]),
                started_at: Some(Time(instance.started_at)),
                finished_at: Some(Time(instance.finished_at)),
                container_id: Some(format!("{}://{}", inputs.runtime, instance.id)),
                signal: None,
            };
            ContainerState { terminated: Some(ended), ..ContainerState::default() }
        }
        RunState::Created => waiting("ContainerCreating", None),
        RunState::Unknown => waiting(LOST, None),
    }
}

/// The status of a container that the runtime does not have: not created yet, or removed.
fn without_instance(context: &Context<'_>, role: Role, container: &Container) -> ContainerStatus {
    let inputs = context.inputs;
    let has_init = !spec::init_containers(spec::of(inputs.pod)).is_empty();
    let default = if has_init { "PodInitializing" } else { "ContainerCreating" };
    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        state: Some(waiting(default, None)),
        last_state: Some(ContainerState::default()),
        ..ContainerStatus::default()
    };
    let old = context.old.get(container.name.as_str()).copied().unwrap_or(&status).clone();
    let old_state = old.state.clone().unwrap_or_default();
    status.restart_count = old.restart_count;
    status.last_state.clone_from(&old.last_state);
    let is_past = role == Role::Init && !spec::is_sidecar(container) && context.is_initialized;
    if role != Role::Ephemeral && context.restarts_all {
        if old.container_id.is_some() {
            status.state = Some(waiting(restart_all::REASON, Some(restart_all::MESSAGE)));
            status.last_state = Some(terminated(KILLED, restart_all::REASON, restart_all::MESSAGE));
            status.restart_count = old.restart_count.saturating_add(1);
        }
    } else if old_state.terminated.is_some_and(|exit| exit.exit_code == 0 || !is_past) {
        return old;
    } else if is_past {
        let message = "The runtime no longer has this init container, and the pod is initialized";
        status.state = Some(terminated(0, "Completed", message));
    } else if old_state.running.is_some() && role == Role::Ephemeral {
        status.state = Some(lost("The container could not be located"));
    } else if old_state.running.is_some() {
        // It ran and is gone: say so, or the pod would look as if it had never started.
        let message =
            "The container could not be located when the pod was deleted.  The container used to be Running";
        status.last_state = Some(lost(message));
        status.restart_count =
            old.restart_count.saturating_add(inputs.pod.metadata.deletion_timestamp.is_none().into());
    }
    status
}

/// The terminated state of a container whose exit was not observed.
pub(crate) fn lost(message: &str) -> ContainerState {
    terminated(KILLED, LOST, message)
}

fn terminated(exit_code: i32, reason: &str, message: &str) -> ContainerState {
    let ended = ContainerStateTerminated {
        exit_code,
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        ..ContainerStateTerminated::default()
    };
    ContainerState { terminated: Some(ended), ..ContainerState::default() }
}

fn waiting(reason: &str, message: Option<&str>) -> ContainerState {
    let waiting =
        ContainerStateWaiting { reason: Some(reason.to_owned()), message: message.map(str::to_owned) };
    ContainerState { waiting: Some(waiting), ..ContainerState::default() }
}

/// Shows a container that is to be started, and could not be, as waiting with the failure's reason.
fn apply_start_failure(
    inputs: &StatusInputs<'_>,
    role: Role,
    container: &Container,
    status: &mut ContainerStatus,
) {
    let Some(failure) = inputs.failures.get(&container.name) else { return };
    let state = status.state.clone().unwrap_or_default();
    let is_ending = inputs.ended || inputs.pod.metadata.deletion_timestamp.is_some();
    let is_replaced = |exit_code| spec::is_replaced(role, container, spec::of(inputs.pod), exit_code);
    let is_final = state.terminated.as_ref().is_some_and(|ended| !is_replaced(ended.exit_code));
    if state.running.is_some() || is_ending || is_final {
        return;
    }
    if state.terminated.is_some() {
        status.last_state = Some(state);
    }
    let message = Some(failure.message.as_str()).filter(|message| !message.is_empty());
    status.state = Some(waiting(failure.reason, message));
}

fn mounts(container: &Container, instance: Option<&Instance>) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty())?;
    let recursive: HashSet<_> = instance.iter().flat_map(|one| &one.recursive_read_only).collect();
    let status = mounts.iter().map(|mount| {
        let read_only = mount.read_only.filter(|read_only| *read_only);
        let is_recursive = recursive.contains(&mount.mount_path);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only,
            recursive_read_only: read_only
                .map(|_| if is_recursive { "Enabled" } else { "Disabled" }.to_owned()),
            volume_status: None,
        }
    });
    Some(status.collect())
}

/// Sets `started` and `ready` from the probe results; without probes a running container is both.
fn readiness(inputs: &StatusInputs<'_>, role: Role, container: &Container, status: &mut ContainerStatus) {
    if role == Role::Ephemeral {
        return;
    }
    let state = status.state.clone().unwrap_or_default();
    let id = status.container_id.as_deref().and_then(|id| id.split_once("://")).map_or("", |(_, id)| id);
    let probe_results = (inputs.probe_results)(id);
    let started =
        state.running.is_some() && (container.startup_probe.is_none() || probe_results.started == Some(true));
    status.started = Some(started);
    status.ready = if role == Role::Init && !spec::is_sidecar(container) {
        state.terminated.is_some_and(|ended| ended.exit_code == 0)
    } else {
        started && (container.readiness_probe.is_none() || probe_results.ready == Some(true))
    };
}

fn text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
