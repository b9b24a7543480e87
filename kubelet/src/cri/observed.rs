//! A pod's sandboxes and containers as the runtime reports them. Upstream: `kubecontainer.PodStatus`.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::message::{
    ContainerFilter, ContainerState, ContainerStatus, ListContainersRequest, ListPodSandboxRequest,
    NamespaceMode, PodSandboxFilter, PodSandboxState, PodSandboxStatusRequest,
};
use super::{CriResult, Runtime, container_status, labels, termination_message};
use crate::spec;

/// A sandbox of the pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sandbox {
    pub(crate) id: String,
    /// 0 for the pod's first.
    pub(crate) attempt: u32,
    pub(crate) ready: bool,
    /// The pod's addresses; empty on the host's network.
    pub(crate) addresses: Vec<String>,
    /// Whether it shares the node's network.
    pub(crate) host_network: bool,
}

/// A container's CRI state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RunState {
    Created,
    Running,
    Exited,
    #[default]
    Unknown,
}

/// A container's cgroup settings; a limit that is not positive is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cgroup {
    /// CPU shares.
    pub(crate) shares: i64,
    /// Microseconds of CPU in each period.
    pub(crate) quota: i64,
    /// Microseconds.
    pub(crate) period: i64,
    /// Bytes.
    pub(crate) memory: i64,
}

/// One instance of a container in the runtime. Each restart creates another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) id: String,
    /// The container's name in the pod.
    pub(crate) name: String,
    /// The ID of the instance's sandbox.
    pub(crate) sandbox: String,
    pub(crate) run_state: RunState,
    /// When it was started; the epoch if it never got that far.
    pub(crate) started_at: Timestamp,
    /// When it ended; the epoch if it has not.
    pub(crate) finished_at: Timestamp,
    pub(crate) exit_code: i32,
    /// `Completed`, `Error`, `OOMKilled` and the like.
    pub(crate) reason: String,
    /// The runtime's message, followed by the container's termination message.
    pub(crate) message: String,
    /// The image as the runtime calls it.
    pub(crate) image: String,
    /// The image's digest.
    pub(crate) image_ref: String,
    /// The container hash at creation; 0 if no kubelet created it.
    pub(crate) hash: u32,
    /// The restart count.
    pub(crate) restarts: u32,
    pub(crate) log_path: String,
    /// Paths in the container that the runtime mounted recursively read-only.
    pub(crate) recursive_read_only: Vec<String>,
    /// The cgroup settings, if the runtime reports them.
    pub(crate) cgroup: Option<Cgroup>,
    /// The UID, GID and supplemental groups of the first process, if the runtime reports them.
    pub(crate) user: Option<(i64, i64, Vec<i64>)>,
}

impl Instance {
    pub(crate) fn is_running(&self) -> bool {
        self.run_state == RunState::Running
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.run_state == RunState::Exited
    }

    /// Whether the container is running or its state is unknown.
    pub(crate) fn may_run(&self) -> bool {
        matches!(self.run_state, RunState::Running | RunState::Unknown)
    }

    /// Whether it exited with a code for which its container's rules restart the whole pod.
    pub(crate) fn restarts_all(&self, container: &Container) -> bool {
        self.has_exited() && spec::matching_rule(container, self.exit_code) == Some(spec::RESTART_ALL)
    }

    /// A running instance that the runtime has not been asked about yet.
    pub(crate) fn just_started(id: &str, name: &str, sandbox: &str) -> Self {
        Self {
            id: id.to_owned(),
            name: name.to_owned(),
            sandbox: sandbox.to_owned(),
            run_state: RunState::Running,
            started_at: Timestamp::now(),
            ..Self::default()
        }
    }
}

/// A pod's sandboxes and containers at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// Newest first.
    pub(crate) sandboxes: Vec<Sandbox>,
    /// The instances of each container are newest first.
    pub(crate) containers: Vec<Instance>,
}

impl Observed {
    /// The newest container of a name.
    pub(crate) fn latest(&self, name: &str) -> Option<&Instance> {
        self.containers.iter().find(|one| one.name == name)
    }

    /// When the last init or main container exited. Sidecars do not count: they outlive the pod's work.
    pub(crate) fn last_exit(&self, pod_spec: &PodSpec) -> Option<Timestamp> {
        let init = spec::init_containers(pod_spec).iter().filter(|one| !spec::is_sidecar(one));
        init.chain(&pod_spec.containers).filter_map(|one| Some(self.latest(&one.name)?.finished_at)).max()
    }

    /// Whether anything of the pod may still run.
    pub(crate) fn is_running(&self) -> bool {
        self.containers.iter().any(Instance::may_run)
    }

    /// Whether a main container was created in the newest sandbox, so that initialization is over.
    pub(crate) fn is_initialized(&self, pod_spec: &PodSpec) -> bool {
        let Some(sandbox) = self.sandboxes.first() else { return false };
        let mut latest = pod_spec.containers.iter().filter_map(|container| self.latest(&container.name));
        latest.any(|one| one.sandbox == sandbox.id)
    }

    /// Where probes and hooks reach the pod. The node's address stands in only on the host's network.
    pub(crate) fn address<'a>(&'a self, pod_spec: &PodSpec, node: Option<&'a String>) -> Option<&'a str> {
        if spec::on_host_network(pod_spec) { node } else { self.addresses().first() }.map(String::as_str)
    }

    /// Addresses of the pod.
    pub(crate) fn addresses(&self) -> &[String] {
        self.sandboxes.first().filter(|sandbox| sandbox.ready).map_or(&[], |sandbox| &sandbox.addresses)
    }
}

/// Reads one pod from the runtime. The statuses of exited containers never change, so they are cached.
pub(crate) struct Observer {
    runtime: Arc<dyn Runtime>,
    uid: String,
    ended: HashMap<String, Instance>,
}

impl Observer {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, uid: &str) -> Self {
        Self { runtime, uid: uid.to_owned(), ended: HashMap::new() }
    }

    /// Asks the runtime for the pod's sandboxes and containers.
    pub(crate) async fn observe(&mut self) -> CriResult<Observed> {
        let (sandboxes, containers) = tokio::try_join!(self.sandboxes(), self.containers())?;
        self.ended = containers
            .iter()
            .filter(|one| one.has_exited())
            .map(|one| (one.id.clone(), one.clone()))
            .collect();
        Ok(Observed { sandboxes, containers })
    }

    async fn sandboxes(&self) -> CriResult<Vec<Sandbox>> {
        let filter = PodSandboxFilter { label_selector: labels::selector(&self.uid), ..Default::default() };
        let mut found =
            self.runtime.list_pod_sandbox(ListPodSandboxRequest { filter: Some(filter) }).await?.items;
        found.sort_by_key(|one| Reverse(sandbox_order(one)));
        let mut sandboxes = Vec::with_capacity(found.len());
        for (index, one) in found.into_iter().enumerate() {
            let mut sandbox = Sandbox {
                id: one.id,
                attempt: one.metadata.map_or(0, |metadata| metadata.attempt),
                ready: one.state == PodSandboxState::SandboxReady as i32,
                addresses: Vec::new(),
                host_network: false,
            };
            // Only the newest sandbox needs a status call.
            if index == 0 && !self.read_sandbox_status(&mut sandbox).await? {
                continue;
            }
            sandboxes.push(sandbox);
        }
        Ok(sandboxes)
    }

    /// Adds addresses and network; false if the sandbox vanished meanwhile.
    async fn read_sandbox_status(&self, sandbox: &mut Sandbox) -> CriResult<bool> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: sandbox.id.clone(), verbose: false };
        let status = match self.runtime.pod_sandbox_status(request).await {
            Err(error) if error.is_not_found() => return Ok(false),
            response => response?.status.unwrap_or_default(),
        };
        sandbox.ready = status.state == PodSandboxState::SandboxReady as i32;
        let options =
            status.linux.and_then(|linux| linux.namespaces).and_then(|namespaces| namespaces.options);
        sandbox.host_network = options.is_some_and(|options| options.network == NamespaceMode::Node as i32);
        if let Some(network) = status.network.filter(|network| !network.ip.is_empty()) {
            let others = network.additional_ips.into_iter().map(|other| other.ip);
            sandbox.addresses = std::iter::once(network.ip).chain(others).collect();
        }
        Ok(true)
    }

    async fn containers(&self) -> CriResult<Vec<Instance>> {
        let filter = ContainerFilter { label_selector: labels::selector(&self.uid), ..Default::default() };
        let mut found =
            self.runtime.list_containers(ListContainersRequest { filter: Some(filter) }).await?.containers;
        found.sort_by_key(|one| Reverse(container_order(one)));
        let instances =
            try_join_all(found.iter().map(|one| self.container(&one.id, &one.pod_sandbox_id))).await?;
        Ok(instances.into_iter().flatten().collect())
    }

    async fn container(&self, id: &str, sandbox: &str) -> CriResult<Option<Instance>> {
        if let Some(known) = self.ended.get(id) {
            return Ok(Some(known.clone()));
        }
        match container_status(&*self.runtime, id).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => Ok(found?.map(|status| instance(status, sandbox))),
        }
    }
}

/// Orders the sandboxes of a pod. The time only breaks ties, since the clock may have stepped back between two.
pub(crate) fn sandbox_order(sandbox: &super::message::PodSandbox) -> (u32, i64) {
    (sandbox.metadata.as_ref().map_or(0, |metadata| metadata.attempt), sandbox.created_at)
}

/// Orders the instances of a container, as [`sandbox_order`] does sandboxes.
pub(crate) fn container_order(container: &super::message::Container) -> (u32, i64) {
    (container.metadata.as_ref().map_or(0, |metadata| metadata.attempt), container.created_at)
}

fn instance(status: ContainerStatus, sandbox: &str) -> Instance {
    let run_state = match ContainerState::try_from(status.state) {
        Ok(ContainerState::ContainerCreated) => RunState::Created,
        Ok(ContainerState::ContainerRunning) => RunState::Running,
        Ok(ContainerState::ContainerExited) => RunState::Exited,
        _ => RunState::Unknown,
    };
    let message =
        if run_state == RunState::Exited { termination_message::read(&status) } else { String::new() };
    let annotation = |key: &str| status.annotations.get(key).map(String::as_str).unwrap_or_default();
    let metadata = status.metadata.clone().unwrap_or_default();
    let recursive = status.mounts.iter().filter(|mount| mount.recursive_read_only);
    // Every container has shares: without them, zeros mean "not reported", not "no limit".
    let linux = status.resources.and_then(|resources| resources.linux).filter(|linux| linux.cpu_shares > 0);
    Instance {
        cgroup: linux.map(|linux| Cgroup {
            shares: linux.cpu_shares,
            quota: linux.cpu_quota,
            period: linux.cpu_period,
            memory: linux.memory_limit_in_bytes,
        }),
        user: status
            .user
            .and_then(|user| user.linux)
            .map(|user| (user.uid, user.gid, user.supplemental_groups)),
        recursive_read_only: recursive.map(|mount| mount.container_path.clone()).collect(),
        run_state,
        message,
        hash: u32::from_str_radix(annotation(labels::HASH), 16).unwrap_or(0),
        restarts: annotation(labels::RESTARTS).parse().unwrap_or(metadata.attempt),
        name: status.labels.get(labels::CONTAINER_NAME).cloned().unwrap_or(metadata.name),
        sandbox: sandbox.to_owned(),
        started_at: timestamp(status.started_at),
        finished_at: timestamp(status.finished_at),
        exit_code: status.exit_code,
        reason: status.reason,
        image: status.image.map(|image| image.image).unwrap_or_default(),
        image_ref: status.image_ref,
        log_path: status.log_path,
        id: status.id,
    }
}

fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or_default()
}

/// The probe results of one running container; `None` until a probe has reached its threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProbeResults {
    /// Startup probe.
    pub(crate) started: Option<bool>,
    /// Liveness probe.
    pub(crate) alive: Option<bool>,
    /// Readiness probe.
    pub(crate) ready: Option<bool>,
}

/// Whether the pod needs a new sandbox, and the attempt number that it would have.
pub(crate) fn sandbox_needed(spec: &PodSpec, observed: &Observed) -> Option<u32> {
    sandbox_problem(spec, observed).map(|_| observed.sandboxes.first().map_or(0, |newest| newest.attempt + 1))
}

/// Why the pod needs a new sandbox, in upstream's words.
pub(crate) fn sandbox_problem(spec: &PodSpec, observed: &Observed) -> Option<&'static str> {
    let Some(newest) = observed.sandboxes.first() else { return Some("no pod sandbox exists") };
    let on_host = spec::on_host_network(spec);
    if observed.sandboxes.iter().filter(|sandbox| sandbox.ready).count() > 1 {
        Some("multiple pod sandboxes are ready and need to be reconciled")
    } else if !newest.ready {
        Some("pod sandbox is not ready")
    } else if newest.host_network != on_host {
        Some("network namespace mode changed and sandbox needs to be recreated")
    } else if !on_host && newest.addresses.is_empty() {
        Some("pod sandbox has no IP address")
    } else {
        None
    }
}
