//! The upgrade of a lab node that the first release booted. Its init starts fixed paths with fixed flags, so each
//! new binary is bind-mounted over the old path in the node's mount namespace, until the node's next boot.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::future::LocalBoxFuture;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::rollout::{Rollout, Services};
use super::{Options, builds, checks};
use crate::config::Component;
use crate::files;
use crate::format::Format;
use crate::node::host::Host;
use crate::node::supervisor::ServiceHealth;
use crate::node::supervisor::lab::{LOGS, ServiceReport, State};
use crate::node::{Binaries, Service, services};
use crate::progress::Progress;

const FORMAT: Format = Format { name: "mounted binaries", version: 1 };
/// Time from SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running node, as seen from outside.
pub struct Node<'a> {
    /// The process ID of its init.
    pub init: i32,
    /// The file that records which binaries are mounted in the node.
    pub record: PathBuf,
    /// The directory of the node's own `etc`, `var/lib` and `var/log`.
    pub root: PathBuf,
    /// Returns what the node's init reports.
    pub reports: &'a (dyn Fn() -> Option<Vec<ServiceReport>> + Sync),
    /// The process ID of a service that runs.
    pub process: &'a (dyn Fn(&str) -> Option<i32> + Sync),
}

/// The contents of `binaries.json`. Once the node has booted again it has host state, and this is no longer read.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The paths that the init starts.
    booted: Binaries,
    /// The binaries that were last known to run.
    running: Binaries,
    /// Whether an upgrade has begun and not ended, so that any service may run either binary.
    is_interrupted: bool,
}

/// The services of a node whose init starts the paths in `booted`.
struct MountedServices<'a> {
    node: &'a Node<'a>,
    booted: Vec<Service>,
}

/// Moves `node` to the binaries `new`, and returns the message for the user. `host` has credentials for it.
pub fn upgrade(node: &Node<'_>, host: Host, new: &Binaries, options: Options) -> Result<String> {
    on_thread(|| {
        // The health endpoints listen on the node's loopback.
        enter(node.init, "net", CloneFlags::CLONE_NEWNET)?;
        crate::block_on(run(node, host, new, options))
    })
}

async fn run(node: &Node<'_>, mut host: Host, new: &Binaries, options: Options) -> Result<String> {
    let mut record = match files::read_optional(&node.record)? {
        Some(text) => FORMAT.decode(text.as_bytes(), &node.record.to_string_lossy())?,
        None => {
            Record { booted: host.binaries.clone(), running: host.binaries.clone(), is_interrupted: false }
        }
    };
    host.binaries = record.running.clone();
    let upgraded = Host { binaries: new.clone(), ..host.clone() };
    checks::binaries(&upgraded)?;
    let booted = components(&Host { binaries: record.booted.clone(), ..host.clone() });
    let (earlier, wanted, mounted) =
        (components(&host), components(&upgraded), MountedServices { node, booted });
    let mut progress = Progress::new(options.timeout);
    let mut rollout = Rollout::new(&host, &mounted, options, &mut progress);
    let name = &host.machine.name;
    let runs = |binaries: &Binaries| format!("{name} runs the binaries in {}", binaries.directory.display());

    if !record.is_interrupted {
        if record.running == *new {
            builds::publish(&host).await?;
            return Ok(format!("Nothing to do: {}.", runs(new)));
        }
        rollout.prepare(&earlier, new).await?;
    }
    record.is_interrupted = true;
    record.save(&node.record)?;
    if let Err(failure) = rollout.roll_forward(&upgraded, &earlier, &wanted).await {
        let failure = format!("the upgrade of {name} failed: {failure:#}");
        let undo = async {
            rollout.roll_back(&earlier).await?;
            let health = rollout.confirm(&earlier).await;
            record.is_interrupted = false;
            record.save(&node.record)?;
            health.and(builds::publish(&host).await)
        };
        match undo.await {
            Ok(()) => bail!("{failure}\nRolled back: {} again.", runs(&host.binaries)),
            Err(error) => bail!("{failure}\nThe rollback failed too: {error:#}"),
        }
    }
    Record { running: new.clone(), is_interrupted: false, ..record }.save(&node.record)?;
    builds::publish(&upgraded).await?;
    Ok(format!("{}. New flags and the agent come with its next boot.", runs(new)))
}

/// The services to replace. Only names and binaries count: the init keeps the first release's flags.
fn components(host: &Host) -> Vec<Service> {
    // The node's init cannot add a service; the ingress comes with its next boot.
    let replaceable = services::components(host).filter(|component| Component::ALL.contains(component));
    replaceable.map(|component| services::component(host, component)).collect()
}

impl Record {
    fn save(&self, path: &Path) -> Result<()> {
        files::write_public(path, FORMAT.encode(self)?).map(drop)
    }
}

impl MountedServices<'_> {
    /// What the init starts for `service`.
    fn path(&self, service: &Service) -> Result<&Path> {
        let booted = self.booted.iter().find(|one| one.name == service.name);
        Ok(&booted.with_context(|| format!("the node has no {}", service.name))?.binary)
    }

    /// The path of a file that exists while a process may be older than the mount at its path.
    fn marker(&self, service: &Service) -> PathBuf {
        self.node.record.with_extension(&service.name)
    }

    fn in_mount_namespace<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let init = self.node.init;
        on_thread(move || {
            unshare(CloneFlags::CLONE_FS)?;
            enter(init, "mnt", CloneFlags::CLONE_NEWNS)?;
            work()
        })
    }

    async fn restart(&self, name: &str) -> Result<()> {
        let Some(pid) = (self.node.process)(name) else { return Ok(()) };
        let (started, state) = (Instant::now(), self.state(name)?);
        // An error means that the process has exited.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        while state != State::Waiting && self.state(name)? == state {
            if started.elapsed() > STOP_TIMEOUT {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            ensure!(started.elapsed() < STOP_TIMEOUT * 2, "{name} does not exit");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn state(&self, name: &str) -> Result<State> {
        let report = self.reports()?.into_iter().find(|one| one.name == name);
        Ok(report.with_context(|| format!("the node has no {name}"))?.state)
    }

    fn reports(&self) -> Result<Vec<ServiceReport>> {
        (self.node.reports)().context("the node has stopped")
    }
}

impl Services for MountedServices<'_> {
    fn is_installed(&self, service: &Service) -> Result<bool> {
        let identity = |path: &Path| fs::metadata(path).map(|data| (data.dev(), data.ino())).ok();
        let path = self.path(service)?;
        let inside = self.in_mount_namespace(|| Ok(identity(path)))?;
        Ok(!self.marker(service).exists() && inside == identity(&service.binary))
    }

    fn install<'a>(&'a self, service: &'a Service) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if self.is_installed(service)? {
                return Ok(());
            }
            let (path, binary) = (self.path(service)?, &service.binary);
            files::write_public(&self.marker(service), "")?;
            self.in_mount_namespace(|| {
                // Fails unless an earlier upgrade has mounted something there.
                let _ = umount2(path, MntFlags::MNT_DETACH);
                if binary == path {
                    return Ok(());
                }
                mount(Some(binary), path, None::<&str>, MsFlags::MS_BIND, None::<&str>).with_context(|| {
                    format!("cannot mount {} over {}, which must exist", binary.display(), path.display())
                })
            })?;
            self.restart(&service.name).await?;
            files::remove(&self.marker(service)).map(drop)
        })
    }

    fn observe(&self) -> Result<Vec<ServiceHealth>> {
        Ok(self.reports()?.into_iter().map(ServiceHealth::from).collect())
    }

    fn log(&self, name: &str) -> String {
        format!("{}{LOGS}/{name}.log", self.node.root.display())
    }
}

/// Runs `work` on a thread of its own, which may change namespaces.
fn on_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| scope.spawn(work).join()).map_err(|_| anyhow!("a thread panicked"))?
}

fn enter(init: i32, kind: &str, flag: CloneFlags) -> Result<()> {
    let path = format!("/proc/{init}/ns/{kind}");
    setns(File::open(&path)?, flag).with_context(|| format!("cannot enter {path}"))
}
