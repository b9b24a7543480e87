//! A network namespace on a routed veth pair, as the `ptp` plugin gives each pod. Its packets cross the host's
//! PREROUTING, FORWARD and INPUT hooks as a pod's do, which the host's own packets do not.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;

use anyhow::{Context, Result};
use ipnet::IpNet;
use netlink::{AddressEntry, Neighbour, NeighbourTable, Socket};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns, unshare};

use crate::command::run_line;

/// Begins the name of the host's end. It is not `veth`, whose links the proxy closes until it knows their pod.
pub(crate) const LINK_PREFIX: &str = "wlcheck";
/// Both ends have static neighbour entries, so the host's end needs no address, and nothing waits for ARP or DAD.
const HOST_MAC: [u8; 6] = [0x0a, 0x57, 0, 0, 0, 1];
const OWN_MAC: [u8; 6] = [0x0a, 0x57, 0, 0, 0, 2];
const OWN_LINK: &str = "eth0";
const GATEWAY_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 1, 1));
const GATEWAY_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));

/// The namespace has no name and no process: the kernel removes it with its link if this process is killed.
#[derive(Debug)]
pub(crate) struct Endpoint {
    link: String,
    addresses: Vec<IpAddr>,
    namespace: File,
}

impl Endpoint {
    /// Creates the namespace with at most one address of each family, replacing a link of the same `number`. Blocks.
    pub(crate) fn create(number: u8, addresses: Vec<IpAddr>) -> Result<Self> {
        let namespace = on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let namespace = namespace.context("cannot create a network namespace")?;
        let endpoint = Self { link: format!("{LINK_PREFIX}{number}"), addresses, namespace };
        endpoint.delete_link();
        let mut host = Socket::route()?;
        let link = endpoint.link.as_str();
        host.add_veth([(link, HOST_MAC), (OWN_LINK, OWN_MAC)], endpoint.namespace.as_fd())
            .with_context(|| format!("cannot create the veth pair {link}"))?;
        endpoint.connect(host).with_context(|| format!("cannot give {link} its addresses and routes"))?;
        Ok(endpoint)
    }

    /// Runs `work` inside the namespace. A socket that it opens stays there.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_thread(|| {
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            work()
        })
    }

    pub(crate) fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// Whether the host still routes to the namespace; a network manager may have removed the link or a route. Blocks.
    pub(crate) fn is_attached(&self) -> bool {
        self.addresses.iter().all(|address| {
            let family = if address.is_ipv4() { "-4" } else { "-6" };
            run_line(&format!("ip {family} route show {address} dev {}", self.link))
                .is_ok_and(|routes| !routes.trim().is_empty())
        })
    }

    /// `ip` cannot do this: SELinux runs it in a domain that may not reach into another process's network namespace.
    fn connect(&self, mut host: Socket) -> io::Result<()> {
        let (mut own, inner) = self.enter(|| Ok((Socket::route()?, if_nametoindex(OWN_LINK)?)))?;
        let outer = if_nametoindex(self.link.as_str())?;
        own.set_up(netlink::LOOPBACK)?;
        own.set_up(inner)?;
        host.set_up(outer)?;
        let neighbour = |link, address, mac| Neighbour { table: NeighbourTable::Ip, link, address, mac };
        for &address in &self.addresses {
            let gateway = if address.is_ipv4() { GATEWAY_V4 } else { GATEWAY_V6 };
            host.add_neighbour(&neighbour(outer, address, OWN_MAC))?;
            host.add_host_route(outer, address)?;
            let prefix = IpNet::from(address).prefix_len();
            let entry =
                AddressEntry { link: inner, address, prefix, label: None, ours: false, host_only: false };
            own.add_address(&entry)?;
            own.add_neighbour(&neighbour(inner, gateway, HOST_MAC))?;
            own.add_default_route(inner, gateway)?;
        }
        Ok(())
    }

    fn delete_link(&self) {
        // Fails if there is none.
        let _ = Socket::route().and_then(|mut host| host.delete_link(if_nametoindex(self.link.as_str())?));
    }
}

impl Drop for Endpoint {
    /// A connection that is still closing would keep the namespace, and with it the link's routes, for a minute.
    fn drop(&mut self) {
        self.delete_link();
    }
}

/// Runs `work` on a thread of its own, which may change its namespaces without affecting the process.
pub(crate) fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn two_endpoints_reach_each_other_through_the_host_in_both_families() {
        let in_namespace = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
                std::fs::write(format!("/proc/sys/net/{setting}"), "1")?;
            }
            let [client, server] = [0, 1].map(|number| {
                let addresses = [format!("10.244.0.{number}"), format!("fd00:244::1{number}")];
                Endpoint::create(number, addresses.map(|address| address.parse().unwrap()).into()).unwrap()
            });
            for (source, target) in client.addresses().iter().zip(server.addresses()) {
                let listener = server.enter(|| TcpListener::bind((*target, 80)))?;
                client.enter(|| TcpStream::connect((*target, 80)))?;
                assert_eq!(listener.accept()?.1.ip(), *source);
            }
            assert!(server.is_attached());
            drop(server);
            assert!(if_nametoindex("wlcheck0").is_ok() && if_nametoindex("wlcheck1").is_err());
            Ok(())
        };
        on_thread(in_namespace).unwrap();
    }
}
