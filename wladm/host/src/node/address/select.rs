//! Selects and checks the addresses that a host moves to.

use std::fmt;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::interfaces::{Interfaces, assigned};
use crate::cluster::reserved;
use crate::machine::STORE_PEER_PORT;
use crate::network;
use crate::node::host::Host;

/// Gives `host` its new addresses, in memory only. `given` are those of `--address`.
pub fn readdress(host: &mut Host, given: &[IpAddr]) -> Result<()> {
    set(host, &addresses(host, given)?)
}

/// The addresses that `host` should have now, the primary one first.
pub(super) fn addresses(host: &Host, given: &[IpAddr]) -> Result<Vec<IpAddr>> {
    let peer =
        host.cluster.control_planes.iter().find(|one| one.name != host.machine.name).map(|one| one.address);
    let recorded = Interfaces::of(host).addresses;
    // The other hosts reach this one through that interface, and may have no way to an address on another.
    let detect = |gone: IpAddr| match recorded.get(&gone) {
        Some(interface) => network::own::address_on(interface, gone.is_ipv4(), peer)?.ok_or_else(|| {
            let worker = (!host.machine.control_plane).then(|| host.machine.name.clone());
            InterfaceDown { interface: interface.clone(), worker }.into()
        }),
        None => network::own::address(gone.is_ipv4(), peer),
    };

    let present = Vec::from_iter(assigned()?.iter().map(|entry| entry.address));
    choose(&Vec::from_iter(host.addresses()), given, &present, detect)
}

/// The interface of a host's address is missing, down or without an address of that family.
#[derive(Debug)]
pub(super) struct InterfaceDown {
    interface: String,
    /// The host's name, if an administrator must allow its move.
    worker: Option<String>,
}

impl std::error::Error for InterfaceDown {}

impl fmt::Display for InterfaceDown {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let interface = &self.interface;
        write!(
            formatter,
            "bring the interface {interface} back, which is down or has no address. Only if it is gone for good, \
             choose an address that the other hosts reach, and run "
        )?;
        if let Some(name) = &self.worker {
            write!(
                formatter,
                "`{allow}` on a control plane and then here ",
                allow = command!("wladm address allow {} IP", name)
            )?;
        }
        formatter.write_str("`wladm address change --address IP`")
    }
}

/// For the family of each recorded address: the given one, else the recorded one if the host still has it, else its
/// detected successor.
fn choose(
    recorded: &[IpAddr],
    given: &[IpAddr],
    present: &[IpAddr],
    detect: impl Fn(IpAddr) -> Result<IpAddr>,
) -> Result<Vec<IpAddr>> {
    if let Some(absent) = given.iter().find(|one| !present.contains(one)) {
        anyhow::bail!("{absent} is not an address of this host: correct --address");
    }
    let of_family = |own: &IpAddr| {
        let given = given.iter().find(|one| one.is_ipv4() == own.is_ipv4());
        given.or(present.contains(own).then_some(own)).copied().map_or_else(|| detect(*own), Ok)
    };
    let chosen = recorded.iter().map(of_family).collect::<Result<Vec<_>>>()?;
    ensure!(
        given.iter().all(|one| chosen.contains(one)),
        "--address takes one address for each IP family of the cluster's ranges"
    );
    Ok(chosen)
}

/// Replaces the addresses wherever the host's state has them. Fails for one that the cluster uses otherwise.
fn set(host: &mut Host, addresses: &[IpAddr]) -> Result<()> {
    let mut rest = host.cluster.clone();
    if host.machine.control_plane {
        rest.control_planes.retain(|one| one.name != host.machine.name);
        rest.config.extra_sans.clear();
    }
    for new in addresses.iter().filter(|new| host.addresses().all(|own| own != **new)) {
        reserved::check_address(&rest, *new).context("choose another address with --address")?;
    }
    let old_url = host.machine.url(STORE_PEER_PORT);
    (host.machine.address, host.secondary_address) = (addresses[0], addresses.get(1).copied());
    for member in host.store.iter_mut().flat_map(|start| &mut start.members) {
        *member = member.replace(&old_url, &host.machine.url(STORE_PEER_PORT));
    }
    for own in host.cluster.control_planes.iter_mut().filter(|one| one.name == host.machine.name) {
        own.address = addresses[0];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;
    use crate::node::services;
    use crate::text::comma_separated;

    fn list(text: &str) -> Vec<IpAddr> {
        text.split_terminator(',').map(|one| one.parse().unwrap()).collect()
    }

    #[test]
    fn a_given_address_wins_and_only_a_missing_one_is_detected() {
        let (present, detect) = (list("192.0.2.7,192.0.2.8,fd00::1"), |_| Ok([192, 0, 2, 7].into()));
        for (recorded, given, expected) in [
            ("192.0.2.8", "", "192.0.2.8"),
            ("192.0.2.1", "", "192.0.2.7"),
            ("192.0.2.7", "192.0.2.8", "192.0.2.8"),
            ("fd00::1,192.0.2.1", "", "fd00::1,192.0.2.7"),
            ("192.0.2.1", "192.0.2.9", "192.0.2.9 is not an address of this host"),
            ("192.0.2.1", "fd00::1", "--address takes one"),
            ("192.0.2.1", "192.0.2.7,192.0.2.8", "--address takes one"),
        ] {
            let chosen = choose(&list(recorded), &list(given), &present, detect);
            let found = chosen.map_or_else(|error| error.to_string(), comma_separated);
            assert!(found.starts_with(expected), "{recorded} with {given}: {found}");
        }
    }

    #[test]
    fn no_flag_or_certificate_keeps_the_old_address() {
        let mut host = Host::example("/".as_ref());
        set(&mut host, &list("192.0.2.77")).unwrap();
        let leaves = crate::node::leaves::required_by(&host);
        let all = format!("{host:?} {:?} {leaves:?}", services::desired(&host));
        assert!(!all.contains("192.0.2.11"), "{all}");
    }

    #[test]
    fn a_host_takes_no_address_that_the_cluster_uses_otherwise() {
        let mut host = Host::example("/".as_ref());
        let other = Machine { name: "cp2".to_owned(), address: [192, 0, 2, 12].into(), control_plane: true };
        host.cluster.control_planes.push(other);
        host.cluster.config.virtual_ip = Some([192, 0, 2, 10].into());
        host.cluster.config.extra_sans = vec!["192.0.2.20".to_owned()];
        for taken in ["192.0.2.12", "192.0.2.10", "10.96.0.7", "127.0.0.1"] {
            assert!(set(&mut host, &list(taken)).is_err(), "{taken}");
        }
        let mut worker = host.clone();
        (worker.machine.name, worker.machine.control_plane) = ("w1".to_owned(), false);
        assert!(set(&mut worker, &list("192.0.2.20")).is_err());
        set(&mut host, &list("192.0.2.20")).unwrap();
    }
}
