//! Reads the kernel's notifications of nftables transactions, as `nft monitor` does, to tell whether another program
//! has touched the proxy's tables or only its own.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname, recv,
    setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use netlink::{attribute, generation_of};

/// The bit of `NFNLGRP_NFTABLES` in a netlink address.
const GROUP: u32 = 1 << 6;
/// `NFT_MSG_NEWGEN`, the last notification of each transaction.
const NEW_GENERATION: u16 = 10 << 8 | 15;
/// The attribute that names the table, in every other notification.
const TABLE: u16 = 1;
const OWN_TABLES: &[u8] = b"windlass-";
const HEADER_BYTES: usize = 16;
/// The notifications that the kernel queues between two checks: some ten thousand rules or elements.
const MAX_QUEUED_BYTES: usize = 4 << 20;
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;
/// The kernel increments the generation before it sends the transaction's notifications.
const NOTIFICATION_TIMEOUT: TimeVal = TimeVal::new(0, 200_000);

#[derive(Debug)]
pub(super) struct Monitor(OwnedFd);

impl Monitor {
    /// Opens a monitor that is not yet subscribed.
    pub(super) fn open() -> io::Result<Self> {
        let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkNetFilter);
        let descriptor = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        bind(descriptor.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        setsockopt(&descriptor, sockopt::ReceiveTimeout, &NOTIFICATION_TIMEOUT)?;
        // Only the initial user namespace may exceed `net.core.rmem_max`.
        setsockopt(&descriptor, sockopt::RcvBufForce, &MAX_QUEUED_BYTES)
            .or_else(|_| setsockopt(&descriptor, sockopt::RcvBuf, &MAX_QUEUED_BYTES))?;
        Ok(Self(descriptor))
    }

    /// Unsubscribes and discards what is queued. The proxy's own transactions would cost a notification per element.
    pub(super) fn pause(&self) -> io::Result<()> {
        self.join(0)?;
        while matches!(
            recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT),
            Ok(_) | Err(Errno::ENOBUFS)
        ) {}
        Ok(())
    }

    pub(super) fn resume(&self) -> io::Result<()> {
        self.join(GROUP)
    }

    fn join(&self, groups: u32) -> io::Result<()> {
        let port = getsockname::<NetlinkAddr>(self.0.as_raw_fd())?.pid();
        Ok(bind(self.0.as_raw_fd(), &NetlinkAddr::new(port, groups))?)
    }

    /// Reads the transactions after `generation` up to `current` or later, and returns the generation of the last.
    /// `None` if one of them touched a table of the proxy, or if notifications were lost.
    pub(super) fn skip_unrelated(&self, mut generation: u32, current: u32) -> Option<u32> {
        let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
        while current.wrapping_sub(generation).cast_signed() > 0 {
            let length = recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()).ok()?;
            let mut packet = &buffer[..length];
            while let Some(header) = packet.first_chunk::<HEADER_BYTES>() {
                let length = u32::from_ne_bytes(*header.first_chunk()?) as usize;
                let body = packet.get(HEADER_BYTES..length)?;
                if u16::from_ne_bytes([header[4], header[5]]) == NEW_GENERATION {
                    let next = generation_of(body)?;
                    match next.wrapping_sub(generation).cast_signed() {
                        ..=0 => {}
                        1 => generation = next,
                        _ => return None,
                    }
                } else if attribute(body.get(4..)?, TABLE)?.starts_with(OWN_TABLES) {
                    return None;
                }
                packet = packet.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
        Some(generation)
    }
}
