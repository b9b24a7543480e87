//! The device plugin. A container gets `/dev/ID` for each device, and their IDs in `TEST_DEVICES`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use proto::device_plugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use proto::device_plugin::registration_client::RegistrationClient;
use proto::device_plugin::{
    AllocateRequest, AllocateResponse, ContainerAllocateResponse, Device, DevicePluginOptions, DeviceSpec,
    Empty, ListAndWatchResponse, PreStartContainerRequest, PreStartContainerResponse,
    PreferredAllocationRequest, PreferredAllocationResponse, RegisterRequest,
};
use tokio_stream::wrappers::WatchStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::{DEVICES, HOST_DEVICE, Reply, Unhealthy, serve};

const DIRECTORY: &str = "/var/lib/kubelet/device-plugins";
const POLL: Duration = Duration::from_millis(100);

struct Plugin(Unhealthy);

/// Registers, and again whenever a new kubelet has removed the plugin's socket, which it returns.
pub(crate) fn start(resource: &str, unhealthy: Unhealthy) -> PathBuf {
    let endpoint = format!("{}.sock", resource.replace('/', "-"));
    let socket = Path::new(DIRECTORY).join(&endpoint);
    let request = RegisterRequest {
        version: "v1beta1".to_owned(),
        endpoint,
        resource_name: resource.to_owned(),
        options: None,
    };
    let own = socket.clone();
    tokio::spawn(async move {
        loop {
            match register(&own, request.clone(), unhealthy.clone()).await {
                Ok(()) => {
                    while own.exists() {
                        tokio::time::sleep(POLL).await;
                    }
                }
                Err(error) => eprintln!("cannot register: {error:#}"),
            }
            tokio::time::sleep(POLL).await;
        }
    });
    socket
}

async fn register(socket: &Path, request: RegisterRequest, unhealthy: Unhealthy) -> Result<()> {
    serve(socket, Routes::new(DevicePluginServer::new(Plugin(unhealthy))))?;
    let kubelet =
        tonic::transport::Endpoint::try_from(format!("unix://{DIRECTORY}/kubelet.sock"))?.connect().await?;
    RegistrationClient::new(kubelet).register(request).await?;
    println!("registered");
    Ok(())
}

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    type ListAndWatchStream = BoxStream<'static, Result<ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Reply<DevicePluginOptions> {
        Ok(DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: false }.into())
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Reply<Self::ListAndWatchStream> {
        let lists = WatchStream::new(self.0.clone()).map(|unhealthy| {
            let health = |id| if unhealthy.contains(id) { "Unhealthy" } else { "Healthy" }.to_owned();
            let devices = DEVICES.map(|id| Device { id: id.to_owned(), health: health(id), topology: None });
            Ok(ListAndWatchResponse { devices: devices.into() })
        });
        Ok(Response::new(lists.boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<PreferredAllocationRequest>,
    ) -> Reply<PreferredAllocationResponse> {
        Err(Status::unimplemented("this plugin has no preference"))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Reply<AllocateResponse> {
        let responses = request.into_inner().container_requests.into_iter().map(|container| {
            let ids = container.device_ids.join(",");
            println!("allocate {ids}");
            let node = |id| DeviceSpec {
                container_path: format!("/dev/{id}"),
                host_path: HOST_DEVICE.to_owned(),
                permissions: "rw".to_owned(),
            };
            ContainerAllocateResponse {
                envs: [("TEST_DEVICES".to_owned(), ids)].into(),
                devices: container.device_ids.iter().map(node).collect(),
                ..ContainerAllocateResponse::default()
            }
        });
        Ok(AllocateResponse { container_responses: responses.collect() }.into())
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> Reply<PreStartContainerResponse> {
        println!("pre-start {}", request.into_inner().device_ids.join(","));
        Ok(PreStartContainerResponse {}.into())
    }
}
