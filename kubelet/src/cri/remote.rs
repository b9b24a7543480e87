//! The CRI client on a Unix socket, with a timeout and metrics for each call. Upstream: `remoteRuntimeService`.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::StreamExt;
use proto::cri;
use proto::cri::image_service_client::ImageServiceClient;
use proto::cri::runtime_service_client::RuntimeServiceClient;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::per_pod::PerPodLister;
use super::{CriFuture, CriResult, Events, RuntimeError};
use crate::metrics;

/// The timeout of read-only calls.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of calls that create or remove processes, networks or filesystems.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);
/// The largest response that is accepted; lists can have thousands of containers.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or_default())
}

/// Declares the trait and its implementation over gRPC, one line a call.
macro_rules! runtime {
    ($($(#[$doc:meta])+ $service:ident.$call:ident($request:ident) -> $response:ident within $limit:expr $(, split by $lister:ident)?;)+) => {
        /// The CRI v1 calls that the kubelet makes. Each defaults to `Unimplemented`.
        pub(crate) trait Runtime: Send + Sync + 'static {
            $(
                $(#[$doc])+
                fn $call(&self, _request: cri::$request) -> CriFuture<'_, cri::$response> {
                    unsupported(stringify!($call))
                }
            )+
            /// Streams container events, if the runtime supports that.
            fn events(&self) -> CriFuture<'_, Events> {
                unsupported("events")
            }
        }

        impl Runtime for RemoteRuntime {
            $(
                fn $call(&self, request: cri::$request) -> CriFuture<'_, cri::$response> {
                    let limit: fn(&cri::$request) -> Duration = $limit;
                    let call = move |request: cri::$request| {
                        let mut service = self.$service.clone();
                        async move {
                            let span = span(stringify!($service), stringify!($request));
                            let (limit, mut request) = (limit(&request), tonic::Request::new(request));
                            span.inject(request.metadata_mut().as_mut());
                            let result = call_with_timeout(stringify!($call), limit, service.$call(request)).await;
                            result.inspect_err(|error| span.fail(error))
                        }
                    };
                    $(let call = move |request: cri::$request| self.$lister.list(request, call);)?
                    Box::pin(call(request))
                }
            )+
            fn events(&self) -> CriFuture<'_, Events> {
                let mut service = self.runtime.clone();
                Box::pin(async move {
                    // No timeout: the response begins only with the first event.
                    let response = service.get_container_events(cri::GetEventsRequest {}).await?;
                    Ok(response.into_inner().map(|event| event.map_err(RuntimeError::from)).boxed())
                })
            }
        }
    };
}

runtime! {
    /// Name and version of the runtime.
    runtime.version(VersionRequest) -> VersionResponse within |_| READ_TIMEOUT;
    /// Whether runtime and network are ready.
    runtime.status(StatusRequest) -> StatusResponse within |_| READ_TIMEOUT;
    /// Which cgroup driver the runtime uses.
    runtime.runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse within |_| READ_TIMEOUT;
    /// Creates and starts a sandbox: the pod's namespaces and network.
    runtime.run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse within |_| WRITE_TIMEOUT * 2;
    /// Stops a sandbox's processes and releases its IP address.
    runtime.stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse within |_| WRITE_TIMEOUT;
    /// Removes a stopped sandbox with its containers.
    runtime.remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse within |_| WRITE_TIMEOUT;
    /// State and addresses of a sandbox.
    runtime.pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse within |_| READ_TIMEOUT;
    /// All sandboxes that match.
    runtime.list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse within |_| READ_TIMEOUT, split by per_pod;
    /// Creates a container in a sandbox.
    runtime.create_container(CreateContainerRequest) -> CreateContainerResponse within |_| WRITE_TIMEOUT;
    /// Starts a created container.
    runtime.start_container(StartContainerRequest) -> StartContainerResponse within |_| WRITE_TIMEOUT;
    /// Stops a container: a signal, then SIGKILL after the timeout. Returns once it has exited.
    runtime.stop_container(StopContainerRequest) -> StopContainerResponse within |request| seconds(request.timeout) + WRITE_TIMEOUT;
    /// Changes the cgroup settings of a container; those that are zero or empty stay.
    runtime.update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse within |_| WRITE_TIMEOUT;
    /// Notifies the runtime that the pod's cgroup has new settings.
    runtime.update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest) -> UpdatePodSandboxResourcesResponse within |_| READ_TIMEOUT;
    /// Removes a container.
    runtime.remove_container(RemoveContainerRequest) -> RemoveContainerResponse within |_| WRITE_TIMEOUT;
    /// All containers that match.
    runtime.list_containers(ListContainersRequest) -> ListContainersResponse within |_| READ_TIMEOUT, split by per_pod;
    /// State of a container.
    runtime.container_status(ContainerStatusRequest) -> ContainerStatusResponse within |_| READ_TIMEOUT;
    /// Makes the runtime reopen a log file that was rotated.
    runtime.reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse within |_| READ_TIMEOUT;
    /// Runs a command in a container and waits for it; with a timeout of 0, until the call is cancelled.
    runtime.exec_sync(ExecSyncRequest) -> ExecSyncResponse within |request| match request.timeout {
        0 => Duration::MAX,
        limit => seconds(limit) + READ_TIMEOUT,
    };
    /// Returns the streaming URL of a new command.
    runtime.exec(ExecRequest) -> ExecResponse within |_| READ_TIMEOUT;
    /// Returns the streaming URL of a container's standard streams.
    runtime.attach(AttachRequest) -> AttachResponse within |_| READ_TIMEOUT;
    /// Returns the streaming URL of a sandbox's ports.
    runtime.port_forward(PortForwardRequest) -> PortForwardResponse within |_| READ_TIMEOUT;
    /// Resource usage of the matching containers.
    runtime.list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse within |_| READ_TIMEOUT, split by per_pod;
    /// Writes an archive of a running container's state.
    runtime.checkpoint_container(CheckpointContainerRequest) -> CheckpointContainerResponse within |request| seconds(request.timeout) + READ_TIMEOUT;
    /// All images.
    images.list_images(ListImagesRequest) -> ListImagesResponse within |_| READ_TIMEOUT;
    /// One image, or none if it is not present.
    images.image_status(ImageStatusRequest) -> ImageStatusResponse within |_| READ_TIMEOUT;
    /// Pulls an image, until the call is cancelled.
    images.pull_image(PullImageRequest) -> PullImageResponse within |_| Duration::MAX;
    /// Removes an image.
    images.remove_image(RemoveImageRequest) -> RemoveImageResponse within |_| WRITE_TIMEOUT;
    /// How much space images take, and where.
    images.image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse within |_| READ_TIMEOUT;
}

/// A CRI v1 runtime. Connects with the first call and again whenever the connection is lost.
#[derive(Debug)]
pub(crate) struct RemoteRuntime {
    per_pod: PerPodLister,
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

impl RemoteRuntime {
    /// A client of the runtime at `socket`. `pods_directory` has an entry for each pod UID. Needs tokio.
    pub(crate) fn new(socket: PathBuf, pods_directory: PathBuf) -> Self {
        let channel = crate::host::grpc::connect(socket);
        Self {
            per_pod: PerPodLister::new(pods_directory),
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES),
            images: ImageServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES),
        }
    }
}

/// The span of a call, named as its gRPC method.
fn span(client: &str, request_type: &str) -> telemetry::Span {
    let service = if client == "images" { "Image" } else { "Runtime" };
    telemetry::Span::client(format_args!(
        "runtime.v1.{service}Service/{}",
        request_type.trim_end_matches("Request")
    ))
}

async fn call_with_timeout<T>(
    name: &str,
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> CriResult<T> {
    let start_time = Instant::now();
    let response = match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map(Response::into_inner).map_err(RuntimeError::from),
        Err(_) => Err(RuntimeError {
            code: Code::DeadlineExceeded,
            message: format!("the runtime did not respond within {} s", limit.as_secs()),
        }),
    };
    metrics::OPERATIONS.with_label_values(&[name]).inc();
    metrics::OPERATION_SECONDS.with_label_values(&[name]).observe(start_time.elapsed().as_secs_f64());
    if response.is_err() {
        metrics::OPERATION_ERRORS.with_label_values(&[name]).inc();
    }
    response
}

fn unsupported<T>(call: &str) -> CriFuture<'static, T> {
    let error = RuntimeError { code: Code::Unimplemented, message: format!("{call} is not supported") };
    Box::pin(async { Err(error) })
}
