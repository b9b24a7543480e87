//! A host's addresses and routes, as `ip` reports them; its firewall; and probes that cross them.

pub(crate) mod arp;
pub(crate) mod endpoint;
pub mod firewall;
pub(crate) mod probes;
pub(crate) mod readyz;

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use serde::Deserialize;

use crate::command::run_line;
use crate::text::comma_separated;

/// How the bridges of container engines and hypervisors begin. No other host reaches their addresses.
const LOCAL_BRIDGES: [&str; 7] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"];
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
    addr_info: Vec<LinkAddress>,
}

#[derive(Deserialize)]
struct LinkAddress {
    local: IpAddr,
    prefixlen: u8,
    scope: String,
    #[serde(default)]
    temporary: bool,
    /// In seconds.
    valid_life_time: Option<u32>,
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
pub(crate) fn addresses() -> Result<Vec<Address>> {
    addresses_where(|_| true)
}

/// The stable addresses of global scope without the virtual IP, which outlasts its agent by seconds.
pub(crate) fn fixed_addresses() -> Result<Vec<Address>> {
    addresses_where(|address| address.valid_life_time.is_none_or(|seconds| seconds > MAX_FLOATING_SECONDS))
}

fn addresses_where(is_wanted: fn(&LinkAddress) -> bool) -> Result<Vec<Address>> {
    let links: Vec<Link> = serde_json::from_str(&run_line("ip -json address show")?)?;
    let mut found = Vec::new();
    for link in links {
        for one in
            link.addr_info.iter().filter(|one| one.scope == "global" && !one.temporary && is_wanted(one))
        {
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

/// This host's address of one family: on the interface towards `peer` or of the main table's best default route, else
/// its only one.
pub(crate) fn own_address(ipv4: bool, peer: Option<IpAddr>) -> Result<IpAddr> {
    let towards = peer.and_then(|peer| run_line(&format!("ip -json route get {peer}")).ok());
    let towards: Vec<Route> = towards.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
    let defaults = |ipv4| -> Result<Vec<Route>> {
        let json = run_line(&format!("ip -json {} route show table all", if ipv4 { "-4" } else { "-6" }))?;
        Ok(main_defaults(serde_json::from_str(&json)?))
    };
    // The other family may be turned off. Its default route still shows which interface leads outside.
    let routes = [towards, defaults(ipv4)?, defaults(!ipv4).unwrap_or_default()].concat();
    choose_address(ipv4, &routes, addresses()?)
}

/// The default routes of the main table, the best first.
fn main_defaults(mut routes: Vec<Route>) -> Vec<Route> {
    routes
        .retain(|route| route.dst == "default" && route.table.as_deref().is_none_or(|table| table == "main"));
    routes.sort_by_key(|route| route.metric);
    routes
}

fn choose_address(ipv4: bool, routes: &[Route], mut candidates: Vec<Address>) -> Result<IpAddr> {
    candidates.retain(|one| one.network.addr().is_ipv4() == ipv4);
    // Load-balancer addresses and the virtual IP have no subnet. They outlast a DHCP lease, and then come first.
    candidates.sort_by_key(|one| one.network.prefix_len() == one.network.max_prefix_len());
    for route in routes {
        let interface = route.nexthops.first().map_or(&route.dev, |hop| &hop.dev);
        let on_interface =
            candidates.iter().find(|one| one.interface == *interface).map(|one| one.network.addr());
        if let Some(address) = route.prefsrc.filter(|address| address.is_ipv4() == ipv4).or(on_interface) {
            return Ok(address);
        }
    }
    let is_outward = |one: &Address| !LOCAL_BRIDGES.iter().any(|prefix| one.interface.starts_with(prefix));
    if candidates.iter().any(is_outward) {
        candidates.retain(is_outward);
    }
    let family = if ipv4 { "IPv4" } else { "IPv6" };
    if candidates.len() > 1 {
        let all = comma_separated(candidates.iter().map(|one| one.network.addr()));
        bail!(
            "this host has several {family} addresses ({all}) and no default route: choose one with --address"
        );
    }
    let only =
        candidates.first().with_context(|| format!("this host has no {family} address: configure one"))?;
    Ok(only.network.addr())
}

/// The interface on whose subnet `address` is.
pub(crate) fn interface_for(address: IpAddr) -> Result<Option<String>> {
    let is_on = |one: &Address| one.network.contains(&address) && one.network.addr() != address;
    Ok(addresses()?.into_iter().find(is_on).map(|one| one.interface))
}

/// Whether two ranges share an address.
pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Whether `name` is a lower-case RFC 1123 subdomain.
pub(crate) fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn choose(routes: Value, addresses: &[(&str, &str)]) -> String {
        let address = |(name, network): &(&str, &str)| Address {
            interface: (*name).to_owned(),
            network: network.parse().unwrap(),
        };
        let routes = main_defaults(serde_json::from_value(routes).unwrap());
        let chosen = choose_address(true, &routes, addresses.iter().map(address).collect());
        chosen.map_or_else(|error| error.to_string(), |address| address.to_string())
    }

    #[test]
    fn the_address_is_that_of_the_main_tables_best_default_route() {
        let addresses = [("vpn", "10.8.0.2/24"), ("wlan0", "192.168.1.2/24"), ("eth0", "192.0.2.11/24")];
        let routes = json!([
            {"dst": "default", "dev": "vpn", "table": "100"},
            {"dst": "default", "dev": "wlan0", "metric": 600},
            {"dst": "default", "dev": "eth0", "metric": 100},
        ]);
        assert_eq!(choose(routes, &addresses), "192.0.2.11");
        let multipath = json!([{"dst": "default", "nexthops": [{"dev": "eth0"}, {"dev": "wlan0"}]}]);
        assert_eq!(choose(multipath, &addresses), "192.0.2.11");
    }

    #[test]
    fn an_address_without_a_subnet_is_the_last_choice() {
        let (routes, floating) = (json!([{"dst": "default", "dev": "eth0"}]), ("eth0", "192.0.2.200/32"));
        assert_eq!(choose(routes.clone(), &[floating, ("eth0", "192.0.2.11/24")]), "192.0.2.11");
        assert_eq!(choose(routes, &[floating]), "192.0.2.200");
    }

    #[test]
    fn without_a_default_route_the_only_outward_address_is_taken() {
        let (docker, wired) = (("docker0", "172.17.0.1/16"), ("eth0", "192.0.2.11/24"));
        assert_eq!(choose(json!([]), &[docker, wired]), "192.0.2.11");
        assert_eq!(choose(json!([]), &[("br-lan", "192.0.2.12/24")]), "192.0.2.12");
        assert!(choose(json!([]), &[wired, ("eth1", "10.0.0.1/8")]).contains("(192.0.2.11,10.0.0.1)"));
    }
}
