//! A host's addresses and routes, as `ip` reports them; its firewall; and probes that cross them.

pub(crate) mod endpoint;
pub mod firewall;
pub mod neighbours;
pub(crate) mod own;
pub(crate) mod probes;
pub mod readyz;

use std::net::IpAddr;

use anyhow::Result;
use ipnet::IpNet;
use serde::Deserialize;

use crate::command::run_line;

/// The agent renews the virtual IP with a shorter lifetime than this, and a DHCP client with a longer one.
const MAX_FLOATING_SECONDS: u32 = 10;

/// An address of this host.
#[derive(Clone, Debug)]
pub struct Address {
    pub interface: String,
    /// The address with the length of its subnet.
    pub network: IpNet,
}

/// A route, in any table.
#[derive(Clone, Debug, Deserialize)]
pub struct Route {
    dst: String,
    #[serde(default)]
    pub dev: String,
    prefsrc: Option<IpAddr>,
    gateway: Option<IpAddr>,
    /// Absent for the main table.
    table: Option<String>,
    #[serde(default)]
    metric: u32,
    /// Present instead of `dev` in a multipath route.
    #[serde(default)]
    nexthops: Vec<NextHop>,
}

#[derive(Clone, Debug, Deserialize)]
struct NextHop {
    #[serde(default)]
    dev: String,
    gateway: Option<IpAddr>,
}

#[derive(Deserialize)]
struct Link {
    #[serde(default)]
    ifname: String,
    #[serde(default)]
    flags: Vec<String>,
    #[serde(default)]
    addr_info: Vec<LinkAddress>,
}

#[derive(Deserialize)]
struct LinkAddress {
    local: IpAddr,
    prefixlen: u8,
    scope: String,
    #[serde(default)]
    temporary: bool,
    /// Whether it has a lifetime, as one from DHCP or a router advertisement has.
    #[serde(default)]
    dynamic: bool,
    #[serde(default)]
    deprecated: bool,
    /// Whether another machine has it.
    #[serde(default)]
    dadfailed: bool,
    /// In seconds.
    valid_life_time: Option<u32>,
}

impl Link {
    fn all() -> Result<Vec<Self>> {
        Ok(serde_json::from_str(&run_line("ip -json address show")?)?)
    }

    /// Its addresses of global scope, without those that a host has only for hours (RFC 8981).
    fn global_addresses(&self) -> impl Iterator<Item = &LinkAddress> {
        self.addr_info.iter().filter(|address| address.scope == "global" && !address.temporary)
    }
}

impl LinkAddress {
    fn is_floating(&self) -> bool {
        self.valid_life_time.is_some_and(|seconds| seconds <= MAX_FLOATING_SECONDS)
    }
}

impl Route {
    /// `None` for a default route.
    pub fn destination(&self) -> Option<IpNet> {
        let network = self.dst.parse::<IpNet>().or_else(|_| self.dst.parse::<IpAddr>().map(IpNet::from));
        network.ok().filter(|network| network.prefix_len() > 0)
    }

    pub(crate) fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.gateway.into_iter().chain(self.nexthops.iter().filter_map(|hop| hop.gateway))
    }
}

/// The stable addresses of global scope.
pub fn addresses() -> Result<Vec<Address>> {
    addresses_where(|_| true)
}

/// The stable addresses of global scope without the virtual IP, which outlasts its agent by seconds.
pub(crate) fn fixed_addresses() -> Result<Vec<Address>> {
    addresses_where(|address| !address.is_floating())
}

fn addresses_where(is_wanted: fn(&LinkAddress) -> bool) -> Result<Vec<Address>> {
    let mut found = Vec::new();
    for link in Link::all()? {
        for one in link.global_addresses().filter(|one| is_wanted(one)) {
            found.push(Address {
                interface: link.ifname.clone(),
                network: IpNet::new(one.local, one.prefixlen)?,
            });
        }
    }
    Ok(found)
}

/// All routes of both families.
pub fn routes() -> Result<Vec<Route>> {
    Ok(serde_json::from_str(&run_line("ip -json route show table all")?)?)
}

/// The interface on whose subnet `address` is.
pub fn interface_for(address: IpAddr) -> Result<Option<String>> {
    let mut own = addresses()?;
    own.retain(|one| one.network.addr() != address);
    Ok(interface_among(&own, &routes()?, address).map(str::to_owned))
}

/// The interface of the `own` address that shares a subnet with `address`. An address from DHCPv6 has no prefix: its
/// subnet is the route that a router has advertised as on-link (RFC 5942).
pub(crate) fn interface_among<'a>(own: &'a [Address], routes: &[Route], address: IpAddr) -> Option<&'a str> {
    let is_direct = |route: &&Route| route.table.is_none() && route.gateways().next().is_none();
    let shares_route = |own: &&Address| {
        let direct = routes.iter().filter(|route| route.dev == own.interface).filter(is_direct);
        let mut ranges = direct.filter_map(Route::destination);
        address.is_ipv6() && ranges.any(|range| range.contains(&address) && range.contains(&own.network))
    };

    let found =
        own.iter().find(|own| own.network.contains(&address)).or_else(|| own.iter().find(shares_route));
    found.map(|own| own.interface.as_str())
}

/// Whether two ranges share an address.
pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Whether `name` is a lower-case RFC 1123 subdomain.
pub fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}
