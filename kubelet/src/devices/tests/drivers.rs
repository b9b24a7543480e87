//! Prepare, unprepare, health and ResourceSlices with a DRA driver.

use std::collections::HashMap;

use client::Key;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use proto::dra::dra_plugin_server::{DraPlugin, DraPluginServer};
use proto::dra::*;
use proto::dra_health::dra_resource_health_server::{DraResourceHealth, DraResourceHealthServer};
use proto::dra_health::*;
use proto::pod_resources::ListPodResourcesRequest;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Response, Status};

use super::*;
use crate::cluster;

const DRIVER: &str = "a.test";

/// A driver with the devices `x` for the request `one` and `y` for `two`, and the API server.
#[derive(Clone, Default)]
struct FakeDriver(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    claim: Option<ResourceClaim>,
    slices: Vec<ResourceSlice>,
    calls: Vec<String>,
    error: &'static str,
    /// The connection of each call.
    connections: Vec<UdsConnectInfo>,
}

impl crate::devices::dra::Api for FakeDriver {
    fn claim<'a>(&'a self, _: &'a Key) -> cluster::ApiFuture<'a, Option<ResourceClaim>> {
        Box::pin(async { Ok(self.0.lock().claim.clone()) })
    }

    fn slices(&self) -> cluster::ApiFuture<'_, Vec<ResourceSlice>> {
        Box::pin(async { Ok(self.0.lock().slices.clone()) })
    }

    fn delete_slice<'a>(&'a self, slice: &'a ResourceSlice) -> cluster::ApiFuture<'a, ()> {
        self.0.lock().slices.retain(|one| one != slice);
        Box::pin(async { Ok(()) })
    }
}

#[tonic::async_trait]
impl DraPlugin for FakeDriver {
    async fn node_prepare_resources(
        &self,
        request: Request<NodePrepareResourcesRequest>,
    ) -> Reply<NodePrepareResourcesResponse> {
        self.record_connection(&request);
        let devices = [("one", "x"), ("two", "y")].map(|(request, name)| Device {
            request_names: vec![request.to_owned()],
            pool_name: "pool".to_owned(),
            device_name: name.to_owned(),
            cdi_device_ids: vec![format!("{DRIVER}/gpu={name}")],
            share_id: None,
        });
        let result = |error| NodePrepareResourceResponse { devices: devices.to_vec(), error };
        Ok(NodePrepareResourcesResponse {
            claims: self.respond("prepare", request.into_inner().claims, result),
        }
        .into())
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<NodeUnprepareResourcesRequest>,
    ) -> Reply<NodeUnprepareResourcesResponse> {
        self.record_connection(&request);
        let result = |error| NodeUnprepareResourceResponse { error };
        Ok(NodeUnprepareResourcesResponse {
            claims: self.respond("unprepare", request.into_inner().claims, result),
        }
        .into())
    }
}

#[tonic::async_trait]
impl DraResourceHealth for FakeDriver {
    type NodeWatchResourcesStream = BoxStream<'static, Result<NodeWatchResourcesResponse, Status>>;

    async fn node_watch_resources(
        &self,
        request: Request<NodeWatchResourcesRequest>,
    ) -> Reply<Self::NodeWatchResourcesStream> {
        self.record_connection(&request);
        let devices = vec![DeviceHealth {
            device: Some(DeviceIdentifier { pool_name: "pool".to_owned(), device_name: "y".to_owned() }),
            health: HealthStatus::Unhealthy.into(),
            health_check_timeout_seconds: i64::MAX,
            message: "too hot".to_owned(),
            ..DeviceHealth::default()
        }];
        Ok(Response::new(
            stream::iter([Ok(NodeWatchResourcesResponse { devices })]).chain(stream::pending()).boxed(),
        ))
    }
}

impl FakeDriver {
    fn respond<T>(&self, call: &str, claims: Vec<Claim>, result: impl Fn(String) -> T) -> HashMap<String, T> {
        let mut state = self.0.lock();
        state.calls.extend(claims.iter().map(|claim| format!("{call} {}", claim.uid)));
        claims.into_iter().map(|claim| (claim.uid, result(state.error.to_owned()))).collect()
    }

    fn record_connection<T>(&self, request: &Request<T>) {
        self.0.lock().connections.extend(request.extensions().get::<UdsConnectInfo>().cloned());
    }

    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().calls)
    }

    fn allocate(&self, uid: &str, owner: &str, consumers: &[&str]) {
        let owners = json!([{"uid": owner, "controller": true}]);
        let reserved: Vec<_> = consumers.iter().map(|uid| json!({"resource": "pods", "uid": uid})).collect();
        let results = json!([{"driver": DRIVER, "pool": "pool", "device": "x", "request": "one"}]);
        let claim = json!({"metadata": {"name": "claim", "namespace": "ns", "uid": uid, "ownerReferences": owners},
            "spec": {}, "status": {"reservedFor": reserved, "allocation": {"devices": {"results": results}}}});
        self.0.lock().claim = Some(serde_json::from_value(claim).unwrap());
    }

    async fn kubelet(&self, host: &Arc<Host>, boot_id: &str) -> DeviceManager {
        host.kubelet(boot_id, Inner { api: Some(Arc::new(self.clone())), ..Inner::default() }).await
    }

    fn serve(&self, host: &Host) -> tokio_util::task::AbortOnDropHandle<()> {
        let routes = Announcement(["DRAPlugin", DRIVER, "v1.DRAPlugin"]).routes();
        let routes = routes.add_service(DraPluginServer::new(self.clone()));
        host.serve(
            "plugins_registry/dra.sock",
            routes.add_service(DraResourceHealthServer::new(self.clone())),
        )
    }
}

/// Health reports show that the driver is registered.
async fn registered(devices: &DeviceManager) {
    let device = json!({"driver": DRIVER, "pool": "pool", "name": "y", "cdi": [], "requests": []});
    let device = serde_json::from_value(device).unwrap();
    eventually(|| devices.0.drivers.health(&device).0 == "Unhealthy").await;
}

fn claimant(host: &Host, name: &str, source: &str) -> Arc<Pod> {
    let containers = json!([{"name": "c", "resources": {"claims": [{"name": "gpu"}]}},
        {"name": "d", "resources": {"claims": [{"name": "gpu", "request": "two"}]}}, {"name": "e"}]);
    let spec = json!({"containers": containers, "resourceClaims": [{"name": "gpu", source: "claim"}]});
    host.pod(name, spec, json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "claim"}]}))
}

#[tokio::test]
async fn a_shared_claim_is_prepared_once_and_unprepared_after_its_last_pod() {
    let (host, world) = (Host::new(), FakeDriver::default());
    let devices = world.kubelet(&host, "1").await;
    let _server = world.serve(&host);
    registered(&devices).await;
    world.allocate("u1", "", &["p", "q"]);
    let [p, q] = ["p", "q"].map(|name| claimant(&host, name, "resourceClaimName"));
    assert!(matches!(tokio::join!(devices.prepare(&p), devices.prepare(&q)), (Ok(()), Ok(()))));
    assert_eq!(world.calls(), ["prepare u1"]);
    for (name, expected) in [("c", "a.test/gpu=x a.test/gpu=y "), ("d", "a.test/gpu=y "), ("e", "")] {
        let cdi = configure(&devices, &p, name).await.unwrap().cdi_devices;
        assert_eq!(cdi.into_iter().map(|device| device.name + " ").collect::<String>(), expected);
    }
    let resources = json!([{"resourceID": "a.test/gpu=x", "health": "Unknown"},
        {"resourceID": "a.test/gpu=y", "health": "Unhealthy", "message": "too hot"}]);
    assert_eq!(health(&devices, &p), json!([{"name": "claim:gpu", "resources": resources}]));
    let listed = lister(&host).list(ListPodResourcesRequest {}).await.unwrap().into_inner().pod_resources;
    assert_eq!(listed[0].containers[1].dynamic_resources[0].claim_resources[0].device_name, "y");

    let devices = world.kubelet(&host, "1").await;
    devices.prepare(&p).await.unwrap();
    assert!(world.calls().is_empty(), "a restart prepares nothing again");
    let devices = world.kubelet(&host, "2").await;
    registered(&devices).await;
    devices.prepare(&p).await.unwrap();
    devices.release("p").await.unwrap();
    assert_eq!(world.calls(), ["prepare u1"], "a reboot does");
    let _full = host.full_disk();
    devices.release("q").await.unwrap();
    assert_eq!(world.calls(), ["unprepare u1"]);
    assert!(devices.pods().is_empty());
}

#[tokio::test]
async fn calls_share_the_connection_of_the_health_watch() {
    let host = Host::new();
    let driver = FakeDriver::default();
    let devices = driver.kubelet(&host, "1").await;
    let _server = driver.serve(&host);
    registered(&devices).await;

    driver.allocate("u1", "", &["p"]);
    devices.prepare(&claimant(&host, "p", "resourceClaimName")).await.unwrap();
    devices.release("p").await.unwrap();

    // The server allocates a peer's address once for each connection.
    let state = driver.0.lock();
    let peers: Vec<_> = state.connections.iter().flat_map(|info| &info.peer_addr).map(Arc::as_ptr).collect();
    assert_eq!(peers, [peers[0]; 3]);
}

#[tokio::test]
async fn a_claim_that_is_not_the_pods_is_not_prepared() {
    let (host, world) = (Host::new(), FakeDriver::default());
    let devices = world.kubelet(&host, "1").await;
    let pod = claimant(&host, "p", "resourceClaimTemplateName");
    assert!(
        error_chain(&devices.prepare(&pod).await.unwrap_err())
            .contains("fetch ResourceClaim claim: not found")
    );
    for (owner, consumer, message) in [
        ("other", "p", "Pod is not owner"),
        ("p", "other", "not allowed to use ResourceClaim"),
        ("p", "p", "DRA driver a.test is not registered"),
    ] {
        world.allocate("u1", owner, &[consumer]);
        assert!(error_chain(&devices.prepare(&pod).await.unwrap_err()).contains(message), "{message}");
    }
    assert!(configure(&devices, &pod, "c").await.unwrap_err().contains("not prepared"));
    devices.release("p").await.unwrap();
}

#[tokio::test]
async fn a_failed_prepare_is_undone_before_a_new_claim_of_that_name() {
    let (host, world) = (Host::new(), FakeDriver::default());
    let devices = world.kubelet(&host, "1").await;
    let _server = world.serve(&host);
    registered(&devices).await;
    let [old, new] = ["old", "new"].map(|name| claimant(&host, name, "resourceClaimName"));
    world.allocate("u1", "", &["old"]);
    world.0.lock().error = "busy";
    assert!(
        error_chain(&devices.prepare(&old).await.unwrap_err())
            .ends_with("failed for ResourceClaim claim: busy")
    );
    assert!(error_chain(&devices.release("old").await.unwrap_err()).contains("busy"));
    world.0.lock().error = "";
    world.allocate("u2", "", &["new"]);
    assert!(
        error_chain(&devices.prepare(&new).await.unwrap_err())
            .contains("same name claim and different UID u1 still exists")
    );
    devices.release("old").await.unwrap();
    devices.prepare(&new).await.unwrap();
    assert_eq!(world.calls(), ["prepare u1", "unprepare u1", "unprepare u1", "prepare u2"]);
}

#[tokio::test]
async fn only_the_slices_of_a_driver_that_stays_away_are_deleted() {
    let (host, world) = (Host::new(), FakeDriver::default());
    let slice = |driver| {
        serde_json::from_value(json!({"metadata": {}, "spec": {"driver": driver, "pool": {}}})).unwrap()
    };
    world.0.lock().slices = vec![slice(DRIVER), slice("gone.test")];
    let start_time = Instant::now();
    let devices = world.kubelet(&host, "1").await;
    let server = world.serve(&host);
    registered(&devices).await;
    tokio::time::pause();
    eventually(|| world.0.lock().slices == [slice(DRIVER)]).await;
    assert!(start_time.elapsed() >= Duration::from_secs(30));
    drop(server);
    // In real time: a child that another test is starting holds the socket until its `exec`.
    tokio::time::resume();
    let socket = host.path("plugins_registry/dra.sock");
    eventually(|| std::os::unix::net::UnixStream::connect(&socket).is_err()).await;
    tokio::time::pause();
    eventually(|| world.0.lock().slices.is_empty()).await;
}

#[tokio::test]
async fn a_driver_may_serve_only_v1beta1() {
    let host = Host::new();
    let driver = FakeDriver::default();
    let devices = driver.kubelet(&host, "1").await;
    let to_v1 = |mut request: axum::extract::Request| {
        *request.uri_mut() = request.uri().path().replace("v1beta1", "v1").parse().unwrap();
        request
    };
    let service = tower::util::MapRequest::new(DraPluginServer::new(driver.clone()), to_v1);
    let router = Announcement(["DRAPlugin", DRIVER, "v1beta1.DRAPlugin"])
        .routes()
        .add_service(DraResourceHealthServer::new(driver.clone()))
        .into_axum_router()
        .route_service("/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/{method}", service);
    let _server = host.serve("plugins_registry/dra.sock", router.into());
    registered(&devices).await;

    driver.allocate("u1", "", &["p"]);
    devices.prepare(&claimant(&host, "p", "resourceClaimName")).await.unwrap();
    devices.release("p").await.unwrap();
    assert_eq!(driver.calls(), ["prepare u1", "unprepare u1"]);
}

#[tokio::test]
async fn health_v1_is_used_if_the_driver_registers_it() {
    let host = Host::new();
    let driver = FakeDriver::default();
    let devices = driver.kubelet(&host, "1").await;
    let to_v1alpha1 = |mut request: axum::extract::Request| {
        *request.uri_mut() = request.uri().path().replace("v1", "v1alpha1").parse().unwrap();
        request
    };
    let service = tower::util::MapRequest::new(DraResourceHealthServer::new(driver), to_v1alpha1);
    let router =
        Announcement(["DRAPlugin", DRIVER, "v1.DRAPlugin,v1alpha1.DRAResourceHealth,v1.DRAResourceHealth"])
            .routes()
            .into_axum_router()
            .route_service("/v1.DRAResourceHealth/{method}", service);

    let _server = host.serve("plugins_registry/dra.sock", router.into());
    registered(&devices).await;
}
