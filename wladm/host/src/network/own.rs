//! Chooses the address at which other hosts are to reach this one.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, bail};
use ipnet::IpNet;

use super::{Link, Route};
use crate::command::run_line;
use crate::text::comma_separated;

/// How the bridges of container engines and hypervisors begin. No other host reaches their addresses.
const LOCAL_BRIDGES: [&str; 7] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"];
/// The addresses with which a host on an IPv6 network reaches IPv4 servers (RFC 7335). None reaches the host.
const CLAT: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(192, 0, 0, 0)), 29);
/// Carrier-grade NAT (RFC 6598), which mesh VPNs use too.
const SHARED: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(100, 64, 0, 0)), 10);

/// An address that the host could be known by.
struct Candidate {
    interface: String,
    network: IpNet,
    stability: Stability,
}

/// How long an address can be expected to stay, the longest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stability {
    /// Set by an administrator, or any IPv4 address: a router's DHCP server keeps its subnet.
    Fixed,
    /// Autoconfigured in a unique local prefix (RFC 4193), which no provider changes.
    SitePrefix,
    /// Autoconfigured in a global prefix.
    ProviderPrefix,
    Deprecated,
}

/// This host's address of one family: on the interface towards `peer` or of the main table's best default route, else
/// its only one. Among the addresses of that interface, a stable one is preferred.
pub(crate) fn address(ipv4: bool, peer: Option<IpAddr>) -> Result<IpAddr> {
    let towards = peer.and_then(|peer| run_line(&format!("ip -json route get {peer}")).ok());
    let towards: Vec<Route> = towards.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
    let defaults = |ipv4| -> Result<Vec<Route>> {
        let json = run_line(&format!("ip -json {} route show table all", if ipv4 { "-4" } else { "-6" }))?;
        Ok(main_defaults(serde_json::from_str(&json)?))
    };

    // The other family may be turned off. Its default route still shows which interface leads outside.
    let routes = [towards, defaults(ipv4)?, defaults(!ipv4).unwrap_or_default()].concat();
    choose(ipv4, peer, &routes, candidates(&Link::all()?))
}

/// This host's best address of one family on `interface`; `None` if that is missing, down or has none.
pub(crate) fn address_on(interface: &str, ipv4: bool, peer: Option<IpAddr>) -> Result<Option<IpAddr>> {
    let mut links = Link::all()?;
    links.retain(|link| link.ifname == interface && link.flags.iter().any(|flag| flag == "UP"));
    Ok(ranked(ipv4, peer, candidates(&links)).first().map(Candidate::address))
}

/// Whether other hosts can reach this one only by IPv6. False if that cannot be told.
pub(crate) fn has_only_ipv6() -> bool {
    Link::all().is_ok_and(|links| is_ipv6_only(&candidates(&links)))
}

fn is_ipv6_only(candidates: &[Candidate]) -> bool {
    let mut outward = candidates.iter().filter(|candidate| candidate.is_outward()).peekable();
    outward.peek().is_some() && outward.all(|candidate| candidate.address().is_ipv6())
}

fn candidates(links: &[Link]) -> Vec<Candidate> {
    let mut found = Vec::new();
    for link in links {
        for entry in link.global_addresses() {
            let Ok(network) = IpNet::new(entry.local, entry.prefixlen) else { continue };
            if entry.dadfailed || entry.is_floating() || CLAT.contains(&entry.local) {
                continue;
            }

            let stability = match entry.local {
                IpAddr::V4(_) => Stability::Fixed,
                IpAddr::V6(_) if entry.deprecated => Stability::Deprecated,
                IpAddr::V6(_) if !entry.dynamic => Stability::Fixed,
                IpAddr::V6(address) if address.is_unique_local() => Stability::SitePrefix,
                IpAddr::V6(_) => Stability::ProviderPrefix,
            };
            found.push(Candidate { interface: link.ifname.clone(), network, stability });
        }
    }
    found
}

/// The default routes of the main table, the best first.
fn main_defaults(mut routes: Vec<Route>) -> Vec<Route> {
    routes
        .retain(|route| route.dst == "default" && route.table.as_deref().is_none_or(|table| table == "main"));
    routes.sort_by_key(|route| route.metric);
    routes
}

/// The candidates of one family, the best first.
fn ranked(ipv4: bool, peer: Option<IpAddr>, mut candidates: Vec<Candidate>) -> Vec<Candidate> {
    let is_on_link = |peer: &IpAddr| candidates.iter().any(|candidate| candidate.network.contains(peer));
    let is_peer_elsewhere = peer.is_some_and(|peer| !is_private(peer) && !is_on_link(&peer));

    candidates.retain(|candidate| candidate.address().is_ipv4() == ipv4);
    candidates.sort_by_key(|candidate| {
        let is_unreachable = is_peer_elsewhere && !ipv4 && is_private(candidate.address());
        // Load-balancer addresses have no subnet. They outlast a DHCP lease, and then come first.
        let lacks_subnet = candidate.network.prefix_len() == candidate.network.max_prefix_len();
        (is_unreachable, candidate.stability, lacks_subnet)
    });
    candidates
}

fn choose(ipv4: bool, peer: Option<IpAddr>, routes: &[Route], candidates: Vec<Candidate>) -> Result<IpAddr> {
    let mut candidates = ranked(ipv4, peer, candidates);
    for route in routes {
        let interface = route.nexthops.first().map_or(&route.dev, |hop| &hop.dev);
        let best = candidates.iter().find(|candidate| candidate.interface == *interface);
        // The kernel's own choice for IPv6 is often a temporary address, which is no candidate.
        let source = candidates.iter().find(|candidate| Some(candidate.address()) == route.prefsrc);
        let source = source.filter(|source| best.is_none_or(|best| source.stability <= best.stability));

        if let Some(candidate) = source.or(best) {
            return Ok(candidate.address());
        }
    }

    if candidates.iter().any(Candidate::is_outward) {
        candidates.retain(Candidate::is_outward);
    }
    let family = if ipv4 { "IPv4" } else { "IPv6" };
    let best = candidates.first().with_context(|| {
        format!(
            "this host has no {family} address, which the cluster's podRanges and serviceRanges need: configure one, \
             or create the cluster with other ranges"
        )
    })?;
    let is_rival = |other: &Candidate| other.interface != best.interface || other.stability == best.stability;
    if candidates[1..].iter().any(is_rival) {
        let all = comma_separated(candidates.iter().map(Candidate::address));
        bail!(
            "this host has several {family} addresses ({all}) and no default route: choose one with --address"
        );
    }
    Ok(best.address())
}

/// Whether `address` means something only within a site or a VPN.
pub(crate) fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || SHARED.contains(&address),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

impl Candidate {
    fn address(&self) -> IpAddr {
        self.network.addr()
    }

    fn is_outward(&self) -> bool {
        !LOCAL_BRIDGES.iter().any(|prefix| self.interface.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each entry is `INTERFACE ADDRESS/BITS FLAG...`, with the flags that `ip address` prints.
    fn host(entries: &[&str]) -> Vec<Candidate> {
        let link = |entry: &&str| {
            let words = Vec::from_iter(entry.split([' ', '/']));
            let mut address =
                json!({"local": words[1], "prefixlen": words[2].parse::<u8>().unwrap(), "scope": "global"});
            words[3..].iter().for_each(|flag| address[*flag] = json!(true));
            serde_json::from_value(json!({"ifname": words[0], "addr_info": [address]})).unwrap()
        };
        candidates(&Vec::from_iter(entries.iter().map(link)))
    }

    fn chosen(ipv4: bool, peer: &str, routes: Value, entries: &[&str]) -> String {
        let routes = main_defaults(serde_json::from_value(routes).unwrap());
        let chosen = choose(ipv4, peer.parse().ok(), &routes, host(entries));
        chosen.map_or_else(|error| error.to_string(), |address| address.to_string())
    }

    #[test]
    fn the_address_is_that_of_the_main_tables_best_default_route() {
        let addresses = ["vpn 10.8.0.2/24", "wlan0 192.168.1.2/24", "eth0 192.0.2.11/24"];
        let routes = json!([
            {"dst": "default", "dev": "vpn", "table": "100"},
            {"dst": "default", "dev": "wlan0", "metric": 600},
            {"dst": "default", "dev": "eth0", "metric": 100},
        ]);
        assert_eq!(chosen(true, "", routes, &addresses), "192.0.2.11");
        let multipath = json!([{"dst": "default", "nexthops": [{"dev": "eth0"}, {"dev": "wlan0"}]}]);
        assert_eq!(chosen(true, "", multipath, &addresses), "192.0.2.11");
    }

    #[test]
    fn an_address_without_a_subnet_is_the_last_choice() {
        let (routes, floating) = (json!([{"dst": "default", "dev": "eth0"}]), "eth0 192.0.2.200/32");
        assert_eq!(chosen(true, "", routes.clone(), &[floating, "eth0 192.0.2.11/24"]), "192.0.2.11");
        assert_eq!(chosen(true, "", routes, &[floating]), "192.0.2.200");
    }

    #[test]
    fn without_a_default_route_the_only_outward_address_is_taken() {
        let choose = |entries| chosen(true, "", json!([]), entries);
        assert_eq!(choose(&["docker0 172.17.0.1/16", "eth0 192.0.2.11/24"]), "192.0.2.11");
        assert_eq!(choose(&["br-lan 192.0.2.12/24"]), "192.0.2.12");
        assert!(choose(&["eth0 192.0.2.11/24", "eth1 10.0.0.1/8"]).contains("(192.0.2.11,10.0.0.1)"));
        assert!(choose(&["eth0 2001:db8::1/64"]).contains("podRanges"));
    }

    #[test]
    fn a_stable_ipv6_address_is_preferred_where_the_peer_can_reach_it() {
        let temporary = "eth0 2001:db8::aaaa/64 dynamic temporary";
        let provider = "eth0 2001:db8::1/64 dynamic";
        let site = "eth0 fd00::1/64 dynamic";
        let fixed = "eth0 2001:db8:1::1/64";
        for (entries, peer, source, expected) in [
            (&[temporary, provider, site][..], "", None, "fd00::1"),
            (&[provider, site, fixed], "", None, "2001:db8:1::1"),
            (&[temporary, provider], "2001:db8::2", Some("2001:db8::aaaa"), "2001:db8::1"),
            (&[provider, site], "2001:db8::2", Some("2001:db8::1"), "fd00::1"),
            (&[provider, site], "192.168.1.2", None, "fd00::1"),
            (&[provider, site], "2001:db8:9::2", Some("2001:db8::1"), "2001:db8::1"),
            (&[provider, site], "203.0.113.7", None, "2001:db8::1"),
            (&["eth0 2001:db8:2::1/64 dynamic deprecated", provider], "", None, "2001:db8::1"),
            (&["eth0 fd00::2/64 dadfailed", provider], "", None, "2001:db8::1"),
            (&[provider, "vpn0 fd00:7::1/128"], "", None, "2001:db8::1"),
            (&[fixed, "eth0 2001:db8:1::2/64"], "2001:db8:1::9", Some("2001:db8:1::2"), "2001:db8:1::2"),
        ] {
            let routes = json!([{"dst": "default", "dev": "eth0", "prefsrc": source}]);
            assert_eq!(chosen(false, peer, routes, entries), expected, "{entries:?} towards {peer}");
        }
    }

    #[test]
    fn a_bridge_or_a_translator_gives_a_host_no_ipv4() {
        for (other, expected) in
            [("docker0 172.17.0.1/16", true), ("clat 192.0.0.1/32", true), ("eth1 10.0.0.1/8", false)]
        {
            assert_eq!(is_ipv6_only(&host(&["eth0 2001:db8::1/64", other])), expected, "{other}");
        }
        assert!(!is_ipv6_only(&[]));
    }
}
