//! Binds a TCP listener. The IPv6 wildcard serves every IP family that the host has, as with Go's `net.Listen`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::errno::Errno;
use nix::sys::socket::{Backlog, setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket};

/// Listens on `address`.
///
/// `::` also serves IPv4, whatever `net.ipv6.bindv6only` says, and only IPv4 on a kernel without IPv6. Unlike in Go,
/// `0.0.0.0` serves only IPv4: released clusters use it, and an upgrade must open no port.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(v6) if *v6.ip() != Ipv6Addr::UNSPECIFIED => TcpSocket::new_v6()?,
        SocketAddr::V6(_) => match TcpSocket::new_v6() {
            Ok(socket) => {
                setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
                socket
            }
            Err(error) if error.raw_os_error() == Some(Errno::EAFNOSUPPORT as i32) => {
                return listen((Ipv4Addr::UNSPECIFIED, address.port()).into());
            }
            Err(error) => return Err(error),
        },
    };

    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(i32::from(Backlog::MAXCONN).unsigned_abs())
}
