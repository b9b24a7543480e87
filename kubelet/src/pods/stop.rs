//! Stops containers: preStop hook, signal, grace period, kill; sidecars last. Upstream: `killContainer`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use super::plan::Kill;
use super::{Shared, hooks};
use crate::cri::message::{StopContainerRequest, StopPodSandboxRequest};
use crate::cri::observed::{Instance, Observed};
use crate::cri::{CriResult, ignore_not_found};
use crate::spec::{self, MIN_GRACE_PERIOD, Role, clamp_grace_period, grace_period};

/// How to stop the containers of a pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopOptions {
    /// From the start of the hooks to the kill.
    pub(crate) grace: Duration,
    /// Whether this is the first try: events are written and hooks run once.
    pub(crate) first: bool,
    /// The time that a container gets after its signal even if the grace period is over.
    pub(crate) min_grace: Duration,
}

impl StopOptions {
    /// A first try with this grace period.
    pub(crate) fn within(grace: Duration) -> Self {
        Self { grace, first: true, min_grace: MIN_GRACE_PERIOD }
    }
}

/// The names whose end a container waits for, and those that have ended.
type StopOrder = (BTreeSet<String>, watch::Receiver<BTreeSet<String>>);

/// Stops the observed containers of one pod.
#[derive(Clone, Copy)]
pub(crate) struct Stopper<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) pod: &'a Pod,
    pub(crate) observed: &'a Observed,
}

impl Stopper<'_> {
    /// Stops a pod's containers, then its sandboxes.
    pub(crate) async fn stop_pod(self, options: StopOptions) -> CriResult<()> {
        self.stop_containers(options).await?;
        stop_sandboxes(self.shared, self.observed).await
    }

    /// Stops the running containers, and leaves the sandbox.
    pub(crate) async fn stop_containers(self, options: StopOptions) -> CriResult<()> {
        let Self { shared, pod, observed } = self;
        let running: Vec<_> = observed.containers.iter().filter(|one| one.may_run()).collect();
        let ended = watch::Sender::new(BTreeSet::new());
        let all = running.iter().map(|instance| async {
            let after = stops_after(spec::of(pod), &instance.name, &running);
            let found = spec::find_container(spec::of(pod), &instance.name);
            if let Some((role, _)) = found.as_ref().filter(|_| options.first) {
                let message = format!("Stopping container {}", instance.name);
                shared.events.for_container(pod, *role, &instance.name).normal("Killing", message);
            }
            let turn = Some((after, ended.subscribe()));
            let result = self.run_hook_and_stop(instance, found, options, turn).await;
            ended.send_modify(|names| _ = names.insert(instance.name.clone()));
            result
        });
        join_all(all).await.into_iter().collect()
    }

    /// Stops a container that the plan kills.
    pub(crate) async fn kill_container(self, kill: &Kill) -> CriResult<()> {
        let Self { shared, pod, observed } = self;
        let Some(instance) = observed.containers.iter().find(|one| one.id == kill.id) else { return Ok(()) };
        let found = spec::find_container(spec::of(pod), &kill.name);
        if let Some((role, _)) = &found {
            shared.events.for_container(pod, *role, &kill.name).normal("Killing", kill.message.clone());
        }
        let probe = found.as_ref().and_then(|(_, container)| kill.probe?.of(container));
        let own = probe.and_then(|probe| probe.termination_grace_period_seconds);
        let grace = own.map_or_else(|| grace_period(pod), clamp_grace_period);
        self.run_hook_and_stop(instance, found, StopOptions::within(grace), None).await
    }

    async fn run_hook_and_stop(
        self,
        instance: &Instance,
        found: Option<(Role, Cow<'_, Container>)>,
        options: StopOptions,
        turn: Option<StopOrder>,
    ) -> CriResult<()> {
        let Self { shared, pod, observed } = self;
        let deadline = Instant::now() + options.grace;
        let hook = found.as_ref().and_then(|(_, container)| container.lifecycle.as_ref()?.pre_stop.clone());
        if let (Some(hook), Some((role, container)), true) =
            (&hook, &found, options.first && !options.grace.is_zero())
        {
            let address = observed.address(spec::of(pod), shared.node.addresses.first());
            let run = hooks::run(&*shared.runtime, pod, container, &instance.id, address, hook);
            if let Ok(Err(error)) = tokio::time::timeout_at(deadline, run).await {
                warn!(error = %process::error_chain(&error), "preStop hook failed");
                // The details could hold a secret.
                let events = shared.events.for_container(pod, *role, &container.name);
                events.warning("FailedPreStopHook", "PreStopHook failed");
            }
        }
        if let Some((after, mut ended)) = turn {
            // The container is stopped after its dependents have exited, or at the deadline.
            let _ = tokio::time::timeout_at(deadline, ended.wait_for(|names| after.is_subset(names))).await;
        }
        let left = deadline.saturating_duration_since(Instant::now()).max(options.min_grace);
        // CRI takes whole seconds. Round, so that a millisecond in the hook does not cost one.
        let timeout = i64::try_from((left + Duration::from_millis(500)).as_secs()).unwrap_or(i64::MAX);
        let request = StopContainerRequest { container_id: instance.id.clone(), timeout };
        ignore_not_found(shared.runtime.stop_container(request).await)
    }
}

pub(super) async fn stop_sandboxes(shared: &Shared, observed: &Observed) -> CriResult<()> {
    for sandbox in &observed.sandboxes {
        let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
        ignore_not_found(shared.runtime.stop_pod_sandbox(request).await)?;
    }
    Ok(())
}

/// The containers that must exit before a sidecar is stopped: all main containers, and later sidecars.
fn stops_after(pod_spec: &PodSpec, name: &str, running: &[&Instance]) -> BTreeSet<String> {
    let init = spec::init_containers(pod_spec);
    let Some(index) = init.iter().position(|one| one.name == name && spec::is_sidecar(one)) else {
        return BTreeSet::new();
    };
    let later = init[index + 1..].iter().filter(|one| spec::is_sidecar(one)).chain(&pod_spec.containers);
    let running: BTreeSet<_> = running.iter().map(|one| &one.name).collect();
    later.filter(|one| running.contains(&one.name)).map(|one| one.name.clone()).collect()
}
