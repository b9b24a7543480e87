//! A small blocking netlink client for routes, addresses, links, WireGuard, conntrack and nftables. Requests take
//! microseconds. `arp`, `ndp` and `packet` announce an address on its link.

mod addresses;
pub mod arp;
mod flows;
mod links;
mod mark_rule;
mod message;
pub mod ndp;
mod nftables;
pub mod packet;
mod routes;
mod rtnetlink;
pub mod wireguard;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, sendto, socket,
};

pub use addresses::{AddressEntry, LABEL_SUFFIX, Link};
pub use flows::Flow;
pub use links::{Neighbour, NeighbourTable, Vxlan};
pub use mark_rule::MarkRule;
pub use message::{Message, attribute, attributes, encode, nested};
pub use nftables::{GET_TABLE, generation_of};
pub use routes::{Route, RouteOptions, ServiceRoute, Target};

/// The index of the loopback interface in every network namespace.
pub const LOOPBACK: u32 = 1;

/// `NLM_F_REQUEST`.
const REQUEST: u16 = 1;
/// `NLM_F_ACK`.
const ACKNOWLEDGE: u16 = 4;
/// `NLM_F_CREATE`.
pub const CREATE: u16 = 0x400;
/// `NLM_F_REPLACE`.
pub const REPLACE: u16 = 0x100;
/// `NLM_F_ROOT | NLM_F_MATCH`: all objects.
pub const DUMP: u16 = 0x300;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const HEADER_BYTES: usize = 16;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// `NFNL_SUBSYS_NFTABLES`.
const NFTABLES: u8 = 10;
/// The kernel sends parts of a dump in pieces of at most 32 KiB.
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;

/// The size limit of a batch; the kernel's default socket buffer takes more than twice as much.
const MAX_TRANSACTION_BYTES: usize = 80 * 1024;

/// A response message: its type, and the payload after the header.
pub type Response = (u16, Vec<u8>);

/// A netlink socket, bound to the network namespace of the thread that opens it.
#[derive(Debug)]
pub struct Socket {
    descriptor: OwnedFd,
    /// The sequence numbers of the current request's first and last message, which its responses repeat.
    first: u32,
    sequence: u32,
}

impl Socket {
    /// Opens a socket for routes, addresses and links.
    pub fn route() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkRoute)
    }

    /// Opens a socket for nftables and conntrack.
    pub fn netfilter() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkNetFilter)
    }

    fn open(protocol: SockProtocol) -> io::Result<Self> {
        let descriptor = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        bind(descriptor.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        Ok(Self { descriptor, first: 0, sequence: 0 })
    }

    /// Sends a request and collects its responses. An error number in a response becomes an error.
    pub fn request(&mut self, message: &Message) -> io::Result<Vec<Response>> {
        let mut responses = Vec::new();
        self.request_each(message, |kind, body| responses.push((kind, body.to_vec())))?;
        Ok(responses)
    }

    /// Sends a request, and passes each response's type and payload to `visit` without keeping it.
    pub fn request_each(&mut self, message: &Message, visit: impl FnMut(u16, &[u8])) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        self.first = self.sequence;
        let dump = message.flags & DUMP == DUMP && message.flags & CREATE == 0;
        let flags = if dump { REQUEST } else { REQUEST | ACKNOWLEDGE };
        self.exchange(&message.encode(flags, self.sequence), visit)
    }

    /// Sends a request and reads until its last response.
    fn exchange(&self, bytes: &[u8], mut visit: impl FnMut(u16, &[u8])) -> io::Result<()> {
        sendto(self.descriptor.as_raw_fd(), bytes, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
        loop {
            let length = recv(self.descriptor.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            if self.dispatch(&buffer[..length], &mut visit)? {
                return Ok(());
            }
        }
    }

    /// Whether the messages fit into one transaction, which is sent as a single datagram.
    pub fn fits(messages: &[Message]) -> bool {
        messages.iter().map(Message::size).sum::<usize>() < MAX_TRANSACTION_BYTES
    }

    /// Applies nftables messages as one atomic transaction.
    pub fn transact(&mut self, messages: &[Message]) -> io::Result<()> {
        let frame = |kind| Message::new(kind, 0, &[0, 0, 0, NFTABLES]);
        self.sequence = self.sequence.wrapping_add(1);
        self.first = self.sequence;
        let mut bytes = frame(BATCH_BEGIN).encode(REQUEST, self.sequence);
        for (index, message) in messages.iter().enumerate() {
            self.sequence = self.sequence.wrapping_add(1);
            // Errors are always reported; the last message is also acknowledged, after the commit.
            let flags = if index + 1 == messages.len() { REQUEST | ACKNOWLEDGE } else { REQUEST };
            bytes.extend(message.encode(flags, self.sequence));
        }
        bytes.extend(frame(BATCH_END).encode(REQUEST, self.sequence.wrapping_add(1)));
        self.exchange(&bytes, |_, _| ())
    }

    /// Passes the messages of one datagram to `visit`. Returns true after the last one.
    fn dispatch(&self, mut packet: &[u8], visit: &mut impl FnMut(u16, &[u8])) -> io::Result<bool> {
        while packet.len() >= HEADER_BYTES {
            let word = |at: usize| u32::from_ne_bytes(packet[at..at + 4].try_into().expect("four bytes"));
            let (length, sequence) = (word(0) as usize, word(8));
            let kind = u16::from_ne_bytes([packet[4], packet[5]]);
            let Some(body) = packet.get(HEADER_BYTES..length) else {
                let message = "a netlink message is longer than its datagram";
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            };
            // Responses left over from a failed transaction have lower sequence numbers.
            if sequence.wrapping_sub(self.first) <= self.sequence.wrapping_sub(self.first) {
                match kind {
                    DONE => return Ok(true),
                    ERROR => {
                        let number = body.first_chunk().map_or(0, |code| -i32::from_ne_bytes(*code));
                        return if number == 0 {
                            Ok(true)
                        } else {
                            Err(io::Error::from_raw_os_error(number))
                        };
                    }
                    _ => visit(kind, body),
                }
            }
            packet = packet.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        Ok(false)
    }
}
