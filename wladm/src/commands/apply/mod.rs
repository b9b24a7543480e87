//! `wladm apply`: takes hosts to the state of a cluster file over SSH, like `k0sctl apply`. See docs/install/cluster-file.md.
//!
//! The workstation keeps no state. Each run reads the `file`, collects what is `observed` on the hosts, makes a `plan`
//! and has `execute` send its steps through `ssh` to the `remote` helper.

pub mod remote;

mod execute;
mod file;
mod labels;
mod observed;
mod plan;
mod shell;
mod ssh;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use self::execute::{Executor, in_parallel};
use self::file::{ClusterFile, HostSpec, State};
use self::observed::{ClusterView, Member};
use self::plan::Members;
use self::remote::Request;
use self::shell::Ssh;
use self::ssh::Connection;
use crate::commands::upgrade::Options;
use crate::orders::staging::Source;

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
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Write an administrator's kubeconfig to this file, unless it exists.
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
    let sources = Source::read_all(&args.from)?;
    let password =
        args.sudo_password_stdin.then(|| super::prompt::password("sudo password: ")).transpose()?;
    let ssh = Ssh::new(args.ssh_config.as_deref(), password)?;
    eprintln!("Inspecting the hosts");
    let (mut members, mut connections) = (Members::new(), BTreeMap::new());
    let inspected = in_parallel(file.hosts.iter().map(|host| inspect(host, &ssh, &args, &sources))).await?;
    for (name, connection, member) in inspected.into_iter().flatten() {
        members.insert(name.clone(), member);
        connections.insert(name, connection);
    }
    let leading = plan::leader(&file, &members)?;
    let leader = &connections[&leading.name];
    let cluster = match members[&leading.name] {
        Some(Member { is_unfinished, .. }) => leader.call(Request::InspectCluster { is_unfinished }).await?,
        None => ClusterView { config: file.config.clone(), ..ClusterView::default() },
    };
    let steps = plan::steps(&file, &members, leading, &cluster)?;
    for (name, node) in &cluster.nodes {
        match file.hosts.iter().find(|host| host.name == *name) {
            None => println!(
                "{name} is not in the file, and stays in the cluster: `state: absent` removes a host."
            ),
            Some(host) if host.state == State::Present && !node.is_ready => {
                println!("Warning: {name} is not Ready.")
            }
            Some(_) => {}
        }
    }
    if steps.is_empty() {
        println!("Nothing to do: the hosts match {}.", args.filename.display());
    } else {
        println!("Plan for the cluster {}:", file.config.name);
        steps.iter().zip(1..).for_each(|(step, number)| println!("{number:>3}. {step}"));
    }
    if args.dry_run {
        return Ok(());
    }
    if !steps.is_empty() {
        if !args.yes {
            super::prompt::confirm("", "add --yes to carry out this plan")?;
        }
        let (file, members, cluster, connections) = (&file, &members, &cluster, &connections);
        Executor { file, members, cluster, connections, leader, options: args.options }.run(&steps).await?;
        println!("The hosts match {}.", args.filename.display());
    }
    match &args.kubeconfig {
        Some(path) => write_kubeconfig(leader, file.config.admin_group(), path).await,
        None => Ok(()),
    }
}

/// Returns `None` for a host that no step can concern.
async fn inspect<'a>(
    host: &'a HostSpec,
    ssh: &'a Ssh<'a>,
    args: &'a ApplyArgs,
    sources: &'a [Source],
) -> Result<Option<(String, Connection<'a>, Option<Member>)>> {
    if host.state == State::Lost {
        return Ok(None);
    }
    let inspect = async {
        let opened = Connection::open(host, ssh, sources, args.options.timeout).await?;
        let Some(connection) = opened else { return anyhow::Ok(None) };
        let member = connection.call(Request::Inspect(connection.source.manifest.clone())).await?;
        Ok(Some((host.name.clone(), connection, member)))
    };
    inspect
        .await
        .with_context(|| format!("cannot inspect {} (a host that is gone takes `state: lost`)", host.name))
}

async fn write_kubeconfig(leader: &Connection<'_>, group: &str, path: &Path) -> Result<()> {
    if path.exists() {
        println!("{} exists, and was not overwritten.", path.display());
        return Ok(());
    }
    let path = std::path::absolute(path)?;
    crate::files::write_secret(
        &path,
        leader.wladm(&["kubeconfig", "kubernetes-admin", "--group", group]).await?,
    )?;
    println!("Try: export KUBECONFIG={}; wlctl get nodes", path.display());
    Ok(())
}

#[cfg(test)]
mod tests;
