//! Pure functions of a pod's spec: container roles, restart policy, grace periods, resources, downward API.

pub(crate) mod api_references;
pub(crate) mod budget;
pub(crate) mod downward;
pub(crate) mod mirror;
pub(crate) mod rejection;
pub(crate) mod resources;
pub(crate) mod swap;
pub(crate) mod sysctls;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec, SecurityContext, VolumeMount};

/// The action of a restart rule that restarts the whole pod in place.
pub(crate) const RESTART_ALL: &str = "RestartAllContainers";

/// The limit on a pod's containers of all roles.
pub(crate) const MAX_CONTAINERS: usize = 1_000;

/// The part a container plays in its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// Runs before the main containers, one after the other; with restart policy `Always` it is a
    /// sidecar and stays beside them.
    Init,
    /// One of `spec.containers`.
    Main,
    /// Added to a running pod for debugging.
    Ephemeral,
}

impl Role {
    /// The `container_type` label of metrics.
    pub(crate) fn metric_label(self) -> &'static str {
        match self {
            Self::Init => "init_container",
            Self::Main => "container",
            Self::Ephemeral => "ephemeral_container",
        }
    }

    /// The path that events about such a container carry.
    pub(crate) fn field_path(self, name: &str) -> String {
        let list = match self {
            Self::Init => "initContainers",
            Self::Main => "containers",
            Self::Ephemeral => "ephemeralContainers",
        };
        format!("spec.{list}{{{name}}}")
    }
}

/// The pod's specification; the API server never stores a pod without one.
pub(crate) fn of(pod: &Pod) -> &PodSpec {
    pod.spec.as_ref().expect("a stored pod has a spec")
}

/// The pod's QoS class, which the API server computes.
pub(crate) fn qos(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.qos_class.as_deref()).unwrap_or("BestEffort")
}

/// Init containers, sidecars among them.
pub(crate) fn init_containers(spec: &PodSpec) -> &[Container] {
    spec.init_containers.as_deref().unwrap_or_default()
}

/// The init containers, then the main ones.
pub(crate) fn init_and_main(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    init_containers(spec).iter().chain(&spec.containers)
}

/// The containers that run for the pod's whole life: the sidecars, then the main ones.
pub(crate) fn sidecars_and_main(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    init_containers(spec).iter().filter(|init| is_sidecar(init)).chain(&spec.containers)
}

/// Whether an init container is a sidecar (`restartPolicy: Always`).
pub(crate) fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// All containers with their roles: init, main, ephemeral.
pub(crate) fn all_containers(spec: &PodSpec) -> impl Iterator<Item = (Role, Cow<'_, Container>)> {
    let init = init_containers(spec).iter().map(|container| (Role::Init, Cow::Borrowed(container)));
    let main = spec.containers.iter().map(|container| (Role::Main, Cow::Borrowed(container)));
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    init.chain(main).chain(ephemeral.map(|one| (Role::Ephemeral, Cow::Owned(ephemeral_container(one)))))
}

/// How many containers of all roles there are.
pub(crate) fn container_count(spec: &PodSpec) -> usize {
    init_containers(spec).len()
        + spec.containers.len()
        + spec.ephemeral_containers.as_ref().map_or(0, Vec::len)
}

/// The volume mounts of all containers.
pub(crate) fn volume_mounts(spec: &PodSpec) -> impl Iterator<Item = &VolumeMount> {
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|one| &one.volume_mounts);
    init_and_main(spec).map(|one| &one.volume_mounts).chain(ephemeral).flatten().flatten()
}

/// Whether a mount has a `subPath` or a `subPathExpr`.
pub(crate) fn has_sub_path(mount: &VolumeMount) -> bool {
    mount.sub_path.iter().chain(&mount.sub_path_expr).any(|path| !path.is_empty())
}

/// Puts the command as written into runc's error that it cannot be executed, since a `$(NAME)` may be a Secret's value.
pub(crate) fn with_unexpanded_command(message: &str, container: &Container) -> String {
    let command = container.command.iter().chain(&container.args).flatten().next();
    match (command.filter(|command| command.contains("$(")), message.split_once(": exec: ")) {
        (Some(command), Some((before, after))) => {
            let cause = after.trim_end_matches(": unknown").rsplit(": ").next().unwrap_or_default();
            format!("{before}: exec: {command:?}: {cause}")
        }
        _ => message.to_owned(),
    }
}

/// One container by its name, which is unique in the pod.
pub(crate) fn find_container<'a>(spec: &'a PodSpec, name: &str) -> Option<(Role, Cow<'a, Container>)> {
    let among = |role, list: &'a [Container]| {
        list.iter().find(|one| one.name == name).map(|one| (role, Cow::Borrowed(one)))
    };
    among(Role::Init, init_containers(spec)).or_else(|| among(Role::Main, &spec.containers)).or_else(|| {
        let found = spec.ephemeral_containers.iter().flatten().find(|one| one.name == name)?;
        Some((Role::Ephemeral, Cow::Owned(ephemeral_container(found))))
    })
}

/// An ephemeral container as a container: it has the same fields and one more.
pub(crate) fn ephemeral_container(ephemeral: &EphemeralContainer) -> Container {
    api::decode::from_slice(&api::decode::to_vec(ephemeral))
        .expect("an ephemeral container has a container's fields")
}

/// A pod's JSON, to embed in another document without compiling its encoder again.
pub(crate) fn raw_json(pod: &Pod) -> Box<serde_json::value::RawValue> {
    serde_json::from_slice(&api::decode::to_vec(pod)).expect("the encoder writes JSON")
}

/// Whether the pod shares the node's network.
pub(crate) fn on_host_network(spec: &PodSpec) -> bool {
    spec.host_network == Some(true)
}

/// Whether a container that ended with this code is to be started again: its own rules first, then
/// its own policy, then the pod's (KEP-5307).
pub(crate) fn should_restart(container: &Container, spec: &PodSpec, exit_code: i32) -> bool {
    let own = container.restart_policy.as_deref();
    if own.is_some() && matching_rule(container, exit_code).is_some() {
        return true;
    }
    match own.or(spec.restart_policy.as_deref()) {
        Some("Never") => false,
        Some("OnFailure") => exit_code != 0,
        _ => true,
    }
}

/// Whether another instance takes the place of one that ended with this code: an init container is
/// done once it has succeeded, and an ephemeral one runs once.
pub(crate) fn is_replaced(role: Role, container: &Container, spec: &PodSpec, exit_code: i32) -> bool {
    let is_done = role == Role::Init && !is_sidecar(container) && exit_code == 0;
    role != Role::Ephemeral && !is_done && should_restart(container, spec, exit_code)
}

/// The action of the first restart rule that matches the exit code. Every action is a kind of restart.
pub(crate) fn matching_rule(container: &Container, exit_code: i32) -> Option<&str> {
    let rules = container.restart_policy_rules.as_deref().unwrap_or_default();
    let matching = rules.iter().find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            let listed = codes.values.iter().flatten().any(|code| *code == exit_code);
            if codes.operator == "NotIn" { !listed } else { listed }
        })
    });
    matching.map(|rule| rule.action.as_str())
}

/// Whether a running container that must be killed, as for a failed probe, is to be started again.
pub(crate) fn should_restart_when_killed(container: &Container, spec: &PodSpec) -> bool {
    container.restart_policy.as_deref().or(spec.restart_policy.as_deref()) != Some("Never")
}

/// The priority of `system-cluster-critical`.
pub(crate) const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Whether the pod is static or has a system priority. Such a pod is never evicted.
pub(crate) fn is_critical(pod: &Pod) -> bool {
    mirror::is_static(pod) || of(pod).priority >= Some(CRITICAL_PRIORITY)
}

/// Whether a phase is terminal: `Succeeded` or `Failed`.
pub(crate) fn is_terminal_phase(phase: Option<&str>) -> bool {
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Whether the pod's stored phase is terminal, whoever wrote it.
pub(crate) fn has_terminal_phase(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| is_terminal_phase(status.phase.as_deref()))
}

/// The desired state of a pod on this node.
#[derive(Clone, Debug)]
pub(crate) enum DesiredState {
    /// Sync the pod to its spec, or terminate it if it has a deletion timestamp.
    Run(Arc<Pod>),
    /// Remove everything of the pod from this node. Holds its last known version; `None` for an orphan.
    Remove(Option<Arc<Pod>>),
}

impl DesiredState {
    /// The pod, unless it is to be removed.
    pub(crate) fn pod_to_run(&self) -> Option<Arc<Pod>> {
        self.pod().filter(|_| matches!(self, Self::Run(_)))
    }

    /// The pod's last known version.
    pub(crate) fn pod(&self) -> Option<Arc<Pod>> {
        match self {
            Self::Run(pod) => Some(pod.clone()),
            Self::Remove(pod) => pod.clone(),
        }
    }
}

/// The container's security context, with the pod's values for the fields that it leaves unset.
pub(crate) fn effective_security_context(pod: &Pod, container: &Container) -> SecurityContext {
    let own = container.security_context.clone().unwrap_or_default();
    let Some(of_pod) = &of(pod).security_context else { return own };
    SecurityContext {
        run_as_user: own.run_as_user.or(of_pod.run_as_user),
        run_as_group: own.run_as_group.or(of_pod.run_as_group),
        run_as_non_root: own.run_as_non_root.or(of_pod.run_as_non_root),
        se_linux_options: own.se_linux_options.or_else(|| of_pod.se_linux_options.clone()),
        seccomp_profile: own.seccomp_profile.or_else(|| of_pod.seccomp_profile.clone()),
        app_armor_profile: own.app_armor_profile.or_else(|| of_pod.app_armor_profile.clone()),
        ..own
    }
}

/// The grace period that the deletion, or else the pod itself, gives.
pub(crate) fn grace_period(pod: &Pod) -> Duration {
    let seconds = pod.metadata.deletion_grace_period_seconds.or(of(pod).termination_grace_period_seconds);
    seconds.map_or(MIN_GRACE_PERIOD, clamp_grace_period)
}

pub(crate) fn clamp_grace_period(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or_default()).min(MAX_GRACE_PERIOD)
}

/// The minimum time between a container's stop signal and SIGKILL.
pub(crate) const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Longer than any container lives, and short enough to be added to any time.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(100 * 365 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn restarted(container: serde_json::Value, pod_policy: &str, code: i32) -> bool {
        let container: Container = serde_json::from_value(container).unwrap();
        let spec = PodSpec { restart_policy: Some(pod_policy.to_owned()), ..PodSpec::default() };
        should_restart(&container, &spec, code)
    }

    #[test]
    fn restart_rules_override_the_containers_and_the_pods_policy() {
        let plain = json!({"name": "c"});
        assert!(restarted(plain.clone(), "Always", 0));
        assert!(!restarted(plain.clone(), "OnFailure", 0));
        assert!(restarted(plain.clone(), "OnFailure", 1));
        assert!(!restarted(plain, "Never", 1));
        let own = json!({"name": "c", "restartPolicy": "Never", "restartPolicyRules": [
            {"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]});
        assert!(restarted(own.clone(), "Always", 42));
        assert!(!restarted(own, "Always", 1));
    }

    #[test]
    fn a_command_that_cannot_run_is_quoted_before_expansion() {
        let container = Container { command: Some(vec!["/db -p$(PW)".to_owned()]), ..Container::default() };
        let error = r#"runc: exec: "/db -pMARK": stat /db -pMARK: no such file or directory: unknown"#;
        let expected = r#"runc: exec: "/db -p$(PW)": no such file or directory"#;
        assert_eq!(with_unexpanded_command(error, &container), expected);
        assert_eq!(with_unexpanded_command(error, &Container::default()), error);
    }
}
