//! Computes a pod's next actions from its spec and observed state, without I/O. Upstream: `computePodActions`.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodStatus};

use crate::container::prober::ProbeType;
use crate::cri::labels::container_hash;
use crate::cri::observed::{Instance, Observed, ProbeResults, RunState, sandbox_needed};
use crate::spec::{self, Role};
use crate::status;

/// A running container to kill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kill {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The message of the `Killing` event.
    pub(crate) message: String,
    /// The probe that failed, which may have a grace period of its own.
    pub(crate) probe: Option<ProbeType>,
}

impl Kill {
    pub(super) fn new(instance: &Instance, message: String, probe: Option<ProbeType>) -> Self {
        Self { id: instance.id.clone(), name: instance.name.clone(), message, probe }
    }
}

/// A container to start, by its role and its index in that role's list of the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) role: Role,
    pub(crate) index: usize,
}

/// The actions of one sync, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Remove all init and main containers, so that the pod starts over in its sandbox.
    pub(crate) restart_all: bool,
    /// Stop all containers and sandboxes.
    pub(crate) stop_pod: bool,
    /// Create a sandbox with this attempt number.
    pub(crate) create_sandbox: Option<u32>,
    /// Kill single containers.
    pub(crate) kill: Vec<Kill>,
    /// Start containers, one after the other.
    pub(crate) start: Vec<Start>,
}

/// The inputs of [`plan`].
pub(crate) struct PlanInputs<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) observed: &'a Observed,
    /// The pod's current status, which remembers containers that the runtime has forgotten.
    pub(crate) status: &'a PodStatus,
    /// Looks up probe results by container ID.
    pub(crate) probe_results: &'a dyn Fn(&str) -> ProbeResults,
}

/// Computes the next actions for a pod that is to run.
pub(crate) fn plan(inputs: &PlanInputs<'_>) -> Plan {
    let pod_spec = spec::of(inputs.pod);
    if status::restart_all::is_in_progress(inputs.status) {
        return Plan { restart_all: true, ..Plan::default() };
    }
    if let Some(attempt) = sandbox_needed(pod_spec, inputs.observed) {
        return plan_new_sandbox(inputs, attempt);
    }
    let mut plan = Plan::default();
    for (index, ephemeral) in
        pod_spec.ephemeral_containers.iter().flatten().enumerate().take(spec::MAX_CONTAINERS)
    {
        let is_new =
            inputs.observed.latest(&ephemeral.name).is_none_or(|one| one.run_state == RunState::Created);
        if is_new && status::last_exit(inputs.status, &ephemeral.name).is_none() {
            plan.start.push(Start { role: Role::Ephemeral, index });
        }
    }
    if inputs.init_containers(pod_spec, &mut plan) && !plan.stop_pod {
        inputs.main_containers(pod_spec, &mut plan);
    }
    plan
}

/// Plans a new sandbox, or only the stop if no container is to run again.
fn plan_new_sandbox(inputs: &PlanInputs<'_>, attempt: u32) -> Plan {
    let (pod_spec, observed) = (spec::of(inputs.pod), inputs.observed);
    let stop_only = Plan { stop_pod: true, ..Plan::default() };
    let never = pod_spec.restart_policy.as_deref() == Some("Never");
    if never && attempt != 0 && !observed.containers.is_empty() {
        return stop_only;
    }
    let runs_again = |container: &Container| match observed.latest(&container.name) {
        None => !inputs.has_finished(container),
        Some(one) if one.has_exited() => spec::should_restart(container, pod_spec, one.exit_code),
        Some(one) => {
            one.run_state == RunState::Created || spec::should_restart_when_killed(container, pod_spec)
        }
    };
    let main = pod_spec.containers.iter().enumerate();
    let start: Vec<_> = main
        .filter(|(_, container)| runs_again(container))
        .map(|(index, _)| Start { role: Role::Main, index })
        .collect();
    if start.is_empty() {
        return stop_only;
    }
    let first_init = || vec![Start { role: Role::Init, index: 0 }];
    Plan {
        stop_pod: !observed.sandboxes.is_empty() || !observed.containers.is_empty(),
        create_sandbox: Some(attempt),
        start: if spec::init_containers(pod_spec).is_empty() { start } else { first_init() },
        ..Plan::default()
    }
}

impl PlanInputs<'_> {
    /// Whether a main container that the runtime does not have has run, and must not run again.
    fn has_finished(&self, container: &Container) -> bool {
        status::last_exit(self.status, &container.name)
            .is_some_and(|exit| !status::restarts(container, spec::of(self.pod), exit))
    }

    /// Plans the init containers. Returns whether the main containers may run.
    ///
    /// Goes from the last to the first: the latest one that exists shows the pod's progress, even if the runtime
    /// has forgotten those before it.
    fn init_containers(&self, pod_spec: &PodSpec, plan: &mut Plan) -> bool {
        let containers = spec::init_containers(pod_spec);
        if containers.is_empty() {
            return true;
        }
        let mut initialized = self.observed.is_initialized(pod_spec);
        let mut passed = initialized;
        let mut start = Vec::new();
        for (index, container) in containers.iter().enumerate().rev() {
            let sidecar = spec::is_sidecar(container);
            let Some(instance) = self.observed.latest(&container.name) else {
                if passed && sidecar {
                    start.push(index);
                }
                continue;
            };
            if passed && !sidecar {
                continue;
            }
            let done = match instance.run_state {
                RunState::Running if sidecar => self.sidecar(container, instance, index, &mut start, plan),
                RunState::Running => false,
                RunState::Exited if !sidecar && instance.exit_code == 0 => true,
                RunState::Exited
                    if !sidecar && !spec::should_restart(container, pod_spec, instance.exit_code) =>
                {
                    plan.stop_pod = true;
                    return false;
                }
                RunState::Unknown if !spec::should_restart_when_killed(container, pod_spec) => {
                    plan.stop_pod = true;
                    return false;
                }
                RunState::Unknown => {
                    plan.kill.push(unknown(instance, "Init container"));
                    start.push(index);
                    false
                }
                RunState::Created | RunState::Exited => {
                    start.push(index);
                    false
                }
            };
            if done && index + 1 == containers.len() {
                initialized = true;
            } else if done && !passed {
                start.push(index + 1);
            }
            passed = true;
        }
        if !passed {
            start.push(0);
        }
        start.sort_unstable();
        start.dedup();
        plan.start.extend(start.into_iter().map(|index| Start { role: Role::Init, index }));
        initialized
    }

    /// Plans a running sidecar. Returns whether the next container may start.
    fn sidecar(
        &self,
        container: &Container,
        instance: &Instance,
        index: usize,
        start: &mut Vec<usize>,
        plan: &mut Plan,
    ) -> bool {
        let results = (self.probe_results)(&instance.id);
        let started = container.startup_probe.is_none() || results.started == Some(true);
        let problem = if container.startup_probe.is_some() && results.started == Some(false) {
            Some(("failed startup probe", Some(ProbeType::Startup)))
        } else if changed(container, instance) {
            Some(("definition changed", None))
        } else if container.liveness_probe.is_some() && results.alive == Some(false) {
            Some(("failed liveness probe", Some(ProbeType::Liveness)))
        } else {
            None
        };
        if let Some((what, probe)) = problem {
            let message = format!("Init container {} {what}", container.name);
            plan.kill.push(Kill::new(instance, message, probe));
            start.push(index);
        }
        started && problem.is_none()
    }

    fn main_containers(&self, pod_spec: &PodSpec, plan: &mut Plan) {
        let mut kept = false;
        for (index, container) in pod_spec.containers.iter().enumerate() {
            let start = Start { role: Role::Main, index };
            let Some(instance) = self.observed.latest(&container.name) else {
                plan.start.extend((!self.has_finished(container)).then_some(start));
                continue;
            };
            match instance.run_state {
                RunState::Running => {
                    // A container that is killed counts too: its probe sets the grace period, and its exit code may
                    // match a rule.
                    kept = true;
                    let Some((what, probe)) = self.problem(container, instance) else {
                        continue;
                    };
                    let mut message = format!("Container {} {what}", container.name);
                    if probe.is_none() || spec::should_restart_when_killed(container, pod_spec) {
                        message.push_str(", will be restarted");
                        plan.start.push(start);
                    }
                    plan.kill.push(Kill::new(instance, message, probe));
                }
                RunState::Exited if !spec::should_restart(container, pod_spec, instance.exit_code) => {}
                RunState::Created | RunState::Exited => plan.start.push(start),
                RunState::Unknown => {
                    plan.kill.push(unknown(instance, "Container"));
                    plan.start.push(start);
                }
            }
        }
        let goes_on = kept || plan.start.iter().any(|start| start.role == Role::Main);
        if !goes_on {
            // Sidecars do not outlive the main containers.
            *plan = Plan { stop_pod: true, ..Plan::default() };
        }
    }

    /// Why a running main container must be killed, if it must.
    fn problem(&self, container: &Container, instance: &Instance) -> Option<(&str, Option<ProbeType>)> {
        if changed(container, instance) {
            return Some(("definition changed", None));
        }
        let results = (self.probe_results)(&instance.id);
        if results.alive == Some(false) {
            return Some(("failed liveness probe", Some(ProbeType::Liveness)));
        }
        (results.started == Some(false)).then_some(("failed startup probe", Some(ProbeType::Startup)))
    }
}

fn changed(container: &Container, instance: &Instance) -> bool {
    instance.hash != container_hash(container)
}

/// The kill of a container in an unknown state, which may still run and so must precede its restart.
fn unknown(instance: &Instance, what: &str) -> Kill {
    Kill::new(instance, format!("{what} is in \"unknown\" state, try killing it before restart"), None)
}
