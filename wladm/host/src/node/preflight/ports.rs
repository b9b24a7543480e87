//! Ports: free on this host, open in its firewall, and reachable on the control planes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use defaults::port::{self, VXLAN};
use futures_util::future::join_all;

use super::Findings;
use crate::config::{BuiltIn, Component};
use crate::machine::{API_PORT, LOCAL_API, STORE_PEER_PORT, STORE_PORT};
use crate::network::endpoint::Endpoint;
use crate::network::firewall::{Firewall, Hook};
use crate::network::probes;
use crate::node::host::Host;
use crate::node::{ingress, services};
use crate::text::comma_separated;

/// The packets stay within the kernel.
const TRIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// The sources of the firewall's trial, which no network routes.
const STRANGER_V4: Ipv4Addr = Ipv4Addr::new(169, 254, 87, 1);
const STRANGER_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0x57, 0, 0, 0, 0, 1);

/// Reports ports that another process holds.
pub(super) fn in_use(host: &Host) -> Findings {
    let config = &host.cluster.config;
    let of = |component| match component {
        Component::Store => &[STORE_PORT, STORE_PEER_PORT, 2381][..],
        Component::Apiserver => &[API_PORT],
        Component::Scheduler => &[port::SCHEDULER_OPS],
        Component::ControllerManager => &[port::CONTROLLER_MANAGER_OPS],
        Component::Kubelet => &[port::KUBELET_OPS, port::KUBELET],
        Component::Proxy if config.has(BuiltIn::Dns) => &[port::DNS, port::PROXY_OPS],
        Component::Proxy => &[port::PROXY_OPS],
        Component::Ingress => &[port::INGRESS_OPS],
    };
    let ports = services::components(host).flat_map(|component| of(component).iter().copied());
    let mut problems: Vec<_> = ports
        .chain([LOCAL_API.port()])
        .chain(ingress::has_controller_service(host).then_some(ingress::CONTROLLER_OPS_PORT))
        .filter(|port| is_in_use(*port, TcpListener::bind))
        .map(|port| {
            format!("TCP port {port} is in use: stop what `{}` shows", command!("ss -tlnp sport = {}", port))
        })
        .collect();
    let is_taken = |port| is_in_use(port, UdpSocket::bind);
    let has_dns = config.has(BuiltIn::Proxy) && config.has(BuiltIn::Dns);
    for (port, is_needed) in [(port::DNS, has_dns), (port::WIREGUARD, config.has_wireguard())] {
        if is_needed && is_taken(port) {
            let ss = command!("ss -ulnp sport = {}", port);
            problems.push(format!("UDP port {port} is in use: stop what `{ss}` shows"));
        }
    }
    // VXLAN devices can share the port, and a cluster on one link may never need it.
    let warning = (config.has_pod_network() && !config.has_wireguard() && is_taken(VXLAN)).then(|| {
        format!(
            "UDP port {VXLAN} is in use, which may break the tunnel between nodes: see `ss -ulnp sport = \
             {VXLAN}`, and `ip link show type vxlan` for what an earlier cluster has left"
        )
    });
    Findings { problems, warnings: warning.into_iter().collect(), ..Findings::default() }
}

/// Whether a socket of either IP family has the port. A kernel may lack IPv6.
fn is_in_use<S>(port: u16, bind: fn(SocketAddr) -> io::Result<S>) -> bool {
    let failure = |any: IpAddr| bind(SocketAddr::new(any, port)).err().map(|error| error.kind());
    failure(Ipv4Addr::UNSPECIFIED.into()).is_some()
        || failure(Ipv6Addr::UNSPECIFIED.into()) == Some(io::ErrorKind::AddrInUse)
}

/// Warns of ports that the host's firewall closes to an unknown source. Its rules may yet admit the other nodes, which
/// only they can try.
pub(super) fn closed(host: &Host) -> Vec<String> {
    let address = host.machine.address;
    let Some(firewall) = Firewall::detect(Hook::Input, address.is_ipv4()) else { return Vec::new() };
    let name = firewall.describe(Hook::Input);
    let own = if host.machine.control_plane { &[STORE_PORT, STORE_PEER_PORT, API_PORT][..] } else { &[] };
    let is_node = !host.settings.witness;
    let tcp = if is_node { [own, &[port::KUBELET]].concat() } else { vec![STORE_PORT, STORE_PEER_PORT] };
    let tunnel = if host.cluster.config.has_wireguard() { port::WIREGUARD } else { VXLAN };
    let udp = Vec::from_iter((is_node && host.cluster.config.has_pod_network()).then_some(tunnel));
    let closed = match try_ports(address, tcp, udp) {
        Ok(closed) => closed,
        Err(error) => return vec![format!("cannot test which ports {name} closes: {error:#}")],
    };
    let warning = |(protocol, ports): (&str, Vec<u16>)| {
        format!(
            "{name} closes {} port {} to unknown hosts: unless it admits the other nodes, {}",
            protocol.to_uppercase(),
            comma_separated(&ports),
            firewall.open_ports(protocol, &ports, address.is_ipv4())
        )
    };
    ["tcp", "udp"].into_iter().zip(closed).filter(|(_, ports)| !ports.is_empty()).map(warning).collect()
}

/// Returns those TCP and UDP ports that a packet from another network namespace does not reach.
fn try_ports(address: IpAddr, mut tcp: Vec<u16>, mut udp: Vec<u16>) -> Result<[Vec<u16>; 2]> {
    let source = if address.is_ipv4() { IpAddr::from(STRANGER_V4) } else { STRANGER_V6.into() };
    let stranger = Endpoint::create(2, vec![source])?;
    // A port that cannot be bound has been reported as in use.
    tcp.retain(|port| {
        let target = SocketAddr::new(address, *port);
        TcpListener::bind(target).is_ok_and(|_listener| {
            stranger.enter(|| TcpStream::connect_timeout(&target, TRIAL_TIMEOUT)).is_err()
        })
    });
    udp.retain(|port| {
        let deliver = |receiver: UdpSocket| -> io::Result<usize> {
            stranger.enter(|| UdpSocket::bind((source, 0))?.send_to(&[0], (address, *port)))?;
            receiver.set_read_timeout(Some(TRIAL_TIMEOUT))?;
            receiver.recv(&mut [0])
        };
        UdpSocket::bind((address, *port)).is_ok_and(|receiver| deliver(receiver).is_err())
    });
    Ok([tcp, udp])
}

/// Dials the control planes at their recorded addresses.
pub async fn control_planes(host: &Host) -> Findings {
    let store = if host.machine.control_plane { &[STORE_PORT, STORE_PEER_PORT][..] } else { &[] };
    let planes = host.cluster.control_planes.iter().filter(|one| one.address != host.machine.address);
    let dial = async |port: u16| {
        let targets = Vec::from_iter(planes.clone().map(|one| SocketAddr::new(one.address, port)));
        let results = join_all(targets.iter().map(|target| probes::connect(None, *target))).await;
        unreachable(&Vec::from_iter(targets.into_iter().zip(results)))
    };
    join_all([&[API_PORT], store].concat().into_iter().map(dial)).await.into_iter().collect()
}

fn unreachable(results: &[(SocketAddr, io::Result<()>)]) -> Findings {
    let failed =
        results.iter().filter_map(|(target, result)| Some(format!("{target} ({})", result.as_ref().err()?)));
    let failed: Vec<_> = failed.collect();
    let list = failed.join(", ");
    if failed.is_empty() {
        Findings::default()
    } else if failed.len() == results.len() {
        Findings::from(vec![format!(
            "this host reaches no control plane at its recorded address, {list}: open that port in the firewalls on \
             the way. A worker reaches a control plane behind NAT once that has a `publicAddress`. Control planes and \
             witnesses need a network or VPN that routes to those addresses"
        )])
    } else {
        let warning =
            format!("this host does not reach {list}: unless that control plane is down, open the port");
        Findings { warnings: vec![warning], ..Findings::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_is_taken_in_one_family_is_in_use() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let other = TcpListener::bind(address).unwrap();
            assert!(is_in_use(other.local_addr().unwrap().port(), TcpListener::bind), "{address}");
        }
    }

    #[test]
    fn one_reachable_control_plane_is_enough() {
        let dialled = |reached: &[bool]| {
            let result =
                |is_reached: &bool| if *is_reached { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) };
            let target = SocketAddr::from(([192, 0, 2, 11], API_PORT));
            let findings = unreachable(&Vec::from_iter(reached.iter().map(|one| (target, result(one)))));
            (findings.problems.len(), findings.warnings.len())
        };
        assert_eq!(
            [dialled(&[true, true]), dialled(&[true, false]), dialled(&[false, false])],
            [(0, 0), (0, 1), (1, 0)]
        );
    }
}
