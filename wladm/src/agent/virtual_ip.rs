//! The virtual IP, as in kube-vip's ARP mode: the control plane that holds a Lease has it on its interface.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::cluster::{NAMESPACE, connect, record};
use crate::command::run_line;
use crate::machine::API_PORT;
use crate::node::host::Host;
use crate::node::leaves;
use crate::store::history::LocalHistory;
use crate::task::HostWatch;
use crate::{files, network};

const LEASE: &str = "windlass-virtual-ip";
const RENEW_INTERVAL: Duration = Duration::from_millis(300);
/// A Lease that stays unchanged for so long is taken over.
const LEASE_DURATION: Duration = Duration::from_millis(1500);
/// The kernel removes the address so long after its last renewal, also if the agent is frozen or dead. That two hosts
/// have it for a moment does no harm: both lead to an API server.
const ADDRESS_SECONDS: u8 = 3;
/// Timeout of one Lease renewal or probe.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// So many probes must fail before an address that was in use counts as free, which outlasts a failover.
const MAX_MISSED_PROBES: u32 = 10;

/// Competes for the address until the configuration changes or this host's own API server fails.
pub(super) async fn run(mut current: HostWatch) -> Result<()> {
    let host = current.wait_for(|host| host.cluster.config.virtual_ip.is_some()).await?.clone();
    let address = host.cluster.config.virtual_ip.context("the cluster has no virtualIP")?;
    let interface = network::interface_for(address)?
        .with_context(|| format!("no interface of this host is on the subnet of the virtual IP {address}"))?;
    // Not through the balancer: the holder must be a host whose own API server works.
    let own = SocketAddr::new(host.machine.address, API_PORT).to_string();
    let client = connect::client(&own, &files::read(&host.pki("ca.crt"))?, leaves::credentials(&host)?)?;
    let (holds, held) = watch::channel(false);
    let is_moved = |host: &Host| host.cluster.config.virtual_ip != Some(address);
    let compete = async {
        if host.cluster.control_planes.len() == 1 && LocalHistory::of(&host).lineage.fresh_start.is_some() {
            wait_until_free(address).await;
        }
        run_election(&client, &host.machine.name, holds).await
    };
    tokio::select! {
        result = compete => result,
        result = hold(&client, address, &interface, held) => result,
        _ = current.wait_for(is_moved) => Ok(()),
    }
}

/// Keeps a rehearsal from taking the address of the real cluster, whose store it may be unable to reach.
async fn wait_until_free(address: IpAddr) {
    let is_served = || async move {
        matches!(timeout(PROBE_INTERVAL, TcpStream::connect((address, API_PORT))).await, Ok(Ok(_)))
    };
    let is_own = UdpSocket::bind((address, 0)).is_ok();
    if is_own || !is_served().await {
        return;
    }

    warn!(%address, "another host serves the virtual IP; this restored control plane waits until it is free");
    let mut missed = 0;
    while missed < MAX_MISSED_PROBES {
        sleep(PROBE_INTERVAL).await;
        missed = if is_served().await { 0 } else { missed + 1 };
    }
}

/// Runs the leader election. A slow or failing store changes nothing: no other host can take the Lease then either.
async fn run_election(client: &Client, name: &str, holds: watch::Sender<bool>) -> Result<()> {
    let mut seen = (None, Instant::now());
    loop {
        match timeout(REQUEST_TIMEOUT, renew(client, name, &mut seen)).await {
            Ok(Ok(now)) => {
                if holds.send_if_modified(|before| std::mem::replace(before, now) != now) {
                    info!(holds = now, "this host has acquired or lost the virtual IP");
                }
            }
            Ok(Err(error)) if error.code().is_none_or(|code| code < 500) => return Err(error.into()),
            failure => debug!(?failure, "cannot read or renew the Lease of the virtual IP"),
        }
        sleep(RENEW_INTERVAL).await;
    }
}

/// Keeps the address for as long as this host holds the Lease and its API server is ready.
async fn hold(
    client: &Client,
    address: IpAddr,
    interface: &str,
    mut held: watch::Receiver<bool>,
) -> Result<()> {
    let entry = match address {
        IpAddr::V4(_) => format!("{address}/32 preferred_lft {ADDRESS_SECONDS}"),
        // Deprecated, or the host's own connections would have it as their source and break at a failover. Duplicate
        // address detection would fail while the previous holder's has yet to expire.
        IpAddr::V6(_) => format!("{address}/128 preferred_lft 0 nodad noprefixroute"),
    };

    loop {
        held.wait_for(|holds| *holds).await?;
        connect::probe(client, REQUEST_TIMEOUT).await?;
        if *held.borrow() {
            run_line(&format!("ip address replace {entry} valid_lft {ADDRESS_SECONDS} dev {interface}"))?;
            // Announced on every round, as a neighbour's cache may have heard the previous holder last.
            network::neighbours::announce(interface, address).context("cannot announce the virtual IP")?;
        }
        sleep(RENEW_INTERVAL).await;
    }
}

/// Renews or takes the Lease if it may. `seen` is its last resourceVersion, and when that first appeared.
async fn renew(
    client: &Client,
    name: &str,
    seen: &mut (Option<String>, Instant),
) -> Result<bool, client::Error> {
    let leases = client.api::<Lease>();
    let spec = Some(LeaseSpec {
        holder_identity: Some(name.to_owned()),
        lease_duration_seconds: Some(LEASE_DURATION.as_secs_f32().ceil() as i32),
        renew_time: Some(Timestamp::now().into()),
        ..LeaseSpec::default()
    });
    let written = match leases.get(&Key::new(NAMESPACE, LEASE)).await? {
        None => leases.create(&Lease { metadata: record::named(LEASE), spec }).await,
        Some(lease) => {
            if seen.0 != lease.metadata.resource_version {
                *seen = (lease.metadata.resource_version.clone(), Instant::now());
            }
            let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref());
            if holder != Some(name) && seen.1.elapsed() < LEASE_DURATION {
                return Ok(false);
            }
            leases.update(&Lease { spec, ..lease }).await
        }
    };
    match written {
        Err(error) if error.is_conflict() || error.is_already_exists() => Ok(false),
        written => written.map(|_| true),
    }
}
