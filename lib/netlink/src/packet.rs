//! A packet socket for one EtherType on one link; see packet(7).

#![allow(unsafe_code, reason = "nix has no safe way to build a packet socket address or to attach a filter")]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use super::Link;

/// Opens a non-blocking socket for whole Ethernet frames. It receives only those with each `(offset, byte)` of `filter`.
pub fn open(link: &Link, ethertype: u16, filter: &[(u8, u8)]) -> io::Result<OwnedFd> {
    // Without a protocol, nothing is received until the bind.
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    if !filter.is_empty() {
        attach_filter(&socket, filter)?;
    }
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: i32::try_from(link.index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = size_of_val(&address) as libc::socklen_t;
    // SAFETY: the address outlives the call, and its length is given with it.
    Errno::result(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) })?;
    Ok(socket)
}

/// Compiles the filter to classic BPF, whose result is the number of bytes to keep.
fn attach_filter(socket: &OwnedFd, filter: &[(u8, u8)]) -> io::Result<()> {
    let instruction = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let mut code = Vec::new();
    for &(offset, byte) in filter {
        code.extend([
            instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, offset.into()),
            libc::sock_filter { jt: 1, ..instruction(libc::BPF_JMP | libc::BPF_JEQ, byte.into()) },
            instruction(libc::BPF_RET, 0),
        ]);
    }
    code.push(instruction(libc::BPF_RET, u32::MAX));
    let len = u16::try_from(code.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: code.as_mut_ptr() };
    let length = size_of_val(&program) as libc::socklen_t;
    // SAFETY: the program and its instructions outlive the call, which copies them, and both lengths are given.
    Errno::result(unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            (&raw const program).cast(),
            length,
        )
    })?;
    Ok(())
}
