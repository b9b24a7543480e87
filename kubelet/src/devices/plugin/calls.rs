//! The calls to one device plugin.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::device_plugin::device_plugin_client::DevicePluginClient;
use proto::device_plugin::{
    AllocateRequest, ContainerAllocateRequest, ContainerPreferredAllocationRequest, DevicePluginOptions,
    Empty, ListAndWatchResponse, PreStartContainerRequest, PreferredAllocationRequest,
};
use tokio::net::UnixStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::devices::checkpoint::Allocation;
use crate::devices::sockets::call;

/// Some plugins register before they listen.
const DIAL: Duration = Duration::from_secs(10);
const DIAL_RETRY: Duration = Duration::from_millis(100);
const CALL: Duration = Duration::from_secs(30);

/// One registration of a plugin. Cheap to clone.
#[derive(Clone)]
pub(in crate::devices) struct Plugin {
    /// Where it listens.
    pub(super) socket: PathBuf,
    /// Cancelled when it is replaced or deregistered. Its address identifies the registration.
    pub(super) ended: Arc<CancellationToken>,
    client: DevicePluginClient<Channel>,
    options: DevicePluginOptions,
}

impl Plugin {
    /// Connects and asks for the plugin's options.
    pub(super) async fn connect(socket: PathBuf) -> Result<Self, String> {
        let deadline = Instant::now() + DIAL;
        while let Err(error) = UnixStream::connect(&socket).await {
            if Instant::now() >= deadline {
                return Err(format!("failed to dial device plugin: {}: {error}", socket.display()));
            }
            tokio::time::sleep(DIAL_RETRY).await;
        }
        let mut client = DevicePluginClient::new(crate::plugins::connect(&socket));
        let options = call(CALL, client.get_device_plugin_options(Empty {})).await;
        let options = options.map_err(|error| format!("failed to get device plugin options: {error}"))?;
        Ok(Self { socket, ended: Arc::default(), client, options })
    }

    /// Whether both are the same registration.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.ended, &other.ended)
    }

    /// The lists of its devices, one for each change.
    pub(super) async fn list_and_watch(&self) -> Result<Streaming<ListAndWatchResponse>, Status> {
        Ok(self.client.clone().list_and_watch(Empty {}).await?.into_inner())
    }

    /// The devices that the plugin would choose; none if it has no opinion.
    pub(in crate::devices) async fn preferred(
        &self,
        available: &BTreeSet<String>,
        must_include: &BTreeSet<String>,
        count: usize,
    ) -> Result<Vec<String>, String> {
        if !self.options.get_preferred_allocation_available {
            return Ok(Vec::new());
        }
        let container_requests = vec![ContainerPreferredAllocationRequest {
            available_device_ids: available.iter().cloned().collect(),
            must_include_device_ids: must_include.iter().cloned().collect(),
            allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
        }];
        let request = PreferredAllocationRequest { container_requests };
        let response = call(CALL, self.client.clone().get_preferred_allocation(request))
            .await
            .map_err(|error| format!("device plugin GetPreferredAllocation rpc failed with err: {error}"))?;
        Ok(response.container_responses.into_iter().next().unwrap_or_default().device_ids)
    }

    /// Has the plugin set devices up for one container.
    pub(in crate::devices) async fn allocate(
        &self,
        ids: BTreeSet<String>,
        boot_id: &str,
    ) -> Result<Allocation, String> {
        let container_requests = vec![ContainerAllocateRequest { device_ids: ids.iter().cloned().collect() }];
        let response =
            call(CALL, self.client.clone().allocate(AllocateRequest { container_requests })).await?;
        let edits = response.container_responses.into_iter().next();
        let edits = edits.ok_or("no containers return in allocation response")?.into();
        Ok(Allocation { ids, edits, boot_id: boot_id.to_owned(), pre_start: self.options.pre_start_required })
    }

    /// Tells the plugin that a container with these devices is about to start.
    pub(in crate::devices) async fn pre_start(&self, ids: &BTreeSet<String>) -> Result<(), String> {
        let request = PreStartContainerRequest { device_ids: ids.iter().cloned().collect() };
        let response = call(CALL, self.client.clone().pre_start_container(request)).await;
        response
            .map(drop)
            .map_err(|error| format!("device plugin PreStartContainer rpc failed with err: {error}"))
    }
}
