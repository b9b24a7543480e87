//! What a lab serves on this machine: the API servers' load balancer, published ports and the registry.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use anyhow::{Context, Result, bail};
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::node::Service;

use crate::machine::{self, GATEWAY};
use crate::port::Protocol;
use crate::state::Lab;
use crate::{balancer, firewall, registry, suggest};

pub(crate) fn services(lab: &Lab) -> Result<Vec<Service>> {
    let on = |machines: &[Machine], port| {
        Vec::from_iter(machines.iter().map(|one| SocketAddr::new(one.address, port)))
    };
    let mut api_servers = balancer::service(lab.cluster.endpoint, &on(&lab.cluster.members, API_PORT))?;
    if firewall::is_managed() {
        let directory = lab.directory.canonicalize()?;
        api_servers.arguments.push(format!("--open-firewall-for={}", directory.display()));
    }

    let mut services = vec![api_servers];
    for port in &lab.ports {
        let backends = match port.target_address {
            Some(address) => vec![SocketAddr::new(address, port.target_port)],
            None => on(&lab.clone().without_autoscaled().machines, port.target_port),
        };
        services.push(balancer::forwarder(port.listen, port.protocol, &backends)?);
    }
    if let Some(address) = lab.registry {
        services.push(registry::service(lab, address)?);
        if !address.ip().is_unspecified() {
            services.push(balancer::forwarder(
                (lab.gateway(), address.port()).into(),
                Protocol::Tcp,
                &[address],
            )?);
        }
    }
    Ok(services)
}

/// Starts the gateway, or restarts it if its services have changed.
pub(crate) fn start(lab: &Lab) -> Result<()> {
    if let Some(init) = machine::init_of(lab, GATEWAY) {
        let reports = machine::reports(lab, GATEWAY, init.pid).unwrap_or_default();
        let running = reports.into_iter().filter_map(|report| report.service).map(|one| one.arguments);
        if running.eq(services(lab)?.into_iter().map(|one| one.arguments)) {
            return Ok(());
        }
        machine::stop(lab, GATEWAY)?;
    }
    ensure_free(lab.published().chain([(lab.cluster.endpoint, Protocol::Tcp)]))?;
    machine::start(lab, GATEWAY)
}

/// Fails unless this machine can listen on all addresses at once.
pub(crate) fn ensure_free(addresses: impl IntoIterator<Item = (SocketAddr, Protocol)>) -> Result<()> {
    addresses
        .into_iter()
        .map(|(address, protocol)| bind(address, protocol))
        .collect::<Result<Vec<_>>>()
        .map(drop)
}

fn bind(address: SocketAddr, protocol: Protocol) -> Result<OwnedFd> {
    let (bound, flags) = match protocol {
        Protocol::Tcp => (TcpListener::bind(address).map(OwnedFd::from), "tlnp"),
        Protocol::Udp => (UdpSocket::bind(address).map(OwnedFd::from), "uanp"),
    };

    let suffix = protocol.suffix();
    match bound {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let port = address.port();
            bail!(
                "port {port}{suffix} of this machine is taken; `{}` shows by whom",
                suggest::as_root(&command!("ss -{} sport = {}", flags, port))
            )
        }
        bound => bound.with_context(|| format!("cannot listen on {address}{suffix}")),
    }
}
