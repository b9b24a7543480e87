//! The interfaces that the host's addresses were last seen on. They tell a VPN that is down from a new DHCP lease.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

use crate::format::Format;
use crate::node::host::Host;
use crate::node::journal::JournalFile;

/// `interfaces.json`, which the agent keeps.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interfaces {
    pub(super) addresses: BTreeMap<IpAddr, String>,
}

/// An address that this host has now.
pub(super) struct Assigned {
    pub address: IpAddr,
    pub interface: String,
    pub is_up: bool,
}

impl JournalFile for Interfaces {
    const PATH: &str = "/etc/windlass/interfaces.json";
    const FORMAT: Format = Format { name: "interface record", version: 1 };
    const IS_SECRET: bool = false;
}

impl Interfaces {
    /// The record of `host`. One that is missing or unreadable is empty, since it only refines advice.
    pub(super) fn of(host: &Host) -> Self {
        Self::find(host).ok().flatten().unwrap_or_default()
    }

    /// Records where the addresses of `host` are now. One that is gone keeps its last interface.
    pub fn update(host: &Host) -> Result<()> {
        let before = Self::of(host);
        let now = before.updated(host.addresses(), &assigned()?);
        if now == before { Ok(()) } else { now.save(host) }
    }

    fn updated(&self, own: impl Iterator<Item = IpAddr>, assigned: &[Assigned]) -> Self {
        let entry = |address: IpAddr| {
            let present =
                assigned.iter().find(|entry| entry.address == address).map(|entry| &entry.interface);
            Some((address, present.or(self.addresses.get(&address))?.clone()))
        };
        Self { addresses: own.filter_map(entry).collect() }
    }
}

/// The addresses of all of this host's interfaces.
pub(super) fn assigned() -> Result<Vec<Assigned>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|one| IpAddr::V4(one.ip()));
        v4.or(address.as_sockaddr_in6().map(|one| IpAddr::V6(one.ip())))
    };

    let all = nix::ifaddrs::getifaddrs().context("cannot list this host's addresses")?;
    let assigned = all.filter_map(|entry| {
        Some(Assigned {
            address: ip(entry.address?)?,
            // An IPv4 address with a label is listed as `eth0:LABEL`.
            interface: entry.interface_name.split(':').next()?.to_owned(),
            is_up: entry.flags.contains(InterfaceFlags::IFF_UP),
        })
    });
    Ok(assigned.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;

    #[test]
    fn a_stored_record_keeps_the_interface_of_an_address_that_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        let stored = include_str!("../../../../testdata/interfaces-v1.json");
        files::write_public(&host.path(Interfaces::PATH), stored).unwrap();
        let record = Interfaces::of(&host);
        let address = host.machine.address;

        assert_eq!(record.updated(host.addresses(), &[]).addresses, [(address, "vpn0".to_owned())].into());
        let moved = Assigned { address, interface: "bond0".to_owned(), is_up: true };
        assert_eq!(record.updated(host.addresses(), &[moved]).addresses[&address], "bond0");
    }
}
