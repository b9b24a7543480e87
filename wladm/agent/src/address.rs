//! The task that records the interfaces of the host's addresses. On a worker, it also moves the host once its address
//! is gone and an administrator has allowed the new one.

use std::os::fd::AsRawFd;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR};
use nix::sys::socket::{AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket};
use process::Backoff;
use tokio::net::UdpSocket;
use tokio::process::Command;
use tokio::sync::watch;
use tracing::warn;
use wladm_host::node::address::{self, Interfaces};
use wladm_host::node::host::Host;

/// The delay after a change, in which a DHCP client may put the address back.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// Each attempt before the move is allowed leaves a denied CSR behind.
const BACKOFF: Backoff = Backoff::new(SETTLE_DELAY, Duration::from_secs(30));

/// Runs `wladm address change` for as long as that is needed. The command ends by restarting the agent.
pub(crate) async fn run(mut files: watch::Receiver<()>) -> Result<()> {
    let addresses = subscribe().context("cannot watch this host's addresses")?;
    record(&Host::open()?);

    let mut delay = SETTLE_DELAY;
    loop {
        tokio::time::sleep(delay).await;
        // The notifications so far are covered by what is read below. Any that follow an error cause another round.
        while addresses.try_recv(&mut [0]).is_ok() {}
        files.mark_unchanged();
        let host = Host::open()?;
        record(&host);
        if host.machine.control_plane || !address::can_move(&host)? {
            let mut notification = [0];
            tokio::select! {
                _ = addresses.recv(&mut notification) => {}
                changed = files.changed() => changed?,
            }
            delay = SETTLE_DELAY;
            continue;
        }
        let mut command = Command::new(&host.wladm);
        let output = command.args(["address", "change"]).stdin(Stdio::null()).output().await;
        let output = output.with_context(|| format!("cannot run {}", host.wladm.display()))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let error = stderr.split_once("wladm: ").map_or(&*stderr, |(_, error)| error).trim();
            warn!("this host's address has changed: {error}");
        }
        delay = BACKOFF.next(delay);
    }
}

fn record(host: &Host) {
    if let Err(error) = Interfaces::update(host) {
        warn!("cannot record the interfaces of this host's addresses: {error:#}");
    }
}

/// A netlink socket that gets a datagram whenever an address is added or removed. tokio has no type for it, and reads
/// it as it does UDP.
pub(crate) fn subscribe() -> Result<UdpSocket> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Netlink, SockType::Datagram, flags, SockProtocol::NetlinkRoute)?;
    bind(
        socket.as_raw_fd(),
        &NetlinkAddr::new(0, (RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR).cast_unsigned()),
    )?;
    Ok(UdpSocket::from_std(socket.into())?)
}
