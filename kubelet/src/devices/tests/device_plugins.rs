//! Registration, allocation, health and restarts with a device plugin.

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use proto::device_plugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use proto::device_plugin::registration_client::RegistrationClient;
use proto::device_plugin::*;
use proto::pod_resources::{AllocatableResourcesRequest, GetPodResourcesRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

use super::*;

const GPU: &str = "a.test/gpu";

/// Has the devices `a`, `b` and `c`, and prefers the last.
#[derive(Clone, Default)]
struct Gpus {
    /// The unhealthy IDs; a `!` ends the watch.
    broken: watch::Sender<&'static str>,
    calls: Arc<Mutex<Vec<String>>>,
    /// The IDs on NUMA node 0; the others are on node 1.
    on_first_node: &'static str,
}

#[tonic::async_trait]
impl DevicePlugin for Gpus {
    type ListAndWatchStream = BoxStream<'static, Result<ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Reply<DevicePluginOptions> {
        Ok(DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: true }.into())
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Reply<Self::ListAndWatchStream> {
        let on_first_node = self.on_first_node;
        let lists = WatchStream::new(self.broken.subscribe()).map(move |broken| {
            let device = |id: &str| Device {
                id: id.to_owned(),
                health: if broken.contains(id) { "Unhealthy" } else { "Healthy" }.to_owned(),
                topology: Some(TopologyInfo {
                    nodes: vec![NumaNode { id: (!on_first_node.contains(id)).into() }],
                }),
            };
            let list = ListAndWatchResponse { devices: ["a", "b", "c"].map(device).into() };
            if broken == "!" { Err(Status::unavailable("bye")) } else { Ok(list) }
        });
        Ok(Response::new(lists.boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<PreferredAllocationRequest>,
    ) -> Reply<PreferredAllocationResponse> {
        let mut device_ids = request.into_inner().container_requests.remove(0).available_device_ids;
        device_ids.reverse();
        let container_responses = vec![ContainerPreferredAllocationResponse { device_ids }];
        Ok(PreferredAllocationResponse { container_responses }.into())
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Reply<AllocateResponse> {
        let ids = request.into_inner().container_requests.remove(0).device_ids.concat();
        self.calls.lock().push(format!("allocate {ids}"));
        let (host_path, container_path) = ("/host".to_owned(), "/container".to_owned());
        let container_responses = vec![ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), ids.clone())].into(),
            mounts: vec![Mount {
                host_path: host_path.clone(),
                container_path: "/lib".to_owned(),
                read_only: true,
            }],
            devices: vec![DeviceSpec { host_path, container_path, permissions: "rw".to_owned() }],
            annotations: [("gpus".to_owned(), ids.clone())].into(),
            cdi_devices: vec![CdiDevice { name: format!("{GPU}={ids}") }],
        }];
        Ok(AllocateResponse { container_responses }.into())
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> Reply<PreStartContainerResponse> {
        self.calls.lock().push(format!("pre-start {}", request.into_inner().device_ids.concat()));
        Ok(PreStartContainerResponse {}.into())
    }
}

fn request(version: &str, resource: &str) -> RegisterRequest {
    let [version, endpoint, resource_name] = [version, "gpu.sock", resource].map(str::to_owned);
    RegisterRequest { version, endpoint, resource_name, options: None }
}

impl Gpus {
    async fn register(
        &self,
        host: &Host,
        devices: &DeviceManager,
    ) -> tokio_util::task::AbortOnDropHandle<()> {
        let server = host.serve("dp/gpu.sock", Routes::new(DevicePluginServer::new(self.clone())));
        let mut kubelet = RegistrationClient::new(crate::host::grpc::connect(host.path("dp/kubelet.sock")));
        kubelet.register(request("v1beta1", GPU)).await.unwrap();
        eventually(|| advertised(devices).starts_with('3')).await;
        server
    }
}

/// Capacity and allocatable.
fn advertised(devices: &DeviceManager) -> String {
    let mut status = NodeStatus::default();
    devices.advertise(&mut status);
    let amounts = [status.capacity, status.allocatable].into_iter().flatten();
    amounts.map(|amounts| amounts[GPU].0.clone()).collect::<Vec<_>>().join(" ")
}

fn pod_requesting(host: &Host, name: &str, count: &str) -> Arc<Pod> {
    host.pod(name, json!({"containers": [container("c", GPU, count)]}), json!({}))
}

async fn given(devices: &DeviceManager, pod: &Pod, name: &str) -> String {
    configure(devices, pod, name).await.unwrap().annotations["gpus"].clone()
}

#[tokio::test]
async fn a_container_gets_all_that_the_plugin_returns_and_its_health_is_shown() {
    let (host, gpus) = (Host::new(), Gpus::default());
    let devices = host.kubelet("1", Inner::default()).await;
    let _server = gpus.register(&host, &devices).await;
    let pod = pod_requesting(&host, "p", "2");
    assert!(devices.manages(&pod, GPU) && !devices.manages(&pod, "by.hand/dongle"));
    devices.admit(&pod).await.unwrap();
    let config = configure(&devices, &pod, "c").await.unwrap();
    assert_eq!(*gpus.calls.lock(), ["allocate bc", "pre-start bc"]);
    assert_eq!((config.envs[0].key.as_str(), &config.envs[0].value[..]), ("GPUS", &b"bc"[..]));
    assert_eq!([&config.devices[0].host_path, &config.devices[0].container_path], ["/host", "/container"]);
    assert!(config.mounts[0].readonly && config.cdi_devices[0].name == "a.test/gpu=bc");

    gpus.broken.send_replace("c");
    eventually(|| advertised(&devices) == "3 2" && host.woken.lock().contains(&"p".to_owned())).await;
    let resources =
        json!([{"resourceID": "b", "health": "Healthy"}, {"resourceID": "c", "health": "Unhealthy"}]);
    assert_eq!(health(&devices, &pod), json!([{"name": GPU, "resources": resources}]));

    let get = GetPodResourcesRequest { pod_name: "p".to_owned(), pod_namespace: "ns".to_owned() };
    let listed =
        lister(&host).get(get).await.unwrap().into_inner().pod_resources.unwrap().containers.remove(0);
    assert_eq!(listed.devices.iter().map(|one| one.device_ids.concat()).collect::<String>(), "bc");
    assert_eq!(listed.devices[0].topology.as_ref().unwrap().nodes[0].id, 1);
    let healthy = lister(&host).get_allocatable_resources(AllocatableResourcesRequest {}).await.unwrap();
    assert_eq!(healthy.get_ref().devices.iter().map(|one| one.device_ids.concat()).collect::<String>(), "ab");

    gpus.broken.send_replace("!");
    eventually(|| advertised(&devices) == "3 0").await;
    assert_eq!(health(&devices, &pod)[0]["resources"][0]["health"], "Unknown");
}

#[tokio::test]
async fn no_device_is_given_twice_through_restart_and_reboot() {
    let (host, gpus) = (Host::new(), Gpus::default());
    let devices = host.kubelet("1", Inner::default()).await;
    let _server = gpus.register(&host, &devices).await;
    let first = pod_requesting(&host, "first", "2");
    devices.admit(&first).await.unwrap();

    let devices = host.kubelet("1", Inner::default()).await;
    assert!(!host.path("dp/gpu.sock").exists(), "that is how a plugin learns of the restart");
    assert_eq!(advertised(&devices), "0 0");
    let _server = gpus.register(&host, &devices).await;
    let rejection = devices.admit(&pod_requesting(&host, "second", "2")).await.unwrap_err();
    assert_eq!(rejection.reason, "UnexpectedAdmissionError");
    assert!(rejection.message.contains("Requested: 2, Available: 1"), "{rejection:?}");
    assert_eq!(given(&devices, &first, "c").await, "bc");
    assert_eq!(*gpus.calls.lock(), ["allocate bc", "pre-start bc"]);

    let devices = host.kubelet("2", Inner::default()).await;
    devices.admit(&first).await.unwrap();
    assert!(configure(&devices, &first, "c").await.unwrap_err().contains("unregistered device"));
    let _server = gpus.register(&host, &devices).await;
    assert_eq!(given(&devices, &first, "c").await, "bc");
    assert_eq!(gpus.calls.lock()[2..], ["allocate bc", "pre-start bc"]);
    assert_eq!(devices.pods(), ["first"]);
}

#[tokio::test]
async fn a_pod_waits_for_the_devices_of_one_that_is_being_removed() {
    let (host, gpus) = (Host::new(), Gpus::default());
    let devices = host.kubelet("1", Inner::default()).await;
    let _server = gpus.register(&host, &devices).await;
    devices.admit(&pod_requesting(&host, "old", "3")).await.unwrap();
    host.pods.lock().clear();
    let new = pod_requesting(&host, "new", "3");
    let mut admission = std::pin::pin!(devices.admit(&new));
    assert!(futures_util::FutureExt::now_or_never(&mut admission).is_none());
    devices.release("old").await.unwrap();
    admission.await.unwrap();
    assert_eq!(devices.pods(), ["new"]);
}

#[tokio::test]
async fn a_full_disk_lets_a_pod_end_but_gives_out_no_device() {
    let (host, gpus) = (Host::new(), Gpus::default());
    let devices = host.kubelet("1", Inner::default()).await;
    let _server = gpus.register(&host, &devices).await;
    devices.admit(&pod_requesting(&host, "old", "3")).await.unwrap();
    let full = host.full_disk();
    devices.release("old").await.unwrap();
    let rejection = devices.admit(&pod_requesting(&host, "new", "3")).await.unwrap_err();
    assert!(
        rejection.message.contains("cannot write") && rejection.message.contains("devices.json"),
        "{rejection:?}"
    );
    drop(full);
    devices.release("old").await.unwrap();
    assert!(host.kubelet("1", Inner::default()).await.pods().is_empty());
}

#[tokio::test]
async fn devices_of_init_containers_are_reused_but_not_those_of_sidecars() {
    let (host, gpus) = (Host::new(), Gpus::default());
    let devices = host.kubelet("1", Inner::default()).await;
    let announcement = Announcement(["DevicePlugin", GPU, "v1beta1"]).routes();
    let _server =
        host.serve("plugins_registry/gpu.sock", announcement.add_service(DevicePluginServer::new(gpus)));
    eventually(|| advertised(&devices) == "3 3").await;
    let mut sidecar = container("sidecar", GPU, "1");
    sidecar["restartPolicy"] = "Always".into();
    let init = [container("init", GPU, "2"), sidecar];
    let with = |last| json!({"initContainers": init, "containers": [container("c", GPU, "1"), container("d", GPU, last)]});
    assert!(devices.admit(&host.pod("greedy", with("2"), json!({}))).await.is_err());
    assert!(devices.pods().is_empty(), "all or nothing");
    let pod = host.pod("p", with("1"), json!({}));
    devices.admit(&pod).await.unwrap();
    for (name, expected) in [("init", "bc"), ("sidecar", "b"), ("c", "c"), ("d", "a")] {
        assert_eq!(given(&devices, &pod, name).await, expected, "{name}");
    }
    std::fs::remove_file(host.path("plugins_registry/gpu.sock")).unwrap();
    eventually(|| advertised(&devices) == "3 0").await;
}

#[tokio::test]
async fn a_bad_registration_is_rejected() {
    let host = Host::new();
    let devices = host.kubelet("1", Inner::default()).await;
    let mut kubelet = RegistrationClient::new(crate::host::grpc::connect(host.path("dp/kubelet.sock")));
    for (version, resource, message) in [("v1", GPU, "not supported"), ("v1beta1", "cpu", "is invalid")] {
        let status = kubelet.register(request(version, resource)).await.unwrap_err();
        assert!(status.message().contains(message), "{status}");
    }
    assert_eq!(advertised(&devices), "");
}

#[tokio::test]
async fn a_client_may_send_the_socket_path_as_authority() {
    let host = Host::new();
    let _devices = host.kubelet("1", Inner::default()).await;
    pod_requesting(&host, "the-pod", "1");
    let mut stream = tokio::net::UnixStream::connect(host.path("pod-resources/kubelet.sock")).await.unwrap();
    let frame = |kind: u8, flags: u8, id: u8, payload: &[u8]| {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, id], payload].concat()
    };
    stream
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, b"")].concat())
        .await
        .unwrap();
    let first = b"\x83\x86\x44\x1b/v1.PodResourcesLister/List\x41\x0d/run/pod.sock\x5f\x10application/grpc";
    // The second request names the same three headers by their index.
    for (id, headers) in [(1, &first[..]), (3, b"\x83\x86\xc0\xbf\xbe")] {
        stream.write_all(&[frame(1, 4, id, headers), frame(0, 1, id, &[0; 5])].concat()).await.unwrap();
        loop {
            let mut header = [0; 9];
            stream.read_exact(&mut header).await.unwrap();
            let mut payload = vec![0; header[2].into()];
            stream.read_exact(&mut payload).await.unwrap();
            assert!(!matches!(header[3], 3 | 7), "the request was reset");
            if (header[3], header[8]) == (0, id) && String::from_utf8_lossy(&payload).contains("the-pod") {
                break;
            }
        }
    }
}

#[tokio::test]
async fn cpus_and_devices_come_from_one_numa_node() {
    let (host, gpus) = (Host::new(), Gpus { on_first_node: "a", ..Gpus::default() });
    let devices = host.kubelet("1", aligning("single-numa-node", "container")).await;
    let _server = gpus.register(&host, &devices).await;
    let place = async |name: &str, cpus: &str| {
        let amounts = json!({"cpu": cpus, GPU: "1"});
        let spec =
            json!({"containers": [{"name": "c", "resources": {"requests": amounts, "limits": amounts}}]});
        let pod = host.pod(name, spec, json!({"qosClass": "Guaranteed"}));
        if let Err(rejection) = devices.admit(&pod).await {
            return format!("{}: {}", rejection.reason, rejection.message);
        }
        let config = configure(&devices, &pod, "c").await.unwrap();
        format!("{} {}", config.annotations["gpus"], config.linux.unwrap().resources.unwrap().cpuset_cpus)
    };
    assert_eq!(place("first", "1").await, "a 4", "although the plugin prefers c");
    assert_eq!(place("second", "2").await, "c 2,6", "although node 0 has two CPUs left");
    assert_eq!(place("third", "1").await, "b 3");
    devices.release("third").await.unwrap();
    devices.release("first").await.unwrap();
    assert_eq!(
        place("large", "4").await,
        "TopologyAffinityError: Resources cannot be allocated with Topology locality"
    );
}

#[tokio::test]
async fn what_a_pod_lacks_is_aligned_with_what_it_holds() {
    for scope in ["container", "pod"] {
        let (host, gpus) = (Host::new(), Gpus { on_first_node: "a", ..Gpus::default() });
        let pod = |name: &str, cpus: &str| {
            let amounts = json!({"cpu": cpus, GPU: "1"});
            let container = json!({"name": "c", "resources": {"requests": amounts, "limits": amounts}});
            host.pod(name, json!({"containers": [container]}), json!({"qosClass": "Guaranteed"}))
        };
        // Before the plugin registers, the pod gets only CPUs. Only node 1 has four.
        let devices = host.kubelet("1", aligning("single-numa-node", scope)).await;
        let has_cpus = pod("has-cpus", "4");
        devices.admit(&has_cpus).await.unwrap();
        let _server = gpus.register(&host, &devices).await;
        assert_eq!(given(&devices, &has_cpus, "c").await, "c", "{scope}");
        devices.release("has-cpus").await.unwrap();

        let devices = host.kubelet("1", Inner::default()).await;
        let _server = gpus.register(&host, &devices).await;
        let has_gpu = pod("has-gpu", "2");
        assert_eq!(given(&devices, &has_gpu, "c").await, "c");
        let devices = host.kubelet("1", aligning("single-numa-node", scope)).await;
        let _server = gpus.register(&host, &devices).await;
        devices.admit(&has_gpu).await.unwrap();
        let config = configure(&devices, &has_gpu, "c").await.unwrap();
        assert_eq!(config.linux.unwrap().resources.unwrap().cpuset_cpus, "2,6", "{scope}");
    }
}
