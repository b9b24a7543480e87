//! Sends pings of the pods' full size to other nodes, and searches for the largest size that passes if they do not.
//!
//! A peer's kernel responds, so its release does not matter. A path that reports its limit by ICMP passes, as it does
//! for pods: the kernel then fragments the next ping.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::peers::Peer;
use super::{Failure, Outcome};
use crate::files;
use crate::network::endpoint::{Endpoint, LINK_PREFIX};
use crate::node::host::Host;
use crate::node::runtime::cni;

/// The MTU of a new link, and of a pod unless the CNI configuration has one.
const DEFAULT_MTU: u16 = 1500;
/// The lowest values of `podMTU`, without and with IPv6.
const MIN_MTU: u16 = 576;
const MIN_IPV6_MTU: u16 = 1280;
/// The smallest ping, which every link carries (RFC 791).
const MIN_SIZE: u16 = 68;
/// How many sizes a step of the search tries at once. Three steps cover Ethernet's, and four any.
const SIZES_PER_STEP: u16 = 16;
/// How often a size is sent before it counts as dropped.
const ATTEMPTS: u32 = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(400);

/// A peer to which full-size packets do not pass, and the largest size that does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NarrowPath {
    pub size: u16,
    pub peer: String,
}

/// The MTU that a new pod of this node gets.
pub(super) fn pod_mtu(host: &Host) -> Result<u16> {
    let list: Value = serde_json::from_str(&files::read(&host.path(cni::proxy_file(host)))?)?;
    let ptp = list["plugins"].as_array().into_iter().flatten().find(|plugin| plugin["type"] == "ptp");
    let mtu = ptp.context("the proxy's CNI configuration lacks the plugin ptp")?["mtu"].as_u64();
    Ok(mtu.map_or(DEFAULT_MTU, |mtu| u16::try_from(mtu).unwrap_or(u16::MAX).max(MIN_SIZE)))
}

/// Makes the link of the endpoint with this `number` carry `mtu`, so that only the path limits a ping.
pub(super) fn widen_link(endpoint: &Endpoint, number: u8, mtu: u16) -> io::Result<()> {
    if mtu <= DEFAULT_MTU {
        return Ok(());
    }

    let outer = if_nametoindex(format!("{LINK_PREFIX}{number}").as_str())?;
    netlink::Socket::route()?.set_link_up(outer, mtu.into())?;

    let mut inside = endpoint.enter(netlink::Socket::route)?;
    let links = inside.links()?;
    let inner = links.iter().find(|link| link.name == "eth0").ok_or(io::ErrorKind::NotFound)?;
    inside.set_link_up(inner.index, mtu.into())
}

/// Measures the path to each peer in each family. Also returns the narrowest path, if the check fails.
pub(super) async fn check(
    source: &Endpoint,
    peers: &[Peer],
    mtu: u16,
) -> io::Result<(Outcome, Option<NarrowPath>)> {
    let has_family = |target: &IpAddr| source.addresses().iter().any(|own| own.is_ipv4() == target.is_ipv4());
    let targets =
        peers.iter().flat_map(|peer| peer.ranges.iter().map(move |range| (peer, range.broadcast())));
    let measurements = targets.filter(|(_, target)| has_family(target)).map(|(peer, target)| async move {
        let size = Pinger::open(source, target)?.measure(mtu).await;
        io::Result::Ok(size.map(|size| NarrowPath { size, peer: peer.name.clone() }))
    });
    let narrowest = try_join_all(measurements).await?.into_iter().flatten().min();

    Ok(match narrowest {
        Some(path) if path.size < mtu => {
            (Outcome::Failed(explain(&path, mtu, source.addresses())), Some(path))
        }
        Some(_) => (Outcome::Passed(format!("packets of {mtu} bytes reach other nodes")), None),
        None if peers.is_empty() => (Outcome::Passed("no other node could be tested".to_owned()), None),
        // Whether they are reachable at all is for the check of the pod network to say.
        None => (Outcome::Skipped("no other node responds to pings".to_owned()), None),
    })
}

/// `own` has an address of each of the cluster's IP families.
fn explain(NarrowPath { size, peer }: &NarrowPath, mtu: u16, own: &[IpAddr]) -> Failure {
    let cause = format!(
        "the pods of this node have an MTU of {mtu}, but only packets of up to {size} bytes pass between them and \
         the pods of {peer}, so large transfers hang"
    );
    let minimum = if own.iter().any(IpAddr::is_ipv6) { MIN_IPV6_MTU } else { MIN_MTU };
    let remedy = if *size >= minimum {
        format!(
            "set `podMTU: {size}` in the cluster's configuration and apply it, or the lowest value if nodes report \
             several. Running pods need no restart"
        )
    } else if own.iter().all(IpAddr::is_ipv6) {
        // Linux fragments no VXLAN packet that it sends over IPv6.
        format!(
            "podMTU cannot be below {minimum} in this cluster. Raise the MTU of the link between the hosts. Or give \
             their interfaces that link's MTU and use `podNetwork: wireguard`, which sends fragments"
        )
    } else {
        format!(
            "podMTU cannot be below {minimum} in this cluster. Raise the MTU of the link between the hosts, or give \
             their interfaces that link's MTU, so that the tunnel sends fragments"
        )
    };
    Failure::new("LargePacketsDropped", cause, remedy)
}

/// The state of a search for the largest size that passes.
#[derive(Debug)]
struct Search {
    full: u16,
    /// The largest size that got a response, however late.
    passed: Option<u16>,
    /// The sizes that were tried to the end.
    tried: Vec<u16>,
}

impl Search {
    /// The sizes of the next step, the largest first. Empty when the search is over.
    fn next_sizes(&self) -> Vec<u16> {
        if self.tried.is_empty() {
            return vec![self.full];
        }
        let low = self.passed.map_or(MIN_SIZE, |passed| passed.saturating_add(1));
        let high = self.tried.iter().copied().filter(|size| Some(*size) > self.passed).min();
        let Some(high) = high.filter(|high| *high > low) else { return Vec::new() };

        // The full size is part of each step, so that a lossy link is not taken for a narrow one.
        let stride = (high - low).div_ceil(SIZES_PER_STEP);
        std::iter::once(self.full).chain((low..high).step_by(stride.into()).rev()).collect()
    }
}

/// A raw ICMP socket for one target. It takes the same calls as a UDP socket with port 0.
struct Pinger {
    socket: UdpSocket,
    is_ipv4: bool,
}

impl Pinger {
    fn open(source: &Endpoint, target: IpAddr) -> io::Result<Self> {
        let (family, protocol) = match target {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket =
            std::net::UdpSocket::from(source.enter(|| Ok(socket(family, SockType::Raw, flags, protocol)?))?);
        socket.connect(SocketAddr::new(target, 0))?;
        Ok(Self { socket: UdpSocket::from_std(socket)?, is_ipv4: target.is_ipv4() })
    }

    /// The largest size up to `full` that passes. `None` if none does. A sound path costs one ping.
    async fn measure(&self, full: u16) -> Option<u16> {
        let mut search = Search { full, passed: None, tried: Vec::new() };
        loop {
            let sizes = search.next_sizes();
            if sizes.is_empty() {
                return search.passed;
            }

            for _ in 0..ATTEMPTS {
                for size in sizes.iter().filter(|size| Some(**size) > search.passed) {
                    // An error is that of an ICMP message about an earlier ping, and counts as a loss.
                    let _ = self.socket.send(&self.request(*size)).await;
                }
                let receive = async {
                    while search.passed != Some(full) {
                        search.passed = search
                            .passed
                            .max(self.response().await.filter(|size| (MIN_SIZE..=full).contains(size)));
                    }
                };
                if timeout(ATTEMPT_INTERVAL, receive).await.is_ok() {
                    return Some(full);
                }
            }
            search.tried.extend(sizes);
        }
    }

    /// An echo request that makes an IP packet of `size` bytes, and has that as its sequence number.
    fn request(&self, size: u16) -> Vec<u8> {
        let (kind, ip_header) = if self.is_ipv4 { (8, 20) } else { (128, 40) };
        // The kernel computes the checksum only for IPv6. The data is zero, and adds nothing to it.
        let (sum, carry) = size.overflowing_add(u16::from_be_bytes([kind, 0]));
        let checksum = !(sum + u16::from(carry));

        let mut packet = [[kind, 0], checksum.to_be_bytes(), [0, 0], size.to_be_bytes()].concat();
        packet.resize(usize::from(size - ip_header), 0);
        packet
    }

    /// Waits for a packet, and returns its sequence number if it is an echo reply.
    async fn response(&self) -> Option<u16> {
        let mut packet = [0; 128];
        let length = self.socket.recv(&mut packet).await.ok()?;
        // Only an IPv4 socket returns the IP header.
        let (start, reply) = if self.is_ipv4 { (usize::from(packet[0] & 0xf) * 4, 0) } else { (0, 129) };
        let &[kind, .., high, low] = packet[..length].get(start..start + 8)? else { return None };
        (kind == reply).then_some(u16::from_be_bytes([high, low]))
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::command::run;
    use crate::network::endpoint::on_thread;

    #[test]
    fn the_search_finds_the_exact_limit_in_a_few_steps() {
        for (full, max_steps) in [(1450, 4), (9000, 5), (u16::MAX, 5)] {
            for limit in (0..=full).step_by(7).chain([MIN_SIZE, full - 1, full]) {
                let mut search = Search { full, passed: None, tried: Vec::new() };
                for _ in 0..max_steps {
                    let sizes = search.next_sizes();
                    search.passed =
                        search.passed.max(sizes.iter().copied().filter(|size| *size <= limit).max());
                    search.tried.extend(sizes);
                }
                assert_eq!(search.next_sizes(), [0; 0], "{limit} of {full}");
                assert_eq!(search.passed, (limit >= MIN_SIZE).then_some(limit), "{limit} of {full}");
            }
        }
    }

    #[test]
    fn the_remedy_works_in_the_clusters_ip_families() {
        for (size, own, expected) in [
            (1280, "fd44::ff", "`podMTU: 1280`"),
            (1279, "fd44::ff", "`podNetwork: wireguard`"),
            (1279, "fd44::ff 10.244.0.255", "so that the tunnel sends fragments"),
            (1279, "10.244.0.255", "`podMTU: 1279`"),
            (575, "10.244.0.255", "so that the tunnel sends fragments"),
        ] {
            let own = Vec::from_iter(own.split(' ').map(|text| text.parse().unwrap()));
            let remedy = explain(&NarrowPath { size, peer: "w1".to_owned() }, 1450, &own).remedy;
            assert!(remedy.contains(expected), "{remedy}");
        }
    }

    #[test]
    fn a_path_fails_only_if_it_drops_large_packets_silently() {
        let in_namespace = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
                std::fs::write(format!("/proc/sys/net/{setting}"), "1")?;
            }
            let endpoints = [0, 1, 2, 3, 4].map(|number| {
                let addresses = [format!("10.244.{number}.255"), format!("fd44:{number}::ff")];
                let endpoint =
                    Endpoint::create(number, addresses.map(|text| text.parse().unwrap()).into()).unwrap();
                // The link of the last peer is narrow too, but says so.
                if number != 4 {
                    widen_link(&endpoint, number, 9000).unwrap();
                }
                endpoint
            });
            let rules = "table inet path { chain c { type filter hook forward priority 0; \
                ip daddr 10.244.1.255 meta length > 1350 drop; ip6 saddr fd44:2::ff meta length > 4000 drop; \
                oifname wlcheck3 drop; }; }";
            run("nft", &[rules]).unwrap();

            let outcome = async |number: u8| {
                let ranges = [format!("10.244.{number}.0/24"), format!("fd44:{number}::/120")];
                let ranges = ranges.map(|text| text.parse().unwrap()).into();
                let peer = Peer { name: "peer".to_owned(), address: [192, 0, 2, number].into(), ranges };
                let (outcome, path) = check(&endpoints[0], &[peer], 9000).await.unwrap();
                (outcome, path.map(|path| path.size))
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let outcomes = runtime.block_on(futures_util::future::join_all([1, 2, 3, 4].map(outcome)));
            assert!(
                matches!(
                    outcomes[..],
                    [
                        (Outcome::Failed(_), Some(1350)),
                        (Outcome::Failed(_), Some(4000)),
                        (Outcome::Skipped(_), None),
                        (Outcome::Passed(_), None)
                    ]
                ),
                "{outcomes:?}"
            );
            Ok(())
        };
        on_thread(in_namespace).unwrap();
    }
}
