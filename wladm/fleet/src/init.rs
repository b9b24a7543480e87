//! `wladm init`: makes this host the first control plane of a new cluster, like `kubeadm init`.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use wladm_host::cluster::generations::CURRENT_DEFAULTS;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::shared_keys;
use wladm_host::cluster::token::{CONTROL_PLANE_TTL, Token, TokenKind, WORKER_TTL};
use wladm_host::config::Component;
use wladm_host::config::default_ranges::ConfigFile;
use wladm_host::health::verify::VerifyArgs;
use wladm_host::machine::{PKI, STORE_DATA};
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::host::Host;
use wladm_host::node::{self, StoreStart, leaves, services};
use wladm_host::pki::keys::Keys;
use wladm_host::progress::Progress;
use wladm_host::setup::{self, HostArgs};
use wladm_host::suggestion::suggest;

use super::token::join_command;

/// Flags of `wladm init`.
#[derive(Args, Debug)]
pub struct InitArgs {
    /// The cluster's configuration; `wladm config defaults` prints one.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Create no join tokens; `wladm token create` does so later.
    #[arg(long)]
    no_tokens: bool,
    #[command(flatten)]
    host: HostArgs,
    #[command(flatten)]
    verify: VerifyArgs,
}

/// Creates the cluster, or completes what an earlier run began.
pub async fn run(args: InitArgs) -> Result<()> {
    let config = args.config.as_deref().map(ConfigFile::load).transpose()?;
    let _lock = node::lock()?;
    let mut progress = Progress::new(args.host.timeout);
    progress.show("Checking this host");
    let mut host = match Host::find(Path::new("/"))? {
        Some(host) => {
            ensure!(
                !host.joined,
                "this host has joined a cluster or restored one: `wladm status` checks it. To create another cluster \
                 here, `wladm reset` must first delete this host's pods, keys and store data"
            );
            let mut config = config.map(|file| file.beside(&host.cluster.config)).transpose()?;
            config.iter_mut().for_each(|config| config.keep_release_of(&host.cluster.config));
            ensure!(
                config.is_none_or(|config| config.is_source_of(&host.cluster.config)),
                "this host has a cluster with another configuration: `wladm config apply` changes it"
            );
            args.host.ensure_same(&host)?;
            ensure_nothing_lost(&host)?;
            host
        }
        None => {
            let mut host = plan(config, &args.host, &mut progress)?;
            args.host.claim(&mut host)?;
            host
        }
    };
    start(&mut host, &mut progress).await.map_err(|error| setup::with_diagnosis(&host, &error))?;
    args.verify.run(&host, &mut progress, args.host.timeout).await?;
    // `wladm apply` may have begun what this run has completed.
    wladm_host::files::remove(Path::new(super::model::observe::INSTALLING))?;
    drop(progress);
    wladm_host::setup::admin_kubeconfig::install_defaults(&host);
    suggest!("The cluster runs. Try: wlctl get nodes\n");
    if args.no_tokens {
        return Ok(());
    }
    let (client, keys) = (host.connect().await?, host.keys()?);
    let worker = Token::create(&client, &keys, &TokenKind::Workers, WORKER_TTL).await?;
    let control_plane = Token::create(&client, &keys, &TokenKind::ControlPlanes, CONTROL_PLANE_TTL).await?;
    suggest!("To add a worker, run there within 24 hours:\n  {}\n", join_command(&host, &worker));
    suggest!("To add a control plane, within 2 hours:\n  {}", join_command(&host, &control_plane));
    Ok(())
}

/// Describes this host as the first control plane, and fails unless it passes the preflight checks.
pub(crate) fn plan(config: Option<ConfigFile>, args: &HostArgs, progress: &mut Progress) -> Result<Host> {
    progress.show("Checking this host");
    let mut config = config.unwrap_or_default().beside(&args.default_config())?;
    if let Some(note) = config.adopt_proxy(&|name| std::env::var(name).ok()) {
        progress.note(&note);
    }
    let cluster = ClusterRecord { config, defaults: CURRENT_DEFAULTS, ..ClusterRecord::default() };
    let mut host = args.describe(cluster, true, None)?;
    host.cluster.config.default_release(node::services::latest_release(&host));
    host.cluster.config.validate_release_flags()?;
    host.cluster.control_planes = vec![host.machine.clone()];
    host.store = Some(StoreStart::new_cluster(&host.cluster.control_planes));
    args.examine(&host)?.report(progress)?;
    Ok(host)
}

/// Fails if the keys or the store of an earlier run are gone. New ones would be another cluster under the old name.
fn ensure_nothing_lost(host: &Host) -> Result<()> {
    if !host.store.as_ref().is_some_and(|start| start.existing) {
        return Ok(());
    }

    let has_store = !host.binaries.has_windlass_store() || DataDirectory::of(host).has_member();
    for (is_present, what) in [(host.pki("ca.key").exists(), PKI), (has_store, STORE_DATA)] {
        ensure!(
            is_present,
            "this host has created a cluster, whose data in {what} is gone: mount its disk, or restore one of the \
             archives that `wladm backup list` shows on this host"
        );
    }
    Ok(())
}

async fn start(host: &mut Host, progress: &mut Progress) -> Result<()> {
    progress.show("Creating certificates");
    let keys = Keys::create(Path::new(PKI))?;
    keys.file("ca.crt")?.clone_into(&mut host.cluster.ca);
    host.save_cluster()?;
    leaves::issue_all(host, &keys)?;
    setup::start_runtime(host, progress)?;

    setup::bootstrap_store(host, progress).await?;
    host.supervisor.start(&[services::component(host, Component::Apiserver)])?;
    let client = setup::own_api_server(host, progress).await?;
    let publish = async {
        host.apply_manifests(&client).await?;
        host.cluster.publish(&client).await?;
        shared_keys::publish(&client, &keys).await
    };
    progress.step("Storing the cluster's configuration", publish).await?;
    setup::finish(host, progress).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_init_does_not_replace_lost_keys_or_a_lost_store() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        ensure_nothing_lost(&host).unwrap();

        host.store.as_mut().unwrap().existing = true;
        for (directory, file) in [(PKI, "ca.key"), (STORE_DATA, "identity.json")] {
            assert!(ensure_nothing_lost(&host).unwrap_err().to_string().contains(directory));
            wladm_host::files::write_public(&host.path(directory).join(file), "").unwrap();
        }
        ensure_nothing_lost(&host).unwrap();
    }
}
