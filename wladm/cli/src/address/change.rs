//! `wladm address change`: the steps that workers and control planes share. Each can be repeated.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use client::Key;
use k8s_openapi::api::core::v1::Node;
use wladm_host::config::Component;
use wladm_host::machine::API_PORT;
use wladm_host::node::address::{Journal, RECONNECT_HINT, readdress};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::{self, leaves, services};
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::suggest;
use wladm_host::text::comma_separated;
use wladm_host::{cluster, setup};

use super::control_plane::{self, MovedPeer};

/// Flags of `wladm address change`.
#[derive(Args, Debug)]
pub struct ChangeArgs {
    /// The new address; in a dual-stack cluster one of each family that changes [default: detected, if the old is gone]
    #[arg(long, value_name = "IP[,IP]", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// The new address of another control plane. Needed if all of them have moved.
    #[arg(long, value_name = "NAME=IP")]
    peer: Vec<MovedPeer>,
    #[command(flatten)]
    timeout: Timeout,
}

/// Changes the address, or completes what an earlier run began.
pub(super) async fn run(args: &ChangeArgs) -> Result<()> {
    let saved = Host::open()?;
    if saved.settings.witness {
        bail!("a witness cannot move: run `wladm reset` here, and join it again");
    }
    let (mut host, mut progress) = (saved.clone(), Progress::new(args.timeout));
    let moved_urls = control_plane::move_peers(&mut host, &args.peer)?;
    readdress(&mut host, &args.address)?;
    let (name, addresses) = (&saved.machine.name, comma_separated(host.addresses()));
    let journal = Journal::find(&host)?;
    if journal.is_none() && host.addresses().eq(saved.addresses()) {
        println!("{name} already has the address {addresses}.");
        return Ok(());
    }
    // A change that has begun must be completed. Without an API server, the check follows the move.
    if host.machine.control_plane
        && journal.is_none()
        && let Ok(Some((other, address))) =
            control_plane::holder(&saved, &Vec::from_iter(saved.addresses()), &host).await
    {
        bail!(
            "cannot move to {address}: it belongs to the node {other}, whose certificate would pass for this API \
             server's. Choose another with --address, or first move that node or remove it with `wladm node remove`"
        );
    }
    let mut journal = journal.unwrap_or_default();
    if !journal.former.contains(&saved.machine.address) {
        journal.former.push(saved.machine.address);
    }
    // Before the lock: a worker's agent repeats this until the move is allowed, and must hold up no other command.
    let permitted = if host.machine.control_plane {
        control_plane::ensure_member(&host, &journal, &mut progress).await
    } else {
        request_certificate(&host, &mut progress).await
    };
    permitted.with_context(|| format!("cannot move to {addresses}"))?;

    let _lock = node::lock()?;
    ensure!(Host::open()?.addresses().eq(saved.addresses()), "another command has moved this host meanwhile");
    journal.save(&host)?;
    // The copy of the record keeps the peers' old addresses, which a repeated `--peer` needs.
    let mut stored = Host { cluster: saved.cluster.clone(), ..host.clone() };
    control_plane::set_address(&mut stored.cluster, &host.machine);
    stored.save()?;
    let moved = async {
        if host.machine.control_plane {
            control_plane::run(&mut host, &journal, moved_urls, &mut progress).await?;
        }
        restart_node(&host, &mut progress).await
    };
    moved.await.map_err(|error| {
        anyhow!("{error:#}{}\nRun the command again to go on.", saved.supervisor.diagnosis())
    })?;
    Journal::close(&host)?;
    if !host.machine.control_plane {
        // Last, because the agent may be this process's parent.
        host.supervisor.restart(services::AGENT)?;
    } else if let Some(warning) = shared_address(&host).await {
        progress.note(&warning);
    }
    drop(progress);
    println!("{name} now has the address {addresses}.");
    if host.machine.control_plane && journal.former != [host.machine.address] {
        print_next_steps(&host);
    }
    Ok(())
}

/// Gets a worker's serving certificate for its new addresses. The cluster issues it only if an administrator has
/// allowed the move.
async fn request_certificate(host: &Host, progress: &mut Progress) -> Result<()> {
    let client = host.connect().await.map_err(|error| anyhow!("{error:#}; {RECONNECT_HINT}"))?;
    let names_address = |leaf: &&leaves::Leaf| !leaf.subject.addresses.is_empty();
    for leaf in leaves::required_by(host).iter().filter(names_address).filter(|leaf| !leaf.is_current(host)) {
        progress.step("Waiting for the node's certificate", leaf.request(host, &client)).await?;
    }
    Ok(())
}

async fn restart_node(host: &Host, progress: &mut Progress) -> Result<()> {
    setup::start_runtime(host, progress)?;
    setup::finish(host, progress).await?;
    let reported = async || {
        let node = host.connect().await?.api::<Node>().get(&Key::new("", &host.machine.name)).await?;
        let node = node.context("the Node is gone")?;
        let has = |own: IpAddr| cluster::addresses(&node).any(|one| one == own.to_string());
        // A cloud provider sets the addresses itself.
        ensure!(
            host.cluster.config.cloud_provider.is_some() || host.addresses().all(has),
            "the kubelet has not reported it"
        );
        Ok(())
    };
    progress.until("Waiting for the Node's new address", reported).await?;
    // The proxy's flags are unchanged, but its connection from the old address would hang until it times out.
    host.supervisor.restart(Component::Proxy.name())?;
    setup::wait_for_node(host, progress).await
}

/// A warning if another node has a certificate for an address of this control plane.
async fn shared_address(host: &Host) -> Option<String> {
    Some(match control_plane::holder(host, &[], host).await.transpose()? {
        Ok((other, address)) => format!(
            "Warning: {address} also belongs to the node {other}, whose certificate passes for this API server's until \
             it expires. Move that node with `wladm address allow`, or remove it. If you do not trust it, also rotate \
             the CA with `wladm certs rotate-ca`."
        ),
        Err(error) => {
            format!("Warning: cannot check whether another node has this host's address: {error:#}")
        }
    })
}

fn print_next_steps(host: &Host) {
    let address = host.machine.address;
    println!("\nOn each worker that reaches no control plane at a known address, run:");
    suggest!("  {}", command!("wladm address reconnect {}", address));
    let server = SocketAddr::new(address, API_PORT);
    println!(
        "In kubeconfigs on other machines that name the old address, set the server to https://{server}"
    );
}
