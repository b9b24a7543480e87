//! The kubelet's side against plugins on real sockets.

mod cpus;
mod device_plugins;
mod drivers;

use std::time::Duration;

use k8s_openapi::api::core::v1::PodStatus;
use proto::plugin_registration::registration_server::{Registration, RegistrationServer};
use proto::plugin_registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use proto::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;

use super::*;
use crate::cri::CriFuture;
use crate::cri::message::{
    Container, ContainerConfig, ListContainersRequest, ListContainersResponse, StatusRequest, StatusResponse,
    UpdateContainerResourcesRequest, UpdateContainerResourcesResponse, VersionRequest, VersionResponse,
};
use crate::plugins::PluginWatcher;

/// A node: its directory, its pods, and a containerd 2 that records cpusets.
struct Host {
    root: tempfile::TempDir,
    pods: Mutex<Vec<Arc<Pod>>>,
    woken: Mutex<Vec<String>>,
    containers: Mutex<Vec<(Container, String)>>,
    drain: Mutex<Drain>,
}

impl Workers for Arc<Host> {
    fn list(&self) -> Vec<Arc<Pod>> {
        self.pods.lock().clone()
    }

    fn wake(&self, uid: &str) {
        self.woken.lock().push(uid.to_owned());
    }
}

impl Runtime for Host {
    fn version(&self, _: VersionRequest) -> CriFuture<'_, VersionResponse> {
        let (runtime_name, runtime_version) = ("containerd".to_owned(), "v2.1.0".to_owned());
        Box::pin(async { Ok(VersionResponse { runtime_name, runtime_version, ..Default::default() }) })
    }

    fn status(&self, _: StatusRequest) -> CriFuture<'_, StatusResponse> {
        Box::pin(async { Ok(StatusResponse::default()) })
    }

    fn list_containers(&self, _: ListContainersRequest) -> CriFuture<'_, ListContainersResponse> {
        let containers = self.containers.lock().iter().map(|(container, _)| container.clone()).collect();
        Box::pin(async { Ok(ListContainersResponse { containers }) })
    }

    fn update_container_resources(
        &self,
        request: UpdateContainerResourcesRequest,
    ) -> CriFuture<'_, UpdateContainerResourcesResponse> {
        let mut containers = self.containers.lock();
        let found = containers.iter_mut().find(|(container, _)| container.id == request.container_id);
        found.unwrap().1 = request.linux.unwrap().cpuset_cpus;
        Box::pin(async { Ok(UpdateContainerResourcesResponse {}) })
    }
}

impl Host {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            root: tempfile::tempdir().unwrap(),
            pods: Mutex::default(),
            woken: Mutex::default(),
            containers: Mutex::default(),
            drain: Mutex::default(),
        })
    }

    fn path(&self, below: &str) -> PathBuf {
        self.root.path().join(below)
    }

    /// Makes every write of the checkpoint fail until the result is dropped.
    fn full_disk(&self) -> tempfile::TempDir {
        tempfile::Builder::new().prefix("devices.json.tmp").rand_bytes(0).tempdir_in(&self.root).unwrap()
    }

    /// Ends the running kubelet, if any, and starts another.
    async fn kubelet(self: &Arc<Self>, boot_id: &str, inner: Inner) -> DeviceManager {
        let drain = Drain::new();
        std::mem::replace(&mut *self.drain.lock(), drain.clone()).begin();
        for socket in ["dp/kubelet.sock", "pod-resources/kubelet.sock"] {
            eventually(|| std::os::unix::net::UnixStream::connect(self.path(socket)).is_err()).await;
        }
        let devices = DeviceManager::restore(Inner {
            root: self.path(""),
            plugin_directory: self.path("dp"),
            boot_id: boot_id.to_owned(),
            runtime: Some(self.clone()),
            drain: drain.clone(),
            ..inner
        })
        .unwrap();
        devices.serve(self.clone());
        let mut watcher = PluginWatcher::new(self.root.path());
        devices.handlers().into_iter().for_each(|(kind, handler)| watcher.handle(kind, handler));
        watcher.start(&drain).unwrap();
        devices
    }

    /// A pod that is to run here; its UID is its name.
    fn pod(&self, name: &str, spec: Value, status: Value) -> Arc<Pod> {
        let pod = json!({"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec, "status": status});
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        self.pods.lock().push(pod.clone());
        pod
    }

    /// Serves until the result is dropped, which leaves the socket behind as a crash does.
    fn serve(&self, socket: &str, routes: Routes) -> tokio_util::task::AbortOnDropHandle<()> {
        let incoming = UnixListenerStream::new(UnixListener::bind(self.path(socket)).unwrap());
        tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            tonic::transport::Server::builder()
                .add_routes(routes)
                .serve_with_incoming(incoming)
                .await
                .unwrap();
        }))
    }
}

/// The registration service that the plugin watcher calls: type, name and version.
struct Announcement([&'static str; 3]);

#[tonic::async_trait]
impl Registration for Announcement {
    async fn get_info(&self, _: tonic::Request<InfoRequest>) -> Reply<PluginInfo> {
        let [r#type, name, versions] = self.0.map(str::to_owned);
        let (endpoint, supported_versions) =
            (String::new(), versions.split(',').map(str::to_owned).collect());
        Ok(PluginInfo { r#type, name, endpoint, supported_versions }.into())
    }

    async fn notify_registration_status(
        &self,
        _: tonic::Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        Ok(tonic::Response::new(Default::default()))
    }
}

impl Announcement {
    fn routes(self) -> Routes {
        Routes::new(RegistrationServer::new(self))
    }
}

type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// A manager for two NUMA nodes, which have the assignable CPUs 1,4-5 and 2-3,6-7.
fn aligning(policy: &str, scope: &str) -> Inner {
    let flags = format!(
        "--cpu-manager-policy=static --reserved-cpus=0 --topology-manager-policy={policy} --topology-manager-scope={scope}"
    );
    let (flags, sysfs) = (Flags::parse(&flags).unwrap(), cpu::test_sysfs());
    Inner {
        cpus: cpu::Policy::new(&flags, sysfs.path(), 0).unwrap(),
        topology: TopologyManager::new(&flags, sysfs.path()).unwrap(),
        ..Inner::default()
    }
}

async fn eventually(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "it did not happen");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn container(name: &str, resource: &str, amount: &str) -> Value {
    let amounts = json!({resource: amount, "memory": "1Mi"});
    json!({"name": name, "resources": {"requests": amounts, "limits": amounts}})
}

async fn configure(devices: &DeviceManager, pod: &Pod, name: &str) -> Result<ContainerConfig, String> {
    let (mut config, container) =
        (ContainerConfig::default(), spec::find_container(spec::of(pod), name).unwrap().1);
    devices
        .configure(pod, &container, &mut config)
        .await
        .map(|()| config)
        .map_err(|error| error_chain(&error))
}

/// `allocatedResourcesStatus` of the container `c`.
fn health(devices: &DeviceManager, pod: &Pod) -> Value {
    let mut status: PodStatus =
        serde_json::from_value(json!({"containerStatuses": [{"name": "c"}]})).unwrap();
    devices.add_status(pod, &mut status);
    json!(status)["containerStatuses"][0]["allocatedResourcesStatus"].clone()
}

fn lister(host: &Host) -> PodResourcesListerClient<tonic::transport::Channel> {
    let channel = crate::host::grpc::connect(host.path("pod-resources/kubelet.sock"));
    PodResourcesListerClient::new(channel)
}

#[test]
fn a_preference_counts_as_far_as_it_is_free() {
    let set = |ids: &str| ids.chars().map(String::from).collect::<BTreeSet<_>>();
    for (reused, preferred, count, expected) in [
        ("", "", 2, "ab"),
        ("", "c", 2, "ac"),
        ("", "xcc", 1, "c"),
        ("r", "rcb", 2, "cr"),
        ("r", "a", 1, "r"),
    ] {
        let preferred: Vec<_> = preferred.chars().map(String::from).collect();
        assert_eq!(choose(set(reused), &preferred, &set("abc"), count), set(expected), "{preferred:?}");
    }
}
