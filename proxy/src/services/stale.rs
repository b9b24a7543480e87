//! Finds conntrack and session affinity entries that lead to removed endpoints, which a client that keeps sending would
//! use for ever. The counterpart of kube-proxy's conntrack.CleanStaleEntries.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::endpoints::{Backends, LocalNode, categorize_endpoints};
use super::exposure::{Exposure, cluster_addresses, is_proxied, ports};
use crate::nft::Family;
use netlink::Flow;

/// How clients reach a port: protocol, address (`None` for a node port) and port number.
type Frontend = (String, Option<IpAddr>, u16);

/// The endpoints of a frontend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct FrontendEndpoints {
    /// The endpoints that still serve their existing clients.
    serving: BTreeSet<SocketAddr>,
    /// The endpoints that get new clients.
    usable: BTreeSet<SocketAddr>,
    is_sticky: bool,
}

/// The frontends of UDP ports and of Services with session affinity, whose entries can become stale.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Frontends(BTreeMap<Frontend, Arc<FrontendEndpoints>>);

impl Frontends {
    /// The frontends of one Service, and their digest.
    fn of(
        service: &Service,
        exposure: &Exposure,
        slices: &[Arc<EndpointSlice>],
        local_node: &LocalNode,
    ) -> (Self, u64) {
        let (mut frontends, mut digest) = (Self::default(), DefaultHasher::new());
        let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(service)) else { return (frontends, 0) };
        let sticky = spec.session_affinity.as_deref() == Some("ClientIP");
        let mut ports = ports(spec);
        ports.retain(|port| sticky || port.number.0 == "udp");
        if ports.is_empty() {
            return (frontends, 0);
        }
        let backends = Family::ALL.map(|family| Backends::new(slices, &ports, family, local_node));
        for port in &ports {
            let endpoints: Vec<_> = backends.iter().flat_map(|backends| backends.of(port)).collect();
            let chosen = categorize_endpoints(&endpoints);
            let targets = Arc::new(FrontendEndpoints {
                serving: endpoints
                    .iter()
                    .filter(|endpoint| endpoint.serving)
                    .map(|endpoint| endpoint.address)
                    .collect(),
                usable: chosen.cluster.into_iter().chain(chosen.local).collect(),
                is_sticky: sticky,
            });
            targets.hash(&mut digest);
            let (protocol, number) = port.number;
            let addresses =
                cluster_addresses(spec).chain(exposure.of(port.number).map(|(address, _)| address));
            let node_port = port.node_port.map(|number| (None, number));
            for (address, number) in addresses.map(|address| (Some(address), number)).chain(node_port) {
                (protocol, address, number).hash(&mut digest);
                frontends.0.insert((protocol.to_owned(), address, number), targets.clone());
            }
        }
        (frontends, digest.finish())
    }

    fn targets(&self, protocol: &str, to: SocketAddr) -> Option<&FrontendEndpoints> {
        let frontend = |address| self.0.get(&(protocol.to_owned(), address, to.port()));
        frontend(Some(to.ip())).or_else(|| frontend(None)).map(Arc::as_ref)
    }

    /// Whether there is no frontend to check.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any frontend has session affinity.
    pub(crate) fn has_affinity(&self) -> bool {
        self.0.values().any(|targets| targets.is_sticky)
    }

    /// Whether a UDP flow leads to an endpoint that no longer serves, even if it was the last. A flow that began before its
    /// Service existed leads to the Service's own address.
    pub(crate) fn is_stale(&self, flow: &Flow) -> bool {
        flow.protocol == libc::IPPROTO_UDP && self.is_stale_udp(flow.to, flow.answered_by)
    }

    fn is_stale_udp(&self, to: SocketAddr, endpoint: SocketAddr) -> bool {
        self.targets("udp", to).is_some_and(|targets| !targets.serving.contains(&endpoint))
    }

    /// The commands that delete the stale entries of a listing from `map`. Each is added first, because one that has expired since the
    /// listing would fail the transaction.
    pub(crate) fn affinity_deletion(&self, map: &str, listing: &str) -> Option<String> {
        let stale = Some(self.stale_entries(listing)).filter(|stale| !stale.is_empty())?;
        let entries: Vec<_> = stale.iter().map(|(key, endpoint)| format!("{key} : {endpoint}")).collect();
        let keys: Vec<_> = stale.iter().map(|(key, _)| *key).collect();
        let (entries, keys) = (entries.join(", "), keys.join(", "));
        Some(format!("add element {map} {{ {entries} }}\ndelete element {map} {{ {keys} }}\n"))
    }

    fn stale_entries<'a>(&self, listing: &'a str) -> Vec<(&'a str, &'a str)> {
        let Some((_, elements)) = listing.split_once("elements = {") else { return Vec::new() };
        let elements = elements.split('}').next().unwrap_or_default().split(',');
        let stale = elements.filter_map(|element| {
            let (left, value) = element.trim().split_once(" : ")?;
            // The key ends where the timeout begins.
            let key = left.split(" timeout ").next()?.split(" expires ").next()?;
            let mut parts = key.split(" . ");
            let (_client, address, protocol, port) =
                (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
            let to = SocketAddr::new(address.parse().ok()?, port.parse().ok()?);
            let (ip, port) = value.trim().split_once(" . ")?;
            let endpoint = SocketAddr::new(ip.parse().ok()?, port.parse().ok()?);
            (!self.targets(protocol, to)?.usable.contains(&endpoint)).then_some((key, value))
        });
        stale.collect()
    }
}

/// A digest of each Service's frontends as of its last change.
#[derive(Clone, Debug, Default)]
pub(crate) struct FrontendDigests(HashMap<Key, u64>);

impl FrontendDigests {
    /// Records the current state of a Service, and adds its frontends to `changed` if their entries may be stale.
    /// Only the addresses of its exposure count.
    pub(crate) fn update(
        &mut self,
        key: &Key,
        service: Option<(&Service, &Exposure)>,
        slices: &[Arc<EndpointSlice>],
        local_node: &LocalNode,
        changed: &mut Frontends,
    ) {
        let (now, digest) = service
            .map(|(service, exposure)| Frontends::of(service, exposure, slices, local_node))
            .unwrap_or_default();
        if now.is_empty() {
            self.0.remove(key);
        } else if self.0.insert(key.clone(), digest) != Some(digest) {
            changed.0.extend(now.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn affinity_entries_of_removed_endpoints_are_found_in_a_listing() {
        let targets = FrontendEndpoints {
            usable: BTreeSet::from(["10.244.1.5:8080".parse().unwrap()]),
            ..Default::default()
        };
        let frontend = ("tcp".to_owned(), Some("10.96.0.20".parse().unwrap()), 80);
        let frontends = Frontends(BTreeMap::from([(frontend, Arc::new(targets))]));
        // As nft 1.0.6 lists it.
        let listing = "table ip windlass-services {\n\tmap affinity {\n\t\ttype ipv4_addr . ipv4_addr . inet_proto . \
            inet_service : ipv4_addr . inet_service\n\t\tsize 262144\n\t\tflags dynamic,timeout\n\t\ttimeout 3h\n\t\t\
            elements = { 10.0.0.1 . 10.96.0.20 . tcp . 80 timeout 10s expires 8s968ms : 10.244.1.5 . 8080,\n\t\t\t     \
            10.0.0.2 . 10.96.0.20 . tcp . 80 timeout 10s expires 8s968ms : 10.244.1.6 . 8080,\n\t\t\t     \
            10.0.0.2 . 10.96.0.21 . tcp . 80 expires 8s968ms : 10.244.1.6 . 8080 }\n\t}\n}\n";
        assert_eq!(
            frontends.affinity_deletion("m", listing).unwrap(),
            "add element m { 10.0.0.2 . 10.96.0.20 . tcp . 80 : 10.244.1.6 . 8080 }\n\
             delete element m { 10.0.0.2 . 10.96.0.20 . tcp . 80 }\n"
        );
    }

    #[test]
    fn a_udp_flow_is_stale_once_the_last_endpoint_is_gone() {
        let [service, other, endpoint] = ["10.96.0.20:53", "10.96.0.21:53", "10.244.1.5:53"]
            .map(|text| text.parse::<SocketAddr>().unwrap());
        let frontend = ("udp".to_owned(), Some(service.ip()), service.port());
        let frontends = Frontends(BTreeMap::from([(frontend, Arc::default())]));

        assert_eq!([service, other].map(|to| frontends.is_stale_udp(to, endpoint)), [true, false]);
    }
}
