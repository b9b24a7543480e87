//! `wladm certs renew`: renews this host's leaf certificates at once.

use anyhow::Result;
use clap::Args;
use wladm_agent::certs::renew::ensure_identity;
use wladm_host::node::host::Host;
use wladm_host::node::{self, leaves};
use wladm_host::progress::{Progress, Timeout};

/// Flags of `wladm certs renew`.
#[derive(Args, Debug)]
pub struct RenewArgs {
    /// Replace the certificates' private keys too.
    #[arg(long)]
    new_keys: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Renews all leaves of this host.
pub(super) async fn run(args: &RenewArgs) -> Result<()> {
    let _lock = node::lock()?;
    let (host, mut progress) = (Host::open()?, Progress::new(args.timeout));
    let all = leaves::required_by(&host);
    if host.machine.control_plane {
        let keys = host.keys()?;
        for leaf in &all {
            if args.new_keys || leaf.has_outdated_key(&host) {
                leaf.sign_for(&host, &keys, &leaf.new_key()?)?
            } else {
                leaf.sign(&host, &keys)?
            }
        }
        node::store_user::refresh(&host)?;
    } else {
        ensure_identity(&host)?;
        let client = host.connect().await?;
        for leaf in &all {
            let text = format!("Waiting for the certificate {}", leaf.name);
            if args.new_keys {
                progress.step(&text, leaf.request_for(&host, &client, &leaf.new_key()?)).await?;
            } else {
                progress.step(&text, leaf.request(&host, &client)).await?;
            }
        }
    }
    drop(progress);
    println!("Renewed the {} certificates of {}. No service needs a restart.", all.len(), host.machine.name);
    Ok(())
}
