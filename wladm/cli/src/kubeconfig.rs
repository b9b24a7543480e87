//! `wladm kubeconfig`: a kubeconfig for a named user.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use wladm_host::node::host::Host;
use wladm_host::pki::Subject;
use wladm_host::setup::admin_kubeconfig::generate;

/// Flags of `wladm kubeconfig`.
#[derive(Args, Debug)]
pub struct KubeconfigArgs {
    /// The user's name. The user has no permissions until a role is bound to the name or the group.
    user: String,
    /// The user's group; system:masters may do everything, and so may windlass:cluster-admins in a hardened cluster.
    #[arg(long)]
    group: Option<String>,
    /// How long the certificate is valid, unless `wladm certs revoke` ends it.
    #[arg(long, default_value = "8760h", value_name = "DURATION", value_parser = process::flags::duration)]
    ttl: Duration,
    /// The API server's URL [default: the virtual IP, else this host]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

/// Prints the kubeconfig.
pub fn run(args: &KubeconfigArgs) -> Result<()> {
    ensure!(!args.user.is_empty(), "the user's name is empty");
    ensure!((1..=87_600 * 3600).contains(&args.ttl.as_secs()), "--ttl must be between 1s and 87600h");
    let is_url = |url: &String| url.starts_with("https://") && url.parse::<http::Uri>().is_ok();
    ensure!(args.server.as_ref().is_none_or(is_url), "--server must be an https:// URL");
    let host = Host::open_control_plane()?;
    let server = args.server.clone().unwrap_or_else(|| host.cluster.server_for_users(&host.machine));
    // Unescaped: programs read this kubeconfig.
    std::print!("{}", generate(&host, &Subject::user(&args.user, args.group.as_deref()), &server, args.ttl)?);
    Ok(())
}
