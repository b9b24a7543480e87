//! `wladm preflight`: the checks with which `init` and `join` begin, alone.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use wladm_host::config::default_ranges::ConfigFile;
use wladm_host::node;
use wladm_host::node::host::Host;
use wladm_host::progress::Progress;
use wladm_host::setup::HostArgs;
use wladm_host::suggestion::suggest;

use super::{init, join};

/// Flags of `wladm preflight`.
#[derive(Args, Debug)]
pub struct PreflightArgs {
    /// Check for joining through this control plane, as HOST or HOST:PORT. Without it, check for `wladm init`.
    #[arg(value_name = "ADDRESS", requires = "token")]
    server: Option<String>,
    /// The join token, which stays valid.
    #[arg(long, env = "WLADM_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Check for joining as a control plane.
    #[arg(long, requires = "server")]
    control_plane: bool,
    /// The configuration that `wladm init` will get.
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    config: Option<PathBuf>,
    #[command(flatten)]
    host: HostArgs,
}

/// Fails with all that would keep this host from becoming a node. Leaves the host as it was.
pub async fn run(args: PreflightArgs) -> Result<()> {
    let _lock = node::lock()?;
    ensure!(
        Host::find(Path::new("/"))?.is_none(),
        "this host is part of a cluster already: `wladm status` checks that it works"
    );
    let mut progress = Progress::new(args.host.timeout);
    let (host, command) = match &args.server {
        Some(server) => {
            let token = args.token.as_deref().context("give the join token with --token")?.parse()?;
            (join::plan(server, &token, args.control_plane, &args.host, &mut progress).await?.0, "join")
        }
        None => {
            ensure!(
                args.token.is_none(),
                "--token (or WLADM_TOKEN) is for joining: also give the address of a control plane"
            );
            let config = args.config.as_deref().map(ConfigFile::load).transpose()?;
            (init::plan(config, &args.host, &mut progress)?, "init")
        }
    };
    drop(progress);
    suggest!(
        "{} ({}) is ready for `{next}`.",
        host.machine.name,
        host.machine.address,
        next = command!("wladm {}", command)
    );
    Ok(())
}
