//! Asks the kernel for the state of another process's TCP socket, as sock_diag(7) describes.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;
/// `FIN_WAIT1`, `FIN_WAIT2`, `TIME_WAIT`, `LAST_ACK` and `CLOSING`.
const CLOSED_STATES: [u8; 5] = [4, 5, 6, 9, 11];

/// One end of a TCP connection in the kubelet's network namespace.
#[derive(Clone, Copy)]
pub(crate) struct SocketId {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

impl SocketId {
    /// Whether the socket's owner has closed it. The other end learns that only after it has read all data.
    /// False if the kernel does not know the socket, or lacks `tcp_diag`.
    pub(crate) fn is_closed(self) -> bool {
        self.state().is_some_and(|state| CLOSED_STATES.contains(&state))
    }

    fn state(self) -> Option<u8> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let netlink =
            socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkSockDiag).ok()?;

        // The kernel queues its response before `send` returns. An `inet_diag_msg` starts with family and state.
        let mut response = [0; HEADER_BYTES + 2];
        send(netlink.as_raw_fd(), &self.request(), MsgFlags::empty()).ok()?;
        recv(netlink.as_raw_fd(), &mut response, MsgFlags::empty()).ok()?;
        (response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then_some(response[HEADER_BYTES + 1])
    }

    /// An `nlmsghdr` and an `inet_diag_req_v2`.
    fn request(self) -> Vec<u8> {
        let family = if self.local.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let padded = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
            IpAddr::V6(ip) => ip.octets(),
        };
        [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
            &[0; 8], // sequence number and port ID
            &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
            &[0xff; 4], // all states
            &self.local.port().to_be_bytes(),
            &self.remote.port().to_be_bytes(),
            &padded(self.local),
            &padded(self.remote),
            &[0; 4],    // any interface
            &[0xff; 8], // no cookie
        ]
        .concat()
    }
}
