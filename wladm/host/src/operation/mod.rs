//! The lock that lets one changing command run at a time, like k0sctl's host locks and client-go's leader election.
//!
//! An operation is a command together with the steps, orders and child commands that work for it. They all have one
//! [`Holder`], so none waits for another. Each keeps the lock alive while it runs, even if the command was killed.
//!
//! The lock has two parts. The `file` excludes other operations on this host, and needs no API. The `lease` excludes
//! those on other hosts. Both end by themselves when their processes die.

mod api;
mod file;
mod holder;
mod lease;

use std::fs::File;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::api::HostApi;
pub use self::api::{LEASE, connect};
pub use self::holder::Holder;
use self::lease::{Candidate, LeaseApi, Standing};
use crate::progress::{Progress, Timeout};

const RUN: &str = "/run/windlass";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a command that needs the API waits for it, unless `--timeout` is shorter.
const API_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a recovery waits for an API that another host's command may have paused.
const API_PAUSE: Duration = Duration::from_secs(10);
const LOST: &str = "this command has lost its lock, so another may have changed the cluster: run it again";

/// What a command must exclude.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scope {
    /// Other commands on this host.
    Host,
    /// Other commands on all hosts. A worker only waits for those of the control planes, and can hold up none.
    Cluster,
    /// As `Cluster` while the API works, and otherwise as `Host`: the command may be what brings the API back.
    Recovery,
}

/// This process's share of the lock, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Lock {
    _file: File,
    renewal: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// Whether the operation ends with this process, which then frees the Lease.
    is_owner: bool,
}

/// What a process does when another operation has taken its Lease over.
#[derive(Clone, Copy, PartialEq)]
enum OnLoss {
    /// Every command can be killed and repeated.
    Exit,
    /// For a step that may have services down, and for a restore, which itself rolls the Lease back.
    Finish,
}

/// Takes the lock for this process's command. Waits up to `timeout` for another command, which the error then names.
pub async fn lock(scope: Scope, timeout: Timeout) -> Result<Lock> {
    crate::node::preflight::ensure_root()?;

    match Holder::inherited()? {
        Some(holder) => {
            // The parent has already waited for the Lease, or has had to go on without it.
            let awaited = if scope == Scope::Recovery { Scope::Host } else { scope };
            let (file, candidate) = acquire_here(&holder, awaited, timeout).await?;
            Lock::renewing(file, candidate, OnLoss::Finish)
        }
        None => {
            let (file, candidate) = acquire_here(&Holder::of_this_command(), scope, timeout).await?;
            match scope {
                Scope::Host => Ok(Lock { _file: file, renewal: None, is_owner: false }),
                Scope::Cluster => Lock::renewing(file, candidate, OnLoss::Exit).map(Lock::into_owner),
                Scope::Recovery => Lock::renewing(file, candidate, OnLoss::Finish).map(Lock::into_owner),
            }
        }
    }
}

/// Takes the lock for a workstation. Unless it becomes the [owner](Lock::into_owner), the Lease is left to lapse.
pub async fn lock_for(holder: &Holder, timeout: Timeout) -> Result<Lock> {
    let (file, candidate) = acquire_here(holder, Scope::Recovery, timeout).await?;
    Lock::renewing(file, candidate, OnLoss::Exit)
}

/// Joins the operation of `holder` for one step.
pub async fn join(holder: &Holder, timeout: Timeout) -> Result<Lock> {
    let (file, candidate) = acquire_here(holder, Scope::Host, timeout).await?;
    Lock::renewing(file, candidate, OnLoss::Finish)
}

/// Whether this command runs as a step of another.
pub fn is_nested() -> bool {
    matches!(Holder::inherited(), Ok(Some(_)))
}

/// Fails unless `holder` still has this host's lock.
pub fn ensure_holds_host(holder: &Holder) -> Result<()> {
    ensure!(holder_of_host()?.as_ref() == Some(holder), LOST);
    Ok(())
}

/// The operation that has this host's lock.
pub(crate) fn holder_of_host() -> Result<Option<Holder>> {
    file::holder(Path::new(RUN))
}

/// Fails if the Lease shows that the operation of `holder` is over.
pub async fn ensure_not_superseded(holder: &Holder) -> Result<()> {
    // An order that undoes a failed change may find no API.
    let Ok(lease) = HostApi::default().read().await else { return Ok(()) };
    ensure!(!lease::supersedes(&lease, holder), LOST);
    Ok(())
}

impl Lock {
    pub fn into_owner(mut self) -> Self {
        self.is_owner = true;
        self
    }

    /// The renewal has its own thread, because commands block theirs with questions and copies.
    fn renewing(file: File, mut candidate: Candidate, on_loss: OnLoss) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (release, released) = oneshot::channel();
        let renew = async move {
            let mut api = HostApi::default();
            let keep = async {
                loop {
                    candidate.renew_until_lost(&mut api).await;
                    if on_loss == OnLoss::Exit {
                        crate::terminal::note(&format!("\nwladm: {LOST}"));
                        std::process::exit(1);
                    }
                }
            };
            let is_released = tokio::select! { () = keep => false, signal = released => signal.is_ok() };

            if is_released {
                candidate.release(&mut api).await;
            }
        };

        let thread = std::thread::Builder::new().spawn(move || runtime.block_on(renew))?;
        Ok(Self { _file: file, renewal: Some((release, thread)), is_owner: false })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((release, thread)) = self.renewal.take().filter(|_| self.is_owner) {
            let _ = release.send(());
            let _ = thread.join();
        }
    }
}

async fn acquire_here(holder: &Holder, scope: Scope, timeout: Timeout) -> Result<(File, Candidate)> {
    holder.make_current();
    acquire(Path::new(RUN), &mut HostApi::default(), holder, scope, timeout).await
}

/// Keeps the file only together with the Lease: whoever has the Lease may need this host for a step.
async fn acquire(
    directory: &Path,
    api: &mut impl LeaseApi,
    holder: &Holder,
    scope: Scope,
    timeout: Timeout,
) -> Result<(File, Candidate)> {
    let limit = Duration::from_secs(timeout.timeout);
    let started = Instant::now();
    let mut outage = None;
    let mut candidate = Candidate::new(holder.clone());
    let mut progress = Progress::new(timeout);

    loop {
        let attempted = Instant::now();
        let file = file::try_lock(directory, holder)?;
        let standing = match &file {
            file::Attempt::Busy(other) => Ok(Standing::Busy(other.to_string())),
            file::Attempt::Locked(_) if scope == Scope::Host => Ok(Standing::Clear),
            file::Attempt::Locked(_) => candidate.attempt(api).await,
        };

        outage = standing.is_err().then(|| outage.unwrap_or(attempted));
        let unavailable = outage.map(|since: Instant| since.elapsed()).unwrap_or_default();
        let may_begin = match standing {
            Ok(Standing::Clear) => true,
            Ok(Standing::Busy(other)) if started.elapsed() >= limit => {
                bail!(
                    "another command is changing the cluster: {other}. Run this one again when it has ended"
                )
            }
            // A holder that may be dead is awaited beyond the limit, or a short limit could never take over.
            Ok(Standing::Busy(other) | Standing::Silent(other)) => {
                progress.show(&format!("Waiting for {other}"));
                false
            }
            Err(_) if !api.has_rivals() => true,
            Err(_) if scope == Scope::Recovery => unavailable >= API_PAUSE,
            Err(error) if unavailable >= limit.min(API_TIMEOUT) => return Err(error),
            Err(_) => {
                progress.show("Waiting for the API");
                false
            }
        };

        match file {
            file::Attempt::Locked(file) if may_begin => return Ok((file, candidate)),
            other => drop(other),
        }
        sleep(POLL_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
    }
}

#[cfg(test)]
mod tests;
