//! Calls to one CSI driver's Node service.

use std::error::Error as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prometheus::HistogramVec;
use proto::csi::NodeGetCapabilitiesRequest;
use proto::csi::node_client::NodeClient;
use proto::csi::node_service_capability::{Type, rpc};
use thiserror::Error;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::error::{OperationError, redact};
use crate::host::grpc;

const TIMEOUT: Duration = Duration::from_secs(120);

static SECONDS: LazyLock<HistogramVec> = LazyLock::new(|| {
    process::series::histograms(
        "csi_operations_seconds",
        "Duration of calls to CSI drivers.",
        &["driver_name", "method_name", "grpc_status_code", "migrated"],
        &[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0],
    )
});

/// A call that failed.
#[derive(Clone, Debug, Error)]
#[error("{call} failed: rpc error: code = {code:?} desc = {message}")]
pub(super) struct CallError {
    call: &'static str,
    pub(super) code: Code,
    message: String,
    /// Whether the driver is known to have stopped working on it. Otherwise it may still take effect.
    pub(super) is_final: bool,
}

impl CallError {
    /// Removes the request's secrets, which a driver may quote with a failed mount command.
    pub(super) fn without<'a>(self, secrets: impl Iterator<Item = &'a String>) -> Self {
        // A value may be JSON or a file, of which the driver quotes one string or line.
        let parts = secrets.flat_map(|secret| secret.split(['"', '\n']).chain([secret.as_str()]));
        Self { message: redact(self.message, parts), ..self }
    }
}

impl From<CallError> for OperationError {
    fn from(error: CallError) -> Self {
        Self::Other(Box::new(error))
    }
}

/// A driver's node service capabilities.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capabilities {
    pub(super) stage: bool,
    pub(super) stats: bool,
    pub(super) expand: bool,
    pub(super) single_node_multi_writer: bool,
    pub(super) mount_group: bool,
}

/// A connection to a driver. Cheap to clone.
#[derive(Clone)]
pub(super) struct Driver {
    name: String,
    channel: Channel,
}

impl Driver {
    pub(super) fn new(name: &str, endpoint: &Path) -> Self {
        Self { name: name.to_owned(), channel: grpc::connect(endpoint) }
    }

    pub(super) fn client(&self) -> NodeClient<Channel> {
        NodeClient::new(self.channel.clone())
    }

    pub(super) async fn capabilities(&self) -> Result<Capabilities, CallError> {
        let request = request(NodeGetCapabilitiesRequest {});
        let response = self.call("NodeGetCapabilities", self.client().node_get_capabilities(request)).await?;
        let has = |wanted: rpc::Type| {
            let mut types = response.capabilities.iter().filter_map(|capability| capability.r#type);
            types.any(|Type::Rpc(rpc)| rpc.r#type() == wanted)
        };
        Ok(Capabilities {
            stage: has(rpc::Type::StageUnstageVolume),
            stats: has(rpc::Type::GetVolumeStats),
            expand: has(rpc::Type::ExpandVolume),
            single_node_multi_writer: has(rpc::Type::SingleNodeMultiWriter),
            mount_group: has(rpc::Type::VolumeMountGroup),
        })
    }

    /// Waits for the response, within the time limit.
    pub(super) async fn call<T>(
        &self,
        name: &'static str,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CallError> {
        let start_time = Instant::now();
        let response = grpc::within(TIMEOUT, call).await;
        let code = match response.as_ref().map_err(Status::code) {
            Ok(_) => "OK".to_owned(),
            Err(Code::Cancelled) => "Canceled".to_owned(),
            Err(code) => format!("{code:?}"),
        };
        let labels = [self.name.as_str(), &format!("/csi.v1.Node/{name}"), &code, "false"];
        SECONDS.with_label_values(&labels).observe(start_time.elapsed().as_secs_f64());
        response.map_err(|status| {
            let code = status.code();
            let is_transient = matches!(
                code,
                Code::Cancelled
                    | Code::DeadlineExceeded
                    | Code::Unavailable
                    | Code::ResourceExhausted
                    | Code::Aborted
            );
            // A status with a source comes from the connection, not from the driver.
            let is_final = !is_transient && status.source().is_none();
            CallError { call: name, code, message: status.message().to_owned(), is_final }
        })
    }
}

/// Wraps a message in a request that carries the call's deadline.
pub(super) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(TIMEOUT);
    request
}
