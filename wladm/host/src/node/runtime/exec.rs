//! Runs a command in a pod's container through the CRI, which needs neither the API server nor the kubelet.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use proto::cri::runtime_service_client::RuntimeServiceClient;
use proto::cri::{ContainerState, ExecSyncRequest, ListContainersRequest};
use tokio::time::timeout;
use tonic::Code;

use super::{connect, sandboxes};
use crate::node::host::Host;

const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the runtime has to kill a command after its timeout.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// A command with more output counts as failed. All pods of a node may be running one at the same time.
const MAX_RESPONSE_BYTES: usize = 512 << 10;
const MAX_STDERR_BYTES: usize = 512;

/// What this node has of a container.
#[derive(Clone, Debug, PartialEq)]
pub enum Presence {
    Running {
        id: String,
    },
    /// The kubelet may yet start it.
    NotRunning,
    PodGone,
}

/// How a command ended.
pub struct Exit {
    pub code: i32,
    /// The end of its standard error.
    pub stderr: String,
}

/// The calls to the container runtime.
pub trait Exec {
    /// Looks only in the pod with this UID, never in a successor of the same name.
    fn find(&self, pod_uid: &str, container: &str) -> impl Future<Output = Result<Presence>> + Send;

    /// The runtime kills the command after `limit`, but not its children.
    fn exec(
        &self,
        id: &str,
        command: &[String],
        limit: Duration,
    ) -> impl Future<Output = Result<Exit>> + Send;
}

impl Exec for Host {
    async fn find(&self, pod_uid: &str, container: &str) -> Result<Presence> {
        let found = timeout(LIST_TIMEOUT, find(self, pod_uid, container)).await;
        found.map_err(|_| anyhow!("the container runtime did not respond"))?
    }

    async fn exec(&self, id: &str, command: &[String], limit: Duration) -> Result<Exit> {
        // The CRI counts whole seconds, and takes 0 for no limit.
        let seconds = i64::try_from(limit.as_millis().div_ceil(1000))?.max(1);
        let request =
            ExecSyncRequest { container_id: id.to_owned(), cmd: command.to_vec(), timeout: seconds };
        let mut runtime =
            RuntimeServiceClient::new(connect(self).await?).max_decoding_message_size(MAX_RESPONSE_BYTES);

        let response = match timeout(limit + KILL_TIMEOUT, runtime.exec_sync(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) if status.code() != Code::DeadlineExceeded => bail!("{}", status.message()),
            _ => bail!("it timed out after {seconds} s"),
        };

        let tail = &response.stderr[response.stderr.len().saturating_sub(MAX_STDERR_BYTES)..];
        Ok(Exit { code: response.exit_code, stderr: String::from_utf8_lossy(tail).into_owned() })
    }
}

async fn find(host: &Host, pod_uid: &str, name: &str) -> Result<Presence> {
    let mut own = sandboxes(host).await?;
    own.retain(|sandbox| sandbox.metadata.as_ref().is_some_and(|metadata| metadata.uid == pod_uid));

    // After a reboot, a pod may be between two sandboxes.
    let directory = host.path(host.cluster.config.kubelet_root()).join("pods").join(pod_uid);
    if own.is_empty() && !directory.try_exists()? {
        return Ok(Presence::PodGone);
    }

    let mut runtime = RuntimeServiceClient::new(connect(host).await?);
    let containers = runtime.list_containers(ListContainersRequest::default()).await?.into_inner().containers;
    let running = containers.into_iter().find(|container| {
        container.state == ContainerState::ContainerRunning as i32
            && own.iter().any(|sandbox| sandbox.id == container.pod_sandbox_id)
            && container.metadata.as_ref().is_some_and(|metadata| metadata.name == name)
    });
    Ok(running.map_or(Presence::NotRunning, |container| Presence::Running { id: container.id }))
}
