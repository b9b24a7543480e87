//! A host's container runtime: its own containerd, or one that the user runs. See docs/install/container-runtime.md.

pub mod cni;
pub mod exec;
pub mod images;
pub mod installed;
pub(crate) mod plugins;
pub mod snapshotters;

mod edits;
mod gvisor;
mod plan;
mod registries;
mod suspend;
mod write;

use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use proto::cri::runtime_service_client::RuntimeServiceClient;
use proto::cri::{
    ListPodSandboxRequest, PodSandbox, PodSandboxState, RemovePodSandboxRequest, StopPodSandboxRequest,
    VersionRequest,
};
use tonic::transport::{Channel, Endpoint};

pub(crate) use self::cni::plugin_directory as cni_directory;
pub use self::suspend::stop_pods;
pub use self::write::{is_current, read_config, refresh, restore_config, usable_handlers};
pub(super) use self::write::{validate, write_files};
use super::host::Host;
use super::services;
use super::supervisor::Supervisor;
use crate::cluster::generations::Feature;
use crate::files;
use crate::progress::Progress;

/// Where a node keeps its pause image, which containerd needs for every pod.
pub const PAUSE_ARCHIVE: &str = "/var/lib/windlass/images/pause.tar";
/// The name of that image.
pub const PAUSE_IMAGE: &str = "windlass.local/pause:1";
/// The configuration that containerd runs with, while it is being changed.
const IN_FORCE: &str = "/run/windlass/containerd-in-force.toml";
/// A kubelet sets this label on its sandboxes and containers. A runtime of the user's may have others.
const POD_UID: &str = "io.kubernetes.pod.uid";

/// The paths of a containerd.
#[derive(Clone, Copy, Debug)]
pub struct Containerd {
    pub config: &'static str,
    pub socket: &'static str,
    pub root: &'static str,
    pub state: &'static str,
    registries: &'static str,
}

impl Containerd {
    /// The paths in a lab that an earlier release created.
    pub(crate) const LAB: Self = Self {
        config: "/etc/containerd/config.toml",
        socket: "/run/containerd/containerd.sock",
        root: "/var/lib/containerd",
        state: "/run/containerd",
        registries: "/etc/containerd/certs.d",
    };
    /// The paths on a host, where the usual ones may be Docker's.
    const HOST: Self = Self {
        config: "/etc/windlass/containerd.toml",
        socket: "/run/windlass/containerd/containerd.sock",
        root: "/var/lib/windlass/containerd",
        state: "/run/windlass/containerd",
        registries: "/etc/windlass/registries",
    };

    /// The containerd that wladm runs on `host`; `None` on a witness, and if the user runs the runtime.
    pub fn on(host: &Host) -> Option<Self> {
        // A node keeps the paths that its images and containers are in.
        let is_earlier_lab = host.supervisor == Supervisor::Lab
            && !host.path(Self::HOST.config).exists()
            && (!host.cluster.defaults_to(Feature::HostPathsInLabs)
                || host.path(Self::LAB.root).join("io.containerd.grpc.v1.cri").exists());
        let own = if is_earlier_lab { Self::LAB } else { Self::HOST };
        (host.cluster.config.container_runtime_endpoint.is_none() && !host.settings.witness).then_some(own)
    }

    /// Whether the daemon runs a binary that has been deleted or replaced, as by a package upgrade.
    pub fn runs_replaced_binary(self) -> bool {
        let peer =
            UnixStream::connect(self.socket).ok().and_then(|one| getsockopt(&one, PeerCredentials).ok());
        let binary = peer.and_then(|peer| std::fs::read_link(format!("/proc/{}/exe", peer.pid())).ok());
        binary.is_some_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
    }
}

/// The CRI endpoint of `host`.
pub(crate) fn endpoint(host: &Host) -> String {
    match Containerd::on(host) {
        Some(containerd) => format!("unix://{}", containerd.socket),
        None => host.cluster.config.container_runtime_endpoint.clone().unwrap_or_default(),
    }
}

/// Runs `write`, and restarts the host's containerd if that changed its configuration. Returns whether it did.
pub fn restart_if_changed(host: &Host, write: impl FnOnce() -> Result<()>) -> Result<bool> {
    // Noted before the change, so that a run that is killed after it still restarts containerd the next time.
    let in_force = Path::new(IN_FORCE);
    if !in_force.exists() {
        files::write_secret(in_force, read_config(host)?.unwrap_or_default())?;
    }
    write()?;
    let is_installed = host.supervisor.observe()?.iter().any(|one| one.name == services::CONTAINERD);
    let restarts = is_installed && read_config(host)? != files::read_optional(in_force)?;
    if restarts {
        // The unit may be an earlier release's, without the environment file.
        let mut daemon = services::container_runtime(host);
        daemon.retain(|one| one.name == services::CONTAINERD);
        host.supervisor.start(&daemon)?;
        host.supervisor.restart(services::CONTAINERD)?;
    }
    files::remove(in_force)?;
    Ok(restarts)
}

/// Waits until the host's own containerd serves the CRI. It keeps running without if that plugin rejects its settings.
pub async fn wait_until_serving(host: &Host, progress: &mut Progress) -> Result<()> {
    if Containerd::on(host).is_none() {
        return Ok(());
    }
    let attempt = async || match RuntimeServiceClient::new(connect(host).await?)
        .version(VersionRequest::default())
        .await
    {
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(Err(anyhow!(
            "containerd did not load its CRI plugin, as happens with a snapshotter that this host lacks: \
                 look for \"failed to load plugin\" in {}",
            host.supervisor.log(services::CONTAINERD)
        ))),
        response => Ok(Ok(response.map(drop)?)),
    };
    progress.until("Waiting for the container runtime", attempt).await?
}

/// Stops and removes every pod of the runtime, for a reset.
pub async fn remove_pods(host: &Host) -> Result<()> {
    let mut runtime = RuntimeServiceClient::new(connect(host).await?);
    for sandbox in sandboxes(host).await? {
        let stopped =
            runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() }).await;
        // After a reboot without the API there is no CNI configuration, which containerd needs even for a dead sandbox.
        // Its record goes with the state of our own containerd.
        if stopped.is_err()
            && sandbox.state != PodSandboxState::SandboxReady as i32
            && Containerd::on(host).is_some()
        {
            continue;
        }
        stopped?;
        runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox.id }).await?;
    }
    Ok(())
}

async fn sandboxes(host: &Host) -> Result<Vec<PodSandbox>> {
    let mut runtime = RuntimeServiceClient::new(connect(host).await?);
    let mut sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    sandboxes.retain(|sandbox| Containerd::on(host).is_some() || sandbox.labels.contains_key(POD_UID));
    Ok(sandboxes)
}

async fn connect(host: &Host) -> Result<Channel> {
    let endpoint = endpoint(host);
    let channel = Endpoint::from_shared(endpoint.clone())?.connect().await;
    channel.with_context(|| format!("cannot connect to the container runtime at {endpoint}"))
}

#[cfg(test)]
mod tests;
