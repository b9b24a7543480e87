//! Addresses in a lab's subnets. They are planned in IPv4, and each has a counterpart in IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, bail};
use ipnet::{IpNet, Ipv4Net};
use wladm_host::network::overlap;

/// The first group of every lab's unique local addresses.
const IPV6_PREFIX: u16 = 0xfd77;

/// The address of a /24 that ends in `last`.
pub(crate) fn host(subnet: Ipv4Net, last: u8) -> Ipv4Addr {
    let [a, b, c, _] = subnet.network().octets();
    Ipv4Addr::new(a, b, c, last)
}

/// The IPv6 address that is written with the same digits: 10.211.3.21 becomes fd77:10:211:3::21.
pub(crate) fn to_ipv6(address: Ipv4Addr) -> Ipv6Addr {
    let [a, b, c, last] =
        address.octets().map(u16::from).map(|n| n / 100 * 0x100 + n / 10 % 10 * 0x10 + n % 10);
    Ipv6Addr::new(IPV6_PREFIX, a, b, c, 0, 0, 0, last)
}

/// The IPv4 address from which a lab's address was planned.
pub(crate) fn to_ipv4(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => {
            let [_, a, b, c, .., last] = address.segments();
            [a, b, c, last].map(|n| (n / 0x100 * 100 + n / 0x10 % 0x10 * 10 + n % 0x10) as u8).into()
        }
    }
}

/// Fails if one of a lab's `subnets` overlaps one of the `taken` networks, each of which comes with its user.
pub(crate) fn ensure_free(subnets: impl Iterator<Item = IpNet>, taken: &[(IpNet, String)]) -> Result<()> {
    for subnet in subnets {
        if let Some((network, user)) = taken.iter().find(|(network, _)| overlap(network, &subnet)) {
            bail!(
                "the addresses {subnet} are in use on this machine ({network} on {user}); choose others with --subnet"
            );
        }
    }
    Ok(())
}

/// Picks the subnet of a lab without `--subnet`.
pub(crate) fn first_free(ensure_free: impl Fn(Ipv4Net) -> Result<()>) -> Result<Ipv4Net> {
    let candidate = |third| Ipv4Net::new_assert(Ipv4Addr::new(10, 211, third, 0), 24);
    if let Some(free) = (0..u8::MAX).map(candidate).find(|subnet| ensure_free(*subnet).is_ok()) {
        return Ok(free);
    }

    let last = candidate(u8::MAX);
    ensure_free(last).map(|()| last).context("no default subnet is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lab_takes_the_first_subnet_that_overlaps_nothing() {
        let beside = |network: &str| {
            let taken = [(network.parse().unwrap(), String::new())];
            first_free(|subnet| ensure_free([subnet.into()].into_iter(), &taken)).ok()
        };
        assert_eq!(beside("192.0.2.0/24"), "10.211.0.0/24".parse().ok());
        assert_eq!(beside("10.211.0.0/23"), "10.211.2.0/24".parse().ok());
        assert_eq!(beside("10.0.0.0/8"), None);
    }

    #[test]
    fn an_ipv6_address_has_the_digits_of_its_ipv4_address() {
        for last in 1..=u8::MAX {
            let address = Ipv4Addr::new(10, 211, 3, last);
            assert_eq!(to_ipv6(address).to_string(), format!("fd77:10:211:3::{last}"));
            assert_eq!(to_ipv4(to_ipv6(address).into()), address);
        }
    }
}
