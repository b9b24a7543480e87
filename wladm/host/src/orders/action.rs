//! What a host does for a rollout or for `wladm apply`: it runs the command that an administrator would run there.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Command;

use super::staging::{Manifest, Staging};
use super::transfer;
use crate::config::{ClusterConfig, PodNetwork};
use crate::health::verify;
use crate::node::host::Host;
use crate::node::preflight::Proposal;
use crate::operation::{self, Holder};
use crate::progress::{Progress, Timeout};

const RUN: &str = "/run/windlass";
const LOCK: &str = "/run/windlass/action.lock";
/// Timeout for a host to pass its checks before a change. One that does not is not held to them afterwards.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ERROR_LINES: usize = 50;

/// A step on one host. Each can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    Ping,
    /// Fails if the host could not run this pod network.
    TryPodNetwork(PodNetwork),
    /// Fails if a new value of `config` does not suit the host. `hosts` has the names of all.
    TryConfig {
        config: Box<ClusterConfig>,
        hosts: Vec<String>,
    },
    /// Stages the release for the host's architecture.
    Fetch {
        releases: Vec<Manifest>,
        server: SocketAddr,
    },
    /// Verifies the staged release, and runs its `wladm upgrade` with these flags.
    Upgrade {
        releases: Vec<Manifest>,
        flags: Vec<String>,
    },
    /// Fails if the host runs `only_from` and cannot roll back.
    CheckRollBack {
        only_from: Running,
    },
    /// Runs `wladm upgrade --rollback`, unless the host runs another release than `only_from`.
    RollBack {
        only_from: Option<Running>,
    },
    /// Runs `wladm config apply`.
    Configure {
        config: Option<Box<ClusterConfig>>,
    },
}

/// The release that a host runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Running {
    pub version: Vec<u64>,
    pub manifest: Manifest,
}

impl Action {
    /// The word for it in progress output.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Ping => "Contacting",
            Self::CheckRollBack { .. } | Self::TryPodNetwork(_) | Self::TryConfig { .. } => "Checking",
            Self::Fetch { .. } => "Sending the binaries to",
            Self::Upgrade { .. } => "Upgrading",
            Self::RollBack { .. } => "Rolling back",
            Self::Configure { .. } => "Configuring",
        }
    }

    /// Performs the action on this host. Returns whether it may have changed what runs.
    pub async fn perform(&self, timeout: Timeout) -> Result<bool> {
        let host = Host::open()?;
        match self {
            Self::Ping => Ok(false),
            Self::TryPodNetwork(backend) => {
                let mut host = host;
                host.cluster.config.pod_network = *backend;
                crate::node::preflight::pod_network(&host).report(&Progress::new(timeout)).map(|()| false)
            }
            Self::TryConfig { config, hosts } => {
                let present = Proposal::of(&host, Some(&host.cluster.config));
                let proposal = Proposal { config: (**config).clone(), hosts: hosts.clone(), ..present };
                proposal.examine()?.report(&Progress::new(timeout)).map(|()| false)
            }
            Self::Fetch { releases, server } => {
                let server = host.reachable(*server).await;
                transfer::fetch(server, &Staging::open()?, Manifest::for_this_host(releases)?).await?;
                Ok(false)
            }
            Self::Upgrade { releases, flags } => {
                upgrade(&host, Manifest::for_this_host(releases)?, flags, timeout).await
            }
            Self::CheckRollBack { only_from } => {
                if only_from.is_same(&Running::of(&host)?) {
                    crate::releases::ensure_can_roll_back(&host)?;
                }
                Ok(false)
            }
            Self::RollBack { only_from: Some(release) } if !release.is_same(&Running::of(&host)?) => {
                Ok(false)
            }
            Self::RollBack { .. } => roll_back(&host, timeout).await.map(|()| true),
            Self::Configure { config } => {
                let worked = check(BASELINE_TIMEOUT).await.is_ok();
                let backend = installed_backend(&host);
                let file = config.as_deref().map(|config| config_file(&config.to_yaml()?)).transpose()?;
                let path = file.as_ref().map(|file| file.path());
                run(wladm(&host.wladm, &["config", "apply"], timeout).args(path)).await?;
                // Hosts with different backends do not reach each other's pods.
                if worked && backend == installed_backend(&host) {
                    check(Duration::from_secs(timeout.timeout)).await?;
                } else {
                    // A round also updates the agent's report that the host is configured.
                    let _ = crate::health::socket::request(&host).await;
                }
                Ok(true)
            }
        }
    }
}

impl Running {
    pub fn of(host: &Host) -> Result<Self> {
        let version = crate::command::run(&host.wladm.to_string_lossy(), &["--version"])?;
        Ok(Self { version: crate::node::release::version(&version), manifest: Manifest::running(host)? })
    }

    /// Builds for different architectures can only be compared by their versions.
    fn is_same(&self, other: &Self) -> bool {
        self.version == other.version
            && (self.manifest.architecture != other.manifest.architecture
                || self.manifest.runs_as(&other.manifest))
    }
}

async fn upgrade(host: &Host, release: &Manifest, flags: &[String], timeout: Timeout) -> Result<bool> {
    let staged = Staging::open()?.verified_wladm(release)?;
    let worked = check(BASELINE_TIMEOUT).await.is_ok();
    run(Command::new(staged).args(["upgrade", "--handed-over"]).args(flags)).await?;
    let upgraded = Host::open()?;
    let has_changed = upgraded.binaries != host.binaries;
    if has_changed
        && worked
        && let Err(error) = check(Duration::from_secs(timeout.timeout)).await
    {
        roll_back(&upgraded, timeout).await.with_context(|| format!("{error:#}\nThe rollback failed too"))?;
        bail!("{error:#}\nRolled back: {} runs its previous release again.", host.machine.name);
    }
    Ok(has_changed)
}

fn installed_backend(host: &Host) -> Option<String> {
    let mut flags = host.supervisor.installed().ok()?.into_iter().flat_map(|service| service.arguments);
    flags.find(|flag| flag.starts_with("--pod-network="))
}

async fn roll_back(host: &Host, timeout: Timeout) -> Result<()> {
    run(&mut wladm(&host.wladm, &["upgrade", "--rollback"], timeout)).await.map(drop)
}

/// Waits until the store, the pod network, a Service and DNS work on this host.
pub async fn check(limit: Duration) -> Result<()> {
    let mut progress = Progress::new(Timeout { timeout: limit.as_secs() });
    verify::verify(&Host::open()?, &mut progress, limit).await.context("the host no longer passes its checks")
}

/// Waits for a running step, so that no inspection sees half of it, and excludes others while the file is open.
pub async fn lock(timeout: Timeout) -> Result<File> {
    let file = fs::create_dir_all(RUN).and_then(|()| File::create(LOCK));
    let file = file.with_context(|| format!("cannot open {LOCK}"))?;

    if file.try_lock().is_err() {
        let other = operation::holder_of_host()?.filter(|holder| Some(holder) != Holder::current());
        let other = other.map_or("another run".to_owned(), |holder| holder.to_string());
        let attempt =
            async || file.try_lock().map_err(|_| anyhow!("another command is changing the cluster"));
        Progress::new(timeout).until(&format!("Waiting for a step of {other}"), attempt).await?;
    }
    Ok(file)
}

/// Writes a configuration to a private file in memory, which is removed on drop.
pub fn config_file(yaml: &str) -> Result<tempfile::NamedTempFile> {
    let mut file = tempfile::NamedTempFile::new_in(RUN)?;
    file.write_all(yaml.as_bytes())?;
    Ok(file)
}

/// A wladm command with its `--timeout`.
pub fn wladm(binary: &Path, arguments: &[&str], timeout: Timeout) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments).arg(format!("--timeout={}", timeout.timeout));
    command
}

/// Runs a command and returns its standard output. It runs to its end even if nobody reads the progress any more.
pub async fn run(command: &mut Command) -> Result<String> {
    Holder::pass_to(command)?;
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child =
        child.with_context(|| format!("cannot run {}", command.as_std().get_program().display()))?;
    let stderr = child.stderr.take().expect("standard error is piped");
    let (error, output) = tokio::join!(relay(stderr, ""), child.wait_with_output());
    let output = output?;
    ensure!(output.status.success(), error.unwrap_or_else(|| output.status.to_string()));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Prints a command's progress after `prefix`, and returns the error message with which wladm ends, if any.
pub async fn relay(stderr: impl AsyncRead + Unpin, prefix: &str) -> Option<String> {
    let (mut lines, mut error) = (BufReader::new(stderr).split(b'\n'), Vec::new());
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        match line.strip_prefix("wladm: ") {
            None if error.is_empty() => crate::terminal::note(&format!("{prefix}{line}")),
            first if error.len() < MAX_ERROR_LINES => error.push(first.unwrap_or(&line).to_owned()),
            _ => {}
        }
    }
    (!error.is_empty()).then(|| error.join("\n"))
}
