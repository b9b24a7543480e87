//! Whether the addresses and ranges of a configuration are free in a host's network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use cloud::bare_metal::AddressRange;
use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};

use super::{Findings, Problems, Proposal};
use crate::command::is_in_path;
use crate::config::{ClusterConfig, Component};
use crate::machine::Machine;
use crate::network::endpoint::LINK_PREFIX;
use crate::network::{self, Address, Route, neighbours};
use crate::node::host::Host;

/// How many addresses of a load-balancer range are probed. Services get the lowest first.
const MAX_PROBED: usize = 1024;
/// The second file has the servers behind systemd-resolved's stub.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

type Probe = fn(&str, &BTreeSet<IpAddr>) -> io::Result<BTreeMap<IpAddr, String>>;

/// A host's view of its network.
struct Network {
    own: Vec<Address>,
    routes: Vec<Route>,
    resolvers: Vec<IpAddr>,
    /// The control planes and witnesses, which may be powered off.
    members: Vec<Machine>,
    probe: Probe,
}

pub(super) fn examine(proposal: &Proposal, installed: Option<&Host>) -> Result<Findings> {
    if !is_in_path("ip") {
        let warning = "the addresses cannot be checked before iproute2 is installed".to_owned();
        return Ok(Findings::from(vec![warning]).into_warnings());
    }

    let network = Network::observe(installed)?;
    let as_newcomer = if installed.is_none() { network.newcomer(proposal) } else { Findings::default() };
    Ok(Findings::from_iter([as_newcomer, network.changes(proposal)]))
}

/// Checks that a control plane could hold the virtual IP.
pub fn virtual_ip(host: &Host) -> Result<Problems> {
    Ok(Vec::from_iter(Network::observe(None)?.cannot_hold_virtual_ip(&Proposal::of(host, None))))
}

/// Warns if the addresses of a cluster that is restored are in use, as by the original during a rehearsal.
pub(super) fn still_in_use(host: &Host) -> Result<Findings> {
    let network = Network::observe(None)?;
    let addresses = Vec::from_iter(host.cluster.config.virtual_ip);
    Ok(network.probe("virtualIP", &addresses).into_warnings())
}

impl Network {
    fn observe(installed: Option<&Host>) -> Result<Self> {
        let mut routes = network::routes()?;
        // The kernel takes a moment to remove those of an agent that was killed.
        routes.retain(|route| !route.dev.starts_with(LINK_PREFIX));
        // The reset of the first 0.3.0, as after a rollback, leaves the proxy's Service routes.
        let (leftovers, _) = netlink::Socket::route()?.service_routes()?;
        routes.retain(|route| leftovers.iter().all(|own| route.destination() != Some(own.to)));

        let text = RESOLVER_FILES.map(|path| std::fs::read_to_string(path).unwrap_or_default()).join("\n");
        let resolvers = text.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok());

        Ok(Self {
            own: network::fixed_addresses()?,
            routes,
            resolvers: resolvers.collect(),
            members: installed.iter().flat_map(|host| host.cluster.store_members()).cloned().collect(),
            probe: neighbours::holders,
        })
    }

    /// Checks a host that is not part of a cluster yet.
    fn newcomer(&self, proposal: &Proposal) -> Findings {
        let mut findings = Findings::default();
        let config = &proposal.config;

        for address in &proposal.addresses {
            if self.own.iter().all(|own| own.network.addr() != *address) {
                findings
                    .problems
                    .push(format!("{address} is not an address of this host: correct --address"));
            } else if proposal.running.as_ref().is_some_and(|running| is_for_services(running, *address)) {
                findings
                    .warnings
                    .push(format!("a Service may get this host's address {address} from loadBalancerRange"));
            }
        }
        findings.problems.extend(self.cannot_hold_virtual_ip(proposal));

        for range in config.ranges() {
            // A broader route, as a VPN's, loses to the cluster's own unless this host is inside the range.
            let collides = |network: &IpNet| {
                range.contains(network)
                    || network.contains(&range) && self.own.iter().any(|own| own.network.trunc() == *network)
            };
            let mut routes = self.routes.iter();
            if let Some((route, network)) =
                routes.find_map(|route| Some((route, route.destination().filter(collides)?)))
            {
                findings.problems.push(format!(
                    "the cluster's range {range} overlaps {network} on {}: remove that route, or create the cluster \
                     with other podRanges and serviceRanges",
                    route.dev
                ));
            } else if let Some(taken) =
                self.taken(|address| range.contains(&address) && address != config.dns_address())
            {
                let list =
                    if proposal.running.is_none() { &mut findings.problems } else { &mut findings.warnings };
                list.push(format!(
                    "the cluster's range {range} hides {taken}: create the cluster with other podRanges and serviceRanges"
                ));
            }
        }
        findings
    }

    /// Checks the addresses that the cluster does not have yet.
    fn changes(&self, proposal: &Proposal) -> Findings {
        Findings::from_iter([
            self.new_virtual_ip(proposal),
            self.new_load_balancer_range(proposal),
            self.new_public_addresses(proposal).into(),
        ])
    }

    fn cannot_hold_virtual_ip(&self, proposal: &Proposal) -> Option<String> {
        let address = proposal.config.virtual_ip.filter(|_| proposal.has_api_server())?;
        let is_own = self.own.iter().any(|own| own.network.addr() == address);

        (is_own || self.interface(address).is_none()).then(|| {
            format!(
                "virtualIP {address} is this host's own address or outside its subnets: it must be a free address on \
                 a link that all control planes share"
            )
        })
    }

    fn new_virtual_ip(&self, proposal: &Proposal) -> Findings {
        let Some(address) =
            proposal.config.virtual_ip.filter(|_| proposal.changes(|config| config.virtual_ip))
        else {
            return Findings::default();
        };

        if let Some(problem) = self.cannot_hold_virtual_ip(proposal) {
            vec![problem].into()
        } else if let Some(taken) = self.taken(|taken| taken == address) {
            vec![format!("virtualIP cannot be {taken}: choose a free address")].into()
        } else if is_for_services(&proposal.config, address) {
            vec![format!("virtualIP {address} is in loadBalancerRange: choose an address outside it")].into()
        } else if proposal.has_api_server() {
            self.probe("virtualIP", &[address])
        } else {
            Findings::default()
        }
    }

    fn new_load_balancer_range(&self, proposal: &Proposal) -> Findings {
        let config = &proposal.config;
        let Some(text) = load_balancer_range(config).filter(|_| proposal.changes(load_balancer_range)) else {
            return Findings::default();
        };
        if let Err(error) = text.parse::<AddressRange>() {
            return vec![format!("loadBalancerRange: {error}")].into();
        }

        // Services hold the addresses that the range had before.
        let is_added = |address: IpAddr| {
            is_for_services(config, address)
                && !proposal.running.as_ref().is_some_and(|running| is_for_services(running, address))
        };
        let bounds =
            Vec::from_iter(text.split([',', '-', '/']).filter_map(|part| part.trim().parse::<IpAddr>().ok()));
        let overlaps =
            |range: &IpNet| is_added(range.network()) || bounds.iter().any(|bound| range.contains(bound));
        let conflict = self
            .taken(is_added)
            .or_else(|| {
                Some(format!("the virtualIP {}", config.virtual_ip.filter(|address| is_added(*address))?))
            })
            .or_else(|| {
                Some(format!("addresses of the pod or Service range {}", config.ranges().find(overlaps)?))
            });
        if let Some(conflict) = conflict {
            return vec![format!("loadBalancerRange includes {conflict}: choose free addresses")].into();
        }
        if !proposal.has_api_server() {
            return Findings::default();
        }

        let firsts = [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|family| bounds.iter().copied().find(family));
        let lowest = firsts.into_iter().flatten().flat_map(|first| upwards_from(first).take(MAX_PROBED));
        let mut findings =
            self.probe("loadBalancerRange", &Vec::from_iter(lowest.filter(|address| is_added(*address))));
        if let Some(outside) = bounds.iter().find(|bound| self.interface(**bound).is_none()) {
            findings.warnings.push(format!(
                "{outside} of loadBalancerRange is outside this host's subnets: clients reach it only through a \
                 route to the nodes"
            ));
        }
        findings
    }

    fn new_public_addresses(&self, proposal: &Proposal) -> Problems {
        let problem = |(name, address): (&String, &IpAddr)| {
            let is_own = *name != proposal.name && proposal.addresses.contains(address);
            let member =
                self.members.iter().find(|member| member.name != *name && member.address == *address);
            let other = member.map(|member| &member.name).or(is_own.then_some(&proposal.name))?;

            proposal.changes(|config| config.public_addresses.get(name)).then(|| {
                format!("the public address {address} of {name} is the address of {other}: correct it")
            })
        };
        proposal.config.public_addresses.iter().filter_map(problem).collect()
    }

    /// Names the first wanted address that is known to have another use.
    fn taken(&self, is_wanted: impl Fn(IpAddr) -> bool) -> Option<String> {
        let mut uses =
            Vec::from_iter(self.own.iter().map(|own| (own.network.addr(), "this host's address".to_owned())));
        uses.extend(self.members.iter().map(|member| (member.address, format!("{}'s address", member.name))));
        uses.extend(
            self.routes.iter().flat_map(Route::gateways).map(|address| (address, "the gateway".to_owned())),
        );
        // One on the link may be a Service of the cluster that is being created. A probe finds any other.
        let remote = self.resolvers.iter().filter(|address| self.interface(**address).is_none());
        uses.extend(remote.map(|address| (*address, "the DNS server".to_owned())));
        for subnet in self.own.iter().map(|own| own.network) {
            // A /31 has neither (RFC 3021).
            if subnet.addr().is_ipv4() && subnet.prefix_len() < 31 {
                uses.push((subnet.network(), "the subnet's address".to_owned()));
                uses.push((subnet.broadcast(), "the broadcast address".to_owned()));
            } else if subnet.addr().is_ipv6() && subnet.prefix_len() < 127 {
                uses.push((subnet.network(), "the routers' anycast address".to_owned()));
            }
        }

        uses.into_iter()
            .find(|(address, _)| is_wanted(*address))
            .map(|(address, what)| format!("{what} {address}"))
    }

    fn interface(&self, address: IpAddr) -> Option<&str> {
        network::interface_among(&self.own, &self.routes, address)
    }

    /// Reports the machines that answer for `addresses`.
    fn probe(&self, field: &str, addresses: &[IpAddr]) -> Findings {
        let mut links = BTreeMap::<&str, BTreeSet<IpAddr>>::new();
        for address in addresses {
            if let Some(interface) = self.interface(*address) {
                links.entry(interface).or_default().insert(*address);
            }
        }

        let mut findings = Findings::default();
        for (interface, addresses) in links {
            match (self.probe)(interface, &addresses) {
                Ok(holders) => findings.problems.extend(holders.first_key_value().map(|(address, mac)| {
                    format!(
                        "{field}: another machine ({mac} on {interface}) has {address}, and would lose its traffic: \
                         choose a free address, or release it there"
                    )
                })),
                Err(error) => findings.warnings.push(format!("cannot test on {interface} whether {field} is free: {error}")),
            }
        }
        findings
    }
}

fn upwards_from(first: IpAddr) -> IpAddrRange {
    match first {
        IpAddr::V4(first) => Ipv4AddrRange::new(first, Ipv4Addr::BROADCAST).into(),
        IpAddr::V6(first) => Ipv6AddrRange::new(first, Ipv6Addr::from_bits(u128::MAX)).into(),
    }
}

fn load_balancer_range(config: &ClusterConfig) -> Option<&str> {
    config
        .extra_flag(Component::ControllerManager, "load-balancer-range")
        .or(config.load_balancer_range.as_deref())
}

fn is_for_services(config: &ClusterConfig, address: IpAddr) -> bool {
    load_balancer_range(config)
        .is_some_and(|text| text.parse::<AddressRange>().is_ok_and(|range| range.contains(address)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Another machine answers for 192.0.2.50 and 2001:db8::50.
    fn network() -> Network {
        let own = |network: &str| Address { interface: "eth0".to_owned(), network: network.parse().unwrap() };
        let routes =
            json!([{"dst": "default", "gateway": "192.0.2.1"}, {"dst": "172.17.0.0/16", "dev": "docker0"}]);
        Network {
            own: vec![own("192.0.2.11/24"), own("192.0.2.31/24"), own("2001:db8::11/64")],
            routes: serde_json::from_value(routes).unwrap(),
            resolvers: vec![[10, 50, 0, 2].into()],
            members: vec![Machine {
                name: "cp2".to_owned(),
                address: [192, 0, 2, 12].into(),
                control_plane: true,
            }],
            probe: |_, addresses| {
                let is_held =
                    |address: &&IpAddr| ["192.0.2.50", "2001:db8::50"].contains(&&*address.to_string());
                Ok(addresses.iter().filter(is_held).map(|held| (*held, String::new())).collect())
            },
        }
    }

    #[test]
    fn an_address_in_use_blocks_only_the_edit_that_sets_it() {
        for (fields, expected) in [
            ("virtualIP: 192.0.2.100, loadBalancerRange: 192.0.2.200-192.0.2.250", ""),
            ("virtualIP: 192.0.2.11", "problem: own address"),
            ("virtualIP: 192.0.2.31", "problem: own address"),
            ("virtualIP: 192.0.2.12", "problem: cp2's address"),
            ("virtualIP: 192.0.2.1", "problem: the gateway"),
            ("virtualIP: 192.0.2.255", "problem: broadcast"),
            ("virtualIP: 192.0.2.50", "problem: another machine"),
            ("virtualIP: 198.51.100.1", "problem: outside its subnets"),
            ("virtualIP: 192.0.2.200, loadBalancerRange: 192.0.2.192/28", "problem: is in loadBalancerRange"),
            ("virtualIP: '2001:db8::10', loadBalancerRange: '2001:db8::200/120'", ""),
            ("virtualIP: '2001:db8::11'", "problem: own address"),
            ("virtualIP: '2001:db8::'", "problem: anycast"),
            ("virtualIP: '2001:db8::50'", "problem: another machine"),
            ("virtualIP: '2001:db8:1::10'", "problem: outside its subnets"),
            ("loadBalancerRange: '192.0.2.200/30,2001:db8::40-2001:db8::60'", "problem: another machine"),
            ("loadBalancerRange: 192.0.2.0/24", "problem: this host's address"),
            ("loadBalancerRange: 192.0.2.1-192.0.2.5", "problem: the gateway"),
            ("loadBalancerRange: 192.0.2.40-192.0.2.60", "problem: another machine"),
            ("loadBalancerRange: 10.96.3.0/24", "problem: 10.96.0.0/16"),
            ("loadBalancerRange: 198.51.100.0/24", "warning: outside this host's subnets"),
            (
                "extraFlags: {controller-manager: [--load-balancer-range=192.0.2.12/32]}",
                "problem: cp2's address",
            ),
            ("publicAddresses: {cp1: 192.0.2.12}", "problem: the address of cp2"),
            ("publicAddresses: {cp1: 192.0.2.11, cp2: 203.0.113.2}", ""),
        ] {
            let mut proposal = Proposal::example(fields);
            network().changes(&proposal).assert(expected, fields);

            proposal.running = Some(proposal.config.clone());
            network().changes(&proposal).assert("", fields);
        }
    }

    #[test]
    fn an_address_from_dhcpv6_has_the_subnet_of_its_route() {
        let leased = Address { interface: "eth0".to_owned(), network: "2001:db8::11/128".parse().unwrap() };
        let routes = json!([
            {"dst": "2001:db8::/64", "dev": "eth0"},
            {"dst": "2001:db8::/48", "dev": "eth0", "gateway": "fe80::1"},
        ]);
        let network =
            Network { own: vec![leased], routes: serde_json::from_value(routes).unwrap(), ..network() };

        for (fields, expected) in [
            ("virtualIP: '2001:db8::10', loadBalancerRange: '2001:db8::200/120'", ""),
            ("virtualIP: '2001:db8::50'", "problem: another machine"),
            ("virtualIP: '2001:db8:0:1::10'", "problem: outside its subnets"),
        ] {
            network.changes(&Proposal::example(fields)).assert(expected, fields);
        }
    }

    #[test]
    fn a_range_grows_while_services_hold_its_addresses() {
        let running = Some(Proposal::example("loadBalancerRange: 192.0.2.50-192.0.2.55").config);
        let proposal = Proposal { running, ..Proposal::example("loadBalancerRange: 192.0.2.40-192.0.2.60") };
        network().changes(&proposal).assert("", "a larger range");
    }

    #[test]
    fn pod_and_service_ranges_hide_nothing_that_the_host_uses() {
        for (fields, expected) in [
            ("", ""),
            ("podRanges: [172.16.0.0/12]", "problem: on docker0"),
            ("serviceRanges: [10.50.0.0/16]", "problem: the DNS server"),
        ] {
            network().newcomer(&Proposal::example(fields)).assert(expected, fields);
        }
    }
}
