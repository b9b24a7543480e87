//! The sockets of the kubelet API.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::Context;
use nix::sys::socket::{Backlog, setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket};

/// Listens on `address`. The API server calls a node at its first address, so `0.0.0.0` includes that one even if it
/// is IPv6. Unlike upstream's wildcard, it includes no other IPv6 address: an upgrade would open the port there.
pub(super) fn bind(address: SocketAddr, node_address: Option<IpAddr>) -> anyhow::Result<Vec<TcpListener>> {
    let failed = |address: SocketAddr| format!("cannot listen on {address}");
    let listen = |address| process::listen(address).with_context(|| failed(address));

    let is_ipv4_wildcard = address.ip() == Ipv4Addr::UNSPECIFIED;
    let Some(node_address) = node_address.filter(|own| own.is_ipv6() && is_ipv4_wildcard) else {
        return Ok(vec![listen(address)?]);
    };

    let on_node = SocketAddr::new(node_address, address.port());
    if node_address.is_unspecified() {
        return Ok(vec![listen(on_node)?]);
    }
    Ok(vec![listen(address)?, listen_in_advance(on_node).with_context(|| failed(on_node))?])
}

/// Listens on an IPv6 address that the host may not have yet, as during a boot or while a tunnel is down.
fn listen_in_advance(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(i32::from(Backlog::MAXCONN).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    const HOST_ADDRESSES: [&str; 3] = ["192.0.2.1", "fd00::1", "2001:db8::1"];

    fn shell(script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
    }

    #[tokio::test]
    async fn the_ipv4_wildcard_includes_the_nodes_first_address_and_the_ipv6_wildcard_includes_all() {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        shell("ip link set lo up; echo 1 >/proc/sys/net/ipv6/bindv6only");

        // The sockets are bound before the host has its addresses.
        let cases = [
            ("0.0.0.0", "192.0.2.1", [true, false, false]),
            ("0.0.0.0", "fd00::1", [true, true, false]),
            ("0.0.0.0", "::", [true, true, true]),
            ("::", "192.0.2.1", [true, true, true]),
            ("127.0.0.1", "fd00::1", [false, false, false]),
        ];
        let _listeners = Vec::from_iter(cases.iter().zip(10250..).map(|((address, node, _), port)| {
            bind(SocketAddr::new(address.parse().unwrap(), port), node.parse().ok()).unwrap()
        }));
        shell("ip address add 192.0.2.1 dev lo");
        shell("for address in fd00::1 2001:db8::1; do ip address add $address dev lo nodad; done");
        // The kernel adds an IPv6 address's route in the background.
        shell(
            "for address in fd00::1 2001:db8::1; do until ip route get $address | grep -q ^local; do :; done; done",
        );

        for ((address, node, expected), port) in cases.into_iter().zip(10250..) {
            let reached = HOST_ADDRESSES.map(|host| TcpStream::connect((host, port)).is_ok());
            assert_eq!(reached, expected, "--address={address} --node-ip={node}");
        }
    }
}
