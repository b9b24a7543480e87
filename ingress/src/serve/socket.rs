//! TCP sockets and their options.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog.
const BACKLOG: u32 = 4096;
/// The idle time before TCP keepalive probes. Only they end a quiet stream whose peer has vanished.
const KEEPALIVE_IDLE_SECONDS: u32 = 60;
const KEEPALIVE_INTERVAL_SECONDS: u32 = 15;

/// One type for TLS and plain connections, so that hyper's code is instantiated once.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Listens on `address`, or on all of both families. Connections inherit the options of [`tune`].
pub(super) fn listen(address: Option<IpAddr>, port: u16) -> io::Result<TcpListener> {
    let (socket, address) = match address.filter(|address| *address != Ipv6Addr::UNSPECIFIED) {
        Some(address @ IpAddr::V4(_)) => (TcpSocket::new_v4()?, address),
        Some(address @ IpAddr::V6(_)) => (TcpSocket::new_v6()?, address),
        None => match TcpSocket::new_v6() {
            Ok(socket) => {
                setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
                (socket, Ipv6Addr::UNSPECIFIED.into())
            }
            // A kernel without IPv6.
            Err(_) => (TcpSocket::new_v4()?, Ipv4Addr::UNSPECIFIED.into()),
        },
    };
    tune(&socket)?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(address, port))?;
    socket.listen(BACKLOG)
}

/// Turns Nagle's algorithm off and keepalive probes on.
pub(super) fn tune(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECONDS)?;
    Ok(setsockopt(socket, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_SECONDS)?)
}
