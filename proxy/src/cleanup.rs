//! `--cleanup`: removes everything that the proxy created on a node.

use std::path::Path;

use anyhow::Context;
use tracing::{info, warn};

use crate::balancer::is_ours;
use crate::nft::{Family, Library, Table};
use crate::pods::topology::Topology;
use crate::pods::{cni, routes, rules, wireguard};
use crate::{firewall, policy, services, sysctl};
use netlink::Socket;

/// Removes the proxy's tables, firewall rules, routes, addresses and CNI configuration. Anything already absent is skipped.
pub fn cleanup(cni_directory: &Path) -> anyhow::Result<()> {
    remove(&[services::TABLE, rules::TABLE, policy::TABLE], cni_directory)?;
    let mut socket = Socket::route().context("cannot open a netlink socket to remove addresses")?;
    for entry in socket.addresses()?.iter().filter(|entry| is_ours(entry)) {
        socket.delete_address(entry)?;
    }
    services::routes::apply(&mut socket, &[], &[])
        .context("cannot remove the routes to the Service ranges")?;
    // A broken firewall tool must not keep a host from being reset.
    if let Err(error) = firewall::remove() {
        warn!(%error, "cannot remove the accept rules from the host's firewall; run --cleanup again once it works");
    }
    info!("removed all tables, routes, devices, addresses and files of the proxy");
    Ok(())
}

/// Removes the pod network of an earlier run, which would get in the way of another CNI plugin.
pub(crate) fn pod_network(cni_directory: &Path) -> anyhow::Result<()> {
    if Library::open()?.run(&format!("list chain ip {} guard-loopback", rules::TABLE)).is_ok() {
        sysctl::route_localnet(false);
        info!("removing the pod network of an earlier run");
    }
    remove(&[rules::TABLE, policy::TABLE], cni_directory)
}

fn remove(tables: &[&str], cni_directory: &Path) -> anyhow::Result<()> {
    let removal = tables.iter().flat_map(|name| Family::ALL.map(|family| Table::removal(family, name)));
    Library::open()?.run(&removal.collect::<String>()).context("cannot remove the nftables tables")?;
    let mut socket = Socket::route().context("cannot open a netlink socket to remove routes")?;
    routes::apply(&mut socket, &Topology::default()).context("cannot remove routes and VXLAN devices")?;
    wireguard::remove(&mut socket).context("cannot remove the WireGuard device")?;
    cni::remove(cni_directory).context("cannot remove the CNI configuration")
}
