//! Addresses in a lab's /24 subnets.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// The address of a /24 that ends in `last`.
pub(crate) fn host(subnet: Ipv4Net, last: u8) -> Ipv4Addr {
    let [a, b, c, _] = subnet.network().octets();
    Ipv4Addr::new(a, b, c, last)
}
