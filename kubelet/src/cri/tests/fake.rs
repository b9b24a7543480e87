//! An in-memory CRI runtime for tests.

use std::collections::{BTreeMap, HashSet};

use parking_lot::Mutex;

use crate::cri::message::*;
use crate::cri::{CriFuture, Runtime, RuntimeError};

/// A runtime that records its calls, and whose containers exit when a test says so.
#[derive(Default)]
pub(crate) struct FakeRuntime {
    state: Mutex<State>,
    held: tokio::sync::watch::Sender<HashSet<String>>,
}

#[derive(Default)]
struct State {
    clock: i64,
    sandboxes: BTreeMap<String, PodSandboxStatus>,
    containers: BTreeMap<String, (String, ContainerStatus)>,
    images: HashSet<String>,
    calls: Vec<String>,
    failing: HashSet<String>,
    /// Bytes that every container uses.
    working_set: u64,
    /// Every container's configuration and its sandbox's, in order.
    created: Vec<(ContainerConfig, PodSandboxConfig)>,
}

impl State {
    /// A timestamp in nanoseconds. It increases strictly, unless a test steps the clock.
    fn now(&mut self) -> i64 {
        self.clock += 1;
        let now = jiff::Timestamp::now().as_nanosecond();
        i64::try_from(now).unwrap() + self.clock
    }
}

fn ready<T: Send + 'static>(result: Result<T, RuntimeError>) -> CriFuture<'static, T> {
    Box::pin(std::future::ready(result))
}

fn not_found<T>() -> Result<T, RuntimeError> {
    Err(RuntimeError { code: tonic::Code::NotFound, message: "not found".to_owned() })
}

impl FakeRuntime {
    /// A runtime that has these images.
    pub(crate) fn with_images(images: &[&str]) -> Self {
        let fake = Self::default();
        fake.state.lock().images.extend(images.iter().map(|&image| image.to_owned()));
        fake
    }

    /// The mutating calls so far, in the form `start a`.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.state.lock().calls.clone()
    }

    /// Makes calls that begin with this text hang, or lets them go on: `start a`, `stop a`, `exec true`.
    pub(crate) fn hold(&self, call: &str, hold: bool) {
        self.held.send_modify(|held| set(held, call, hold));
    }

    /// Makes `exec COMMAND` exit with 1, or `stop sandbox` or `update NAME` return an error; or undoes that.
    pub(crate) fn fail(&self, call: &str, fail: bool) {
        set(&mut self.state.lock().failing, call, fail);
    }

    /// Sets the memory that every container uses.
    pub(crate) fn use_memory(&self, bytes: u64) {
        self.state.lock().working_set = bytes;
    }

    /// The configuration of each container created so far, with its sandbox's.
    pub(crate) fn created(&self) -> Vec<(ContainerConfig, PodSandboxConfig)> {
        self.state.lock().created.clone()
    }

    /// Removes the containers of a name behind the kubelet's back.
    pub(crate) fn forget(&self, name: &str) {
        self.state.lock().containers.retain(|_, (_, one)| one.metadata.as_ref().unwrap().name != name);
    }

    /// Moves every exit to this time.
    pub(crate) fn backdate_exits(&self, time: jiff::Timestamp) {
        for (_, container) in self.state.lock().containers.values_mut() {
            container.finished_at = container.finished_at.min(time.as_nanosecond().try_into().unwrap());
        }
    }

    /// Records a call and waits while it is held.
    async fn call(&self, call: String) {
        self.state.lock().calls.push(call.clone());
        let is_free = |held: &HashSet<String>| !held.iter().any(|prefix| call.starts_with(prefix));
        self.held.subscribe().wait_for(is_free).await.unwrap();
    }

    /// Gives a container and the time to `change`.
    fn update<T>(
        &self,
        id: &str,
        change: impl FnOnce(&mut ContainerStatus, i64) -> T,
    ) -> Result<T, RuntimeError> {
        let mut state = self.state.lock();
        let now = state.now();
        state.containers.get_mut(id).map_or_else(not_found, |(_, container)| Ok(change(container, now)))
    }

    /// Makes the running containers of this name exit with `code`.
    pub(crate) fn exit(&self, name: &str, code: i32) {
        let mut state = self.state.lock();
        let now = state.now();
        for (_, container) in state.containers.values_mut() {
            let named = container.metadata.as_ref().is_some_and(|metadata| metadata.name == name);
            if named && container.state == ContainerState::ContainerRunning as i32 {
                end(container, code, now);
            }
        }
    }
}

fn set(calls: &mut HashSet<String>, call: &str, present: bool) {
    if present {
        calls.insert(call.to_owned());
    } else {
        calls.remove(call);
    }
}

fn end(container: &mut ContainerStatus, code: i32, now: i64) {
    container.state = ContainerState::ContainerExited as i32;
    container.exit_code = code;
    container.finished_at = now;
    container.reason = if code == 0 { "Completed" } else { "Error" }.to_owned();
}

fn has_labels(
    labels: &std::collections::HashMap<String, String>,
    wanted: &std::collections::HashMap<String, String>,
) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

impl Runtime for FakeRuntime {
    fn run_pod_sandbox(&self, request: RunPodSandboxRequest) -> CriFuture<'_, RunPodSandboxResponse> {
        let config = request.config.unwrap();
        let mut state = self.state.lock();
        let now = state.now();
        let id = format!("sandbox{now}");
        state.calls.push("sandbox".to_owned());
        let has_sysctls = config.linux.as_ref().is_some_and(|linux| !linux.sysctls.is_empty());
        if state.failing.contains("sandbox") || has_sysctls && state.failing.contains("sysctls") {
            return ready(Err(tonic::Status::internal("no shim").into()));
        }
        let status = PodSandboxStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: PodSandboxState::SandboxReady as i32,
            created_at: now,
            network: Some(PodSandboxNetworkStatus { ip: "10.0.0.1".to_owned(), ..Default::default() }),
            labels: config.labels,
            ..Default::default()
        };
        state.sandboxes.insert(id.clone(), status);
        ready(Ok(RunPodSandboxResponse { pod_sandbox_id: id }))
    }

    fn stop_pod_sandbox(&self, request: StopPodSandboxRequest) -> CriFuture<'_, StopPodSandboxResponse> {
        if self.state.lock().failing.contains("stop sandbox") {
            return ready(Err(tonic::Status::internal("the network plugin failed").into()));
        }
        if let Some(sandbox) = self.state.lock().sandboxes.get_mut(&request.pod_sandbox_id) {
            sandbox.state = PodSandboxState::SandboxNotready as i32;
        }
        ready(Ok(StopPodSandboxResponse {}))
    }

    fn remove_pod_sandbox(
        &self,
        request: RemovePodSandboxRequest,
    ) -> CriFuture<'_, RemovePodSandboxResponse> {
        let mut state = self.state.lock();
        state.calls.push("remove sandbox".to_owned());
        state.sandboxes.remove(&request.pod_sandbox_id);
        ready(Ok(RemovePodSandboxResponse {}))
    }

    fn pod_sandbox_status(
        &self,
        request: PodSandboxStatusRequest,
    ) -> CriFuture<'_, PodSandboxStatusResponse> {
        let status = self.state.lock().sandboxes.get(&request.pod_sandbox_id).cloned();
        ready(status.map_or_else(not_found, |status| {
            Ok(PodSandboxStatusResponse { status: Some(status), ..Default::default() })
        }))
    }

    fn list_pod_sandbox(&self, request: ListPodSandboxRequest) -> CriFuture<'_, ListPodSandboxResponse> {
        let wanted = request.filter.unwrap_or_default().label_selector;
        let state = self.state.lock();
        let items =
            state.sandboxes.values().filter(|one| has_labels(&one.labels, &wanted)).map(|one| PodSandbox {
                id: one.id.clone(),
                metadata: one.metadata.clone(),
                state: one.state,
                created_at: one.created_at,
                labels: one.labels.clone(),
                ..Default::default()
            });
        ready(Ok(ListPodSandboxResponse { items: items.collect() }))
    }

    fn create_container(&self, request: CreateContainerRequest) -> CriFuture<'_, CreateContainerResponse> {
        let config = request.config.unwrap();
        let sandbox = request.sandbox_config.unwrap_or_default();
        let log_directory = sandbox.log_directory.clone();
        let mut state = self.state.lock();
        state.created.push((config.clone(), sandbox));
        let now = state.now();
        let id = format!("container{now}");
        let status = ContainerStatus {
            id: id.clone(),
            metadata: config.metadata,
            created_at: now,
            image: config.image,
            labels: config.labels,
            annotations: config.annotations,
            mounts: config.mounts,
            resources: config.linux.map(|linux| ContainerResources { linux: linux.resources, windows: None }),
            log_path: format!("{log_directory}/{}", config.log_path),
            ..Default::default()
        };
        state.containers.insert(id.clone(), (request.pod_sandbox_id, status));
        ready(Ok(CreateContainerResponse { container_id: id }))
    }

    fn start_container(&self, request: StartContainerRequest) -> CriFuture<'_, StartContainerResponse> {
        Box::pin(async move {
            let name = self.update(&request.container_id, |one, _| one.metadata.clone().unwrap().name)?;
            self.call(format!("start {name}")).await;
            self.update(&request.container_id, |container, now| {
                container.state = ContainerState::ContainerRunning as i32;
                container.started_at = now;
                StartContainerResponse {}
            })
        })
    }

    fn stop_container(&self, request: StopContainerRequest) -> CriFuture<'_, StopContainerResponse> {
        Box::pin(async move {
            let container = self.update(&request.container_id, |one, _| one.clone())?;
            if container.state == ContainerState::ContainerRunning as i32 {
                self.call(format!("stop {} within {} s", container.metadata.unwrap().name, request.timeout))
                    .await;
                self.update(&request.container_id, |container, now| end(container, 0, now))?;
            }
            Ok(StopContainerResponse {})
        })
    }

    fn update_container_resources(
        &self,
        request: UpdateContainerResourcesRequest,
    ) -> CriFuture<'_, UpdateContainerResourcesResponse> {
        Box::pin(async move {
            let name = self.update(&request.container_id, |one, _| one.metadata.clone().unwrap().name)?;
            let call = format!("update {name}");
            self.call(call.clone()).await;
            if self.state.lock().failing.contains(&call) {
                return Err(tonic::Status::internal("device or resource busy").into());
            }
            self.update(&request.container_id, |container, _| {
                container.resources = Some(ContainerResources { linux: request.linux, windows: None });
                UpdateContainerResourcesResponse {}
            })
        })
    }

    fn list_container_stats(
        &self,
        _: ListContainerStatsRequest,
    ) -> CriFuture<'_, ListContainerStatsResponse> {
        let working_set_bytes = Some(UInt64Value { value: self.state.lock().working_set });
        let memory = Some(MemoryUsage { working_set_bytes, ..Default::default() });
        ready(Ok(ListContainerStatsResponse { stats: vec![ContainerStats { memory, ..Default::default() }] }))
    }

    fn exec_sync(&self, request: ExecSyncRequest) -> CriFuture<'_, ExecSyncResponse> {
        Box::pin(async move {
            let call = format!("exec {}", request.cmd.join(" "));
            self.call(call.clone()).await;
            let exit_code = self.state.lock().failing.contains(&call).into();
            Ok(ExecSyncResponse { exit_code, ..Default::default() })
        })
    }

    fn remove_container(&self, request: RemoveContainerRequest) -> CriFuture<'_, RemoveContainerResponse> {
        self.state.lock().containers.remove(&request.container_id);
        ready(Ok(RemoveContainerResponse {}))
    }

    fn list_containers(&self, request: ListContainersRequest) -> CriFuture<'_, ListContainersResponse> {
        let wanted = request.filter.unwrap_or_default().label_selector;
        let state = self.state.lock();
        let found = state.containers.values().filter(|(_, one)| has_labels(&one.labels, &wanted));
        let containers = found.map(|(sandbox, one)| Container {
            id: one.id.clone(),
            pod_sandbox_id: sandbox.clone(),
            metadata: one.metadata.clone(),
            state: one.state,
            created_at: one.created_at,
            labels: one.labels.clone(),
            ..Default::default()
        });
        ready(Ok(ListContainersResponse { containers: containers.collect() }))
    }

    fn container_status(&self, request: ContainerStatusRequest) -> CriFuture<'_, ContainerStatusResponse> {
        let status =
            self.state.lock().containers.get(&request.container_id).map(|(_, status)| status.clone());
        ready(status.map_or_else(not_found, |status| {
            Ok(ContainerStatusResponse { status: Some(status), ..Default::default() })
        }))
    }

    fn reopen_container_log(
        &self,
        _: ReopenContainerLogRequest,
    ) -> CriFuture<'_, ReopenContainerLogResponse> {
        self.state.lock().calls.push("reopen log".to_owned());
        ready(Ok(ReopenContainerLogResponse {}))
    }

    fn image_status(&self, request: ImageStatusRequest) -> CriFuture<'_, ImageStatusResponse> {
        let name = request.image.unwrap_or_default().image;
        let found = self.state.lock().images.contains(&name);
        let image = found.then(|| Image { id: name, ..Default::default() });
        ready(Ok(ImageStatusResponse { image, ..Default::default() }))
    }
}
