//! Stops all pods of a host where they are, so that they run again afterwards as after a reboot.

use anyhow::{Context, Result, ensure};
use proto::cri::runtime_service_client::RuntimeServiceClient;
use proto::cri::{
    Container, ContainerState, ListContainersRequest, PodSandboxState, StopContainerRequest,
    StopPodSandboxRequest,
};

use super::{POD_UID, connect, sandboxes};
use crate::cluster::eviction;
use crate::config::Component;
use crate::node::help_lacks;
use crate::node::host::Host;
use crate::progress::{Progress, Timeout};

const FLAG: &str = "--suspend-pods";
const STOPPING: &str = "Stopping the pods";

/// Stops the pods, and uninstalls the kubelet. They may take their grace periods in addition to `timeout`.
pub async fn stop_pods(host: &Host, timeout: Timeout) -> Result<()> {
    let containers = running(host).await?;
    let mut progress = Progress::new(eviction::with_grace(timeout, containers.iter().map(grace_period)));
    if !containers.is_empty()
        && let Err(error) = through_kubelet(host, &mut progress).await
    {
        progress.note(&format!("Warning: pods are stopped without their preStop hooks: {error:#}"));
    }

    host.supervisor.retain(|name| name != Component::Kubelet.name())?;
    progress.step(STOPPING, stop_remains(host)).await
}

/// Only the kubelet takes pods out of their Services, runs their hooks and stops their sidecars last.
async fn through_kubelet(host: &Host, progress: &mut Progress) -> Result<()> {
    let mut services = host.supervisor.installed()?.into_iter();
    let kubelet = services.find(|service| service.name == Component::Kubelet.name());
    let mut kubelet = kubelet.context("the kubelet is stopped already")?;
    ensure!(!help_lacks(&kubelet.binary, &["--help"], FLAG), "this host's kubelet lacks {FLAG}");
    let client = host.connect().await?;

    kubelet.arguments.retain(|argument| argument != FLAG);
    kubelet.arguments.push(FLAG.to_owned());
    host.supervisor.start_in_background(vec![kubelet]).await?;

    let stopped = async || {
        let count = running(host).await?.len();
        ensure!(count == 0, "{count} containers still run");
        // A pod that still counted as healthy would let its budget allow the next host's stop.
        let pods = eviction::pods_of(&client, &host.machine.name).await?;
        ensure!(!pods.iter().any(eviction::is_healthy), "the kubelet has not reported the stop");
        Ok(())
    };
    progress.until(STOPPING, stopped).await
}

/// Stops the containers that the kubelet has left, and then the sandboxes.
async fn stop_remains(host: &Host) -> Result<()> {
    let mut runtime = RuntimeServiceClient::new(connect(host).await?);
    let stops =
        running(host).await?.into_iter().map(|container| {
            let timeout = eviction::grace_seconds(grace_period(&container));
            let mut runtime = runtime.clone();
            async move {
                runtime.stop_container(StopContainerRequest { container_id: container.id, timeout }).await
            }
        });
    futures_util::future::try_join_all(stops).await?;

    for sandbox in sandboxes(host).await? {
        if sandbox.state == PodSandboxState::SandboxReady as i32 {
            runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: sandbox.id }).await?;
        }
    }
    Ok(())
}

async fn running(host: &Host) -> Result<Vec<Container>> {
    let mut runtime = RuntimeServiceClient::new(connect(host).await?);
    let mut containers =
        runtime.list_containers(ListContainersRequest::default()).await?.into_inner().containers;
    containers.retain(|container| {
        container.state == ContainerState::ContainerRunning as i32 && container.labels.contains_key(POD_UID)
    });
    Ok(containers)
}

fn grace_period(container: &Container) -> Option<i64> {
    container.annotations.get("io.kubernetes.pod.terminationGracePeriod")?.parse().ok()
}
