//! `wladm agent`: the per-host service that balances API connections, renews certificates, runs the health checks
//! and, on a control plane, approves CSRs, takes backups and holds the virtual IP.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod addons;
pub mod certs;
pub mod held_addresses;
pub mod orders;

mod address;
mod approver;
mod balancer;
mod changes;
mod containerd;
mod health;
mod history;
mod ingress;
mod ingress_ports;
mod late_disks;
mod pause_image;
mod probe_schedule;
mod record_sync;
mod runtime_classes;
mod shims;
mod virtual_ip;
mod wireguard;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use process::Drain;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tracing::warn;
use wladm_data::backups::copies::mirror;
use wladm_data::backups::recover::verifier;
use wladm_data::volumes::transfer::MOVE_INVITATION;
use wladm_data::{backups, transfer_server, volumes};
use wladm_host::health::host_report::HostReport;
use wladm_host::machine::{ETC, LOCAL_API};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::leaves::SUPER_ADMIN_CONF;
use wladm_host::node::renewal;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::task::spawn_restarting;

/// Runs until a signal.
pub async fn run() -> Result<()> {
    let host = Host::open()?;
    if let Some(fence) = Fence::find(&host)? {
        return history::stay_fenced(&host, &fence).await;
    }

    // The client below needs a certificate to start with.
    if let Err(error) = renewal::repair(&host) {
        warn!("cannot renew certificates: {error:#}");
    }
    let listener =
        TcpListener::bind(LOCAL_API).await.with_context(|| format!("cannot listen on {LOCAL_API}"))?;
    // A host that an earlier release set up has no super-admin.conf until its files are written again.
    let file = match host.machine.control_plane {
        true if host.path(ETC).join(SUPER_ADMIN_CONF).exists() => SUPER_ADMIN_CONF,
        true => "admin.conf",
        false => "kubelet.conf",
    };
    let kubeconfig =
        KubeconfigArgs { kubeconfig: host.path(ETC).join(file), api_protocol: ProtocolArg::Rest };
    let client = kubeconfig.client("wladm")?;
    let (drain, control_plane) = (Drain::new(), host.machine.control_plane);
    let (publish, current) = watch::channel(host);

    let probes = Arc::new(probe_schedule::ProbeSchedule::default());
    let usable = history::spawn(&current, &drain);
    balancer::spawn(listener, usable.clone(), probes.clone(), &drain);
    let own = client.clone();
    spawn_restarting(&drain, "record", move || record_sync::run(own.clone(), publish.clone()));
    certs::spawn(&client, &current, &drain);
    orders::spawn(&client, &current, &drain);
    let changes = changes::spawn(&drain);
    let own = current.clone();
    spawn_restarting(&drain, "late-disks", move || late_disks::run(own.clone()));
    let own = changes.clone();
    spawn_restarting(&drain, "address", move || address::run(own.clone()));
    if current.borrow().settings.witness {
        let name = current.borrow().machine.name.clone();
        spawn_restarting(&drain, "host-report", move || {
            HostReport::run_on_witness(client.clone(), name.clone())
        });
        drain.until_signal(Duration::from_secs(1)).await?;
        return Ok(());
    }
    wireguard::spawn(&client, &current, &drain);
    containerd::spawn(&current, &changes, &drain);
    shims::spawn(&current, &changes, &drain);
    pause_image::spawn(&current, &changes, &drain);
    runtime_classes::spawn(&client, &current, &changes, &drain);
    addons::spawn(&client, &current, &changes, &drain);
    health::spawn(&client, &current, probes, &drain).await;
    let own = (client.clone(), current.clone());
    spawn_restarting(&drain, "ingress", move || ingress::run(own.0.clone(), own.1.clone()));
    let own = (client.clone(), current.clone());
    spawn_restarting(&drain, "held-addresses", move || held_addresses::run(own.0.clone(), own.1.clone()));
    transfer_server::spawn(
        &client,
        &current,
        &[(MOVE_INVITATION, volumes::moves::agent::serve), (mirror::INVITATION, mirror::serve)],
        &drain,
    );
    let last = current.clone();
    if control_plane {
        let own = (client.clone(), current.clone());
        spawn_restarting(&drain, "cluster-info", move || {
            record_sync::publish_info(own.0.clone(), own.1.clone())
        });
        let own = client.clone();
        spawn_restarting(&drain, "ingress-ports", move || ingress_ports::run(own.clone()));
        backups::schedule::spawn(&client, &current, &drain);
        volumes::moves::abandoned::spawn(&client, &current, &drain);
        let own = (client.clone(), current.clone());
        spawn_restarting(&drain, "volume-verify", move || verifier::run(own.0.clone(), own.1.clone()));
        spawn_restarting(&drain, "virtual-ip", move || virtual_ip::run(usable.clone()));
        let approver = approver::Approver { client, current, claimed: Default::default() };
        let own = approver.clone();
        spawn_restarting(&drain, "claims", move || own.clone().bind_claims());
        spawn_restarting(&drain, "approver", move || approver.clone().run());
    }
    drain.until_signal(Duration::from_secs(1)).await?;
    let host = last.borrow().clone();
    health::sign_off(&host).await;
    Ok(())
}
