//! Detects other hosts that hold an address, by ARP and NDP.

#![allow(unsafe_code, reason = "registering a descriptor with tokio is unsafe")]

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use futures_util::future::select_all;
use nix::sys::socket::{MsgFlags, recv, send};
use tokio::io::unix::AsyncFd;

use super::Placement;
use netlink::{Link, arp, ndp, packet};

const MAX_FRAME_LENGTH: usize = 1514;

/// Listens for each of some addresses on its own link. A claim on another link takes no traffic from it.
#[derive(Debug, Default)]
pub(super) struct Listener {
    placement: Placement,
    /// By the index of the link.
    links: BTreeMap<u32, LinkListener>,
}

impl Listener {
    /// Listens for these addresses from now on. Links that stay keep their queued frames. Needs a tokio runtime.
    pub(super) fn listen_for(&mut self, placement: Placement) -> io::Result<()> {
        let mut earlier = std::mem::take(self).links;
        for link in placement.values() {
            if let Entry::Vacant(entry) = self.links.entry(link.index) {
                let kept = earlier.remove(&link.index).filter(|listener| listener.own_mac == link.hardware);
                entry.insert(kept.map_or_else(|| LinkListener::open(link), Ok)?);
            }
        }
        self.placement = placement;
        Ok(())
    }

    /// Sends a probe for each address, to which the kernel of any other holder replies with a claim.
    pub(super) fn probe(&self) -> io::Result<()> {
        self.placement.iter().try_for_each(|(address, link)| self.links[&link.index].probe(*address))
    }

    /// Waits for the next of the addresses that another host claims. Cancel safe.
    pub(super) async fn next_claim(&self) -> io::Result<IpAddr> {
        if self.links.is_empty() {
            return std::future::pending().await;
        }
        let on_link = async |index: u32| loop {
            let address = self.links[&index].next_claim().await?;
            if self.placement.get(&address).is_some_and(|link| link.index == index) {
                return Ok(address);
            }
        };
        select_all(Vec::from_iter(self.links.keys().map(|index| Box::pin(on_link(*index))))).await.0
    }
}

/// Receives the ARP frames and neighbour advertisements of other hosts on a link.
#[derive(Debug)]
struct LinkListener {
    arp: AsyncFd<OwnedFd>,
    ndp: AsyncFd<OwnedFd>,
    own_mac: Vec<u8>,
}

impl LinkListener {
    fn open(link: &Link) -> io::Result<Self> {
        let arp = packet::open(link, arp::ETHERTYPE_ARP, &[])?;
        let ndp = packet::open(link, ndp::ETHERTYPE_IPV6, &ndp::ADVERTISEMENT_FILTER)?;
        // SAFETY: the descriptors are open, and an `OwnedFd` stays the same descriptor while it lives.
        let (arp, ndp) = unsafe { (AsyncFd::register(arp)?, AsyncFd::register(ndp)?) };
        Ok(Self { arp, ndp, own_mac: link.hardware.clone() })
    }

    fn probe(&self, address: IpAddr) -> io::Result<()> {
        let hardware =
            <[u8; 6]>::try_from(self.own_mac.as_slice()).map_err(|_| io::ErrorKind::Unsupported)?;
        let (socket, frame) = match address {
            IpAddr::V4(address) => (&self.arp, arp::probe(hardware, address)),
            IpAddr::V6(address) => (&self.ndp, ndp::probe(hardware, address)),
        };
        send(socket.as_raw_fd(), &frame, MsgFlags::empty())?;
        Ok(())
    }

    /// Waits for the next address that another host claims. Cancel safe.
    async fn next_claim(&self) -> io::Result<IpAddr> {
        let mut buffer = [0; MAX_FRAME_LENGTH];
        loop {
            let mut ready = tokio::select! {
                ready = self.arp.readable() => ready?,
                ready = self.ndp.readable() => ready?,
            };
            let received =
                ready.try_io(|socket| Ok(recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?));
            let Ok(received) = received else { continue };
            if let Some((hardware, address)) = claim(&buffer[..received?])
                && hardware[..] != self.own_mac[..]
                && !address.is_unspecified()
            {
                return Ok(address);
            }
        }
    }
}

fn claim(frame: &[u8]) -> Option<([u8; 6], IpAddr)> {
    let v4 = arp::sender(frame).map(|(hardware, address)| (hardware, IpAddr::V4(address)));
    v4.or_else(|| ndp::advertiser(frame).map(|(hardware, address)| (hardware, IpAddr::V6(address))))
}
