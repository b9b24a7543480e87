//! `wladm upgrade`: moves this host to other binaries, one service at a time. See docs/operate/upgrading.md.
//!
//! `checks` and `builds` decide whether it may begin, `rollout` restarts services behind the gates of `health`,
//! and `releases::journal` lets a run that was killed be completed or undone.

mod builds;
mod checks;
mod health;
mod host;
mod rollout;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use wladm_host::node::host::Host;
use wladm_host::node::{self, release};
use wladm_host::operation::{self, Scope};
use wladm_host::progress::Timeout;
use wladm_host::releases::{self, ensure_can_roll_back};
use wladm_host::suggestion::suggest;

use self::host::Upgrade;
use crate::all_hosts::{self, FleetArgs};
use crate::model::observe;

const PACKAGED_WLADM: &str = "/usr/bin/wladm";

/// Flags of `wladm upgrade`.
#[derive(Args, Debug)]
pub struct UpgradeArgs {
    /// Directory of the new binaries; with --all, once for each architecture [default: that of wladm]
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Return to the release that this host ran before its last upgrade.
    #[arg(long, conflicts_with = "from")]
    rollback: bool,
    /// Set by the wladm that started this one, which therefore starts no other.
    #[arg(long, hide = true)]
    handed_over: bool,
    #[command(flatten)]
    fleet: FleetArgs,
    #[command(flatten)]
    options: Options,
}

/// The flags that `wladm upgrade`, `wladm apply` and `wladm lab upgrade` share.
#[derive(Args, Clone, Copy, Debug)]
pub struct Options {
    /// Upgrade even if the cluster is unhealthy, or a control plane runs another release. Roll back even if the
    /// store loses its quorum meanwhile. With `apply`, also change a dataDir or snapshotter despite disruption budgets.
    #[arg(long)]
    pub force: bool,
    /// Do not take a backup before upgrading.
    #[arg(long)]
    pub no_backup: bool,
    #[command(flatten)]
    pub timeout: Timeout,
}

impl Options {
    /// Renders the options as command-line flags.
    pub fn flags(self) -> Vec<String> {
        let switches = [self.force.then_some("--force"), self.no_backup.then_some("--no-backup")];
        let switches = switches.into_iter().flatten().map(str::to_owned);
        switches.chain([format!("--timeout={}", self.timeout.timeout)]).collect()
    }
}

/// Runs `wladm upgrade`.
pub async fn run(args: UpgradeArgs) -> Result<()> {
    node::preflight::ensure_root()?;
    // Before the lock, which writes to the cluster.
    releases::ensure_supported(&Host::open()?).context("nothing was changed")?;

    let Options { timeout, no_backup, .. } = args.options;
    if args.fleet.all && args.rollback {
        ensure!(!args.options.force, "--all --rollback takes no --force: run that on each host");
        ensure!(!no_backup, "--all --rollback takes no --no-backup: it goes on if a backup fails");
        let _operation = operation::lock(Scope::Cluster, timeout).await?;
        ensure_can_roll_back(&Host::open_control_plane()?)?;
        return all_hosts::roll_back(&args.fleet, timeout).await;
    }
    if args.from.is_empty()
        && !args.rollback
        && !args.handed_over
        && release::is_staged(&release::installed()?)
    {
        ensure_no_newer_package()?;
    }
    for directory in args.from.iter().filter(|_| !args.handed_over) {
        releases::ensure_can_run(&Host::open()?, &directory.join("wladm"))?;
    }
    if args.fleet.all {
        let _operation = operation::lock(Scope::Cluster, timeout).await?;
        ensure_no_implicit_downgrade(&args)?;

        // Before any host is sent binaries. The workers of --skip count too, since they would stay behind.
        let host = Host::open_control_plane()?;
        let view = observe::cluster(&host).await;
        checks::other_hosts(&view, &releases::version_of(&host.wladm), args.options.force)
            .context("no host was changed")?;
        return all_hosts::upgrade(&args.fleet, &args.from, args.options.flags(), timeout).await;
    }
    ensure!(args.from.len() <= 1, "--from can be repeated only with --all");
    let source = match args.from.first() {
        Some(path) => path.canonicalize().with_context(|| format!("--from {}", path.display()))?,
        None => release::installed()?,
    };
    if !args.from.is_empty() && !args.handed_over {
        hand_over(&source, args.options)?;
    }

    // Only after the hand-over, which replaces this process.
    let is_recovery = args.rollback || args.options.force || releases::is_pending(&Host::open()?)?;
    let _operation =
        operation::lock(if is_recovery { Scope::Recovery } else { Scope::Cluster }, timeout).await?;
    let _lock = node::lock()?;
    ensure_no_implicit_downgrade(&args)?;
    if args.rollback {
        ensure_can_roll_back(&Host::open()?)?;
    }
    let mut upgrade = Upgrade::open(args.options)?;
    let outcome = if args.rollback { upgrade.roll_back().await } else { upgrade.move_to(&source).await };
    drop(upgrade);
    suggest!("{}", outcome?);
    Ok(())
}

/// A rollout updates no package, so the wladm in PATH may be older than what the host runs.
fn ensure_no_implicit_downgrade(args: &UpgradeArgs) -> Result<()> {
    if args.rollback || args.handed_over || !args.from.is_empty() {
        return Ok(());
    }

    // An upgrade is also the repair of a wladm that does not run.
    let running = releases::version_of(&Host::open()?.wladm);
    ensure!(
        running <= release::version(env!("CARGO_PKG_VERSION")),
        "this host runs wladm {}, which is later than this wladm. To undo its last upgrade, run `wladm upgrade --rollback` here",
        releases::skew::dotted(&running)
    );
    Ok(())
}

/// The link that `wladm apply` makes in /usr/local/bin precedes a package's wladm in PATH.
fn ensure_no_newer_package() -> Result<()> {
    let Ok(packaged) = wladm_host::command::run(PACKAGED_WLADM, &["--version"]) else { return Ok(()) };
    ensure!(
        release::version(&packaged) <= release::version(env!("CARGO_PKG_VERSION")),
        "the installed package is newer than this wladm: remove the links wladm and wlctl from /usr/local/bin, \
         and run {PACKAGED_WLADM}"
    );
    Ok(())
}

/// Becomes the wladm in `source`, which knows the flags of the binaries beside it. Returns if there is none.
fn hand_over(source: &Path, options: Options) -> Result<()> {
    let wladm = source.join("wladm");
    if !wladm.exists() || wladm == std::env::current_exe()? {
        return Ok(());
    }
    node::preflight::report(&checks::runs(&wladm).err().into_iter().collect())?;
    let mut command = Command::new(&wladm);
    command.args(["upgrade", "--handed-over", "--from"]).arg(source).args(options.flags());
    Err(command.exec()).with_context(|| format!("cannot run {}", wladm.display()))
}
