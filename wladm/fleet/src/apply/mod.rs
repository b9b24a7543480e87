//! `wladm apply`: takes hosts to the state of a cluster file over SSH, like `k0sctl apply`. See docs/install/cluster-file.md.
//!
//! The workstation keeps no state. `reconcile` compares the `hosts` with the file in the terms of `commands::model`,
//! makes a `plan` and shows its `review`. It then locks the hosts with a `session` each and looks again. If the plan
//! still stands, `execute` sends its steps through `ssh` to the `remote` helper, which checks each `precondition`.
//! Each call has `limits`, and a worker that fails is `skipped`.

pub mod remote;

mod execute;
mod hosts;
mod limits;
mod phase;
mod plan;
mod precondition;
mod reconcile;
mod review;
mod role;
mod session;
mod shell;
mod skew;
mod skipped;
mod ssh;
mod step;
mod storage;
mod values;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use wladm_host::cluster_file::ClusterFile;
use wladm_host::orders::staging::Source;

use self::reconcile::{Flags, Mode};
use self::shell::Ssh;
use self::ssh::SshHosts;
use crate::upgrade::Options;

/// Flags of `wladm apply`.
#[derive(Args, Debug)]
pub struct ApplyArgs {
    /// The cluster file: its hosts and configuration.
    #[arg(long, short, value_name = "FILE")]
    filename: PathBuf,
    /// Directory of the binaries that the hosts are to run; once for each architecture [default: that of wladm]
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Only show the plan. Hosts get a copy of wladm, which inspects them.
    #[arg(long)]
    dry_run: bool,
    /// Only list what differs from the file or does not work, and fail if anything does.
    #[arg(long, conflicts_with = "dry_run")]
    check: bool,
    /// Move the volumes of absent hosts to other nodes first. Otherwise their data stays on the removed hosts.
    #[arg(long)]
    move_volumes: bool,
    /// Create a cluster even though a host is lost or unreachable, or has volumes or backups of an earlier one.
    #[arg(long)]
    new_cluster: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Write an administrator's kubeconfig to this file, or check and renew the one that an earlier run wrote.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The configuration file for ssh [default: ~/.ssh/config]
    #[arg(long, value_name = "FILE")]
    ssh_config: Option<PathBuf>,
    /// Read the password for sudo from standard input [default: ask in a terminal, if a host needs one]
    #[arg(long)]
    sudo_password_stdin: bool,
    #[command(flatten)]
    options: Options,
}

/// Runs `wladm apply`.
pub async fn run(args: ApplyArgs) -> Result<()> {
    let file = ClusterFile::load(&args.filename)?;
    file.redundancy_warning().inspect(|warning| eprintln!("Warning: {warning}"));
    file.config.hardening_warnings().iter().for_each(|warning| eprintln!("{warning}"));
    let sources = Source::read_all(&args.from)?;
    let password =
        args.sudo_password_stdin.then(|| wladm_host::prompt::password("sudo password: ")).transpose()?;
    let ssh = Ssh::new(args.ssh_config.as_deref(), password, args.options.timeout)?;
    eprintln!("Inspecting the hosts");
    let hosts =
        SshHosts::open(&file, &ssh, &sources, args.kubeconfig.as_deref(), args.options.timeout).await?;
    let mode = match args {
        ApplyArgs { check: true, .. } => Mode::Check,
        ApplyArgs { dry_run: true, .. } => Mode::DryRun,
        ApplyArgs { yes: true, .. } => Mode::Yes,
        _ => Mode::Ask,
    };
    let flags =
        Flags { mode, options: args.options, move_volumes: args.move_volumes, new_cluster: args.new_cluster };
    reconcile::run(&file, &hosts, flags).await
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
