//! One service as elements of the services table: a pure function of the service, its endpoint
//! slices and this node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::chains::{Chain, Door};
use super::endpoints::{Place, Usable, of_port, protocol, usable};
use crate::nft::{Element, Family};

/// Services with this label belong to another proxy.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
/// The older form of `spec.loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// Seconds for which a client keeps its endpoint if the service does not say.
const AFFINITY_SECONDS: u32 = 10_800;

/// What a service needs in one family's table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rendered {
    /// Its elements.
    pub elements: Vec<Element>,
    /// Chains they name.
    pub chains: BTreeSet<Chain>,
}

/// Whether the proxy translates anything for this service.
pub fn is_proxied(service: &Service) -> bool {
    let labels = service.metadata.labels.as_ref();
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.type_.as_deref() != Some("ExternalName")
            && !matches!(spec.cluster_ip.as_deref(), None | Some("" | "None"))
    }) && !labels.is_some_and(|labels| labels.contains_key(OTHER_PROXY))
}

/// The load-balancer addresses that nodes translate: all but those whose balancer is a proxy itself.
pub fn balancer_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let ours = ingress.into_iter().flatten().filter(|one| one.ip_mode.as_deref() != Some("Proxy"));
    ours.filter_map(|one| one.ip.as_deref()?.parse().ok())
}

/// The cluster addresses of a service.
pub fn cluster_addresses(spec: &ServiceSpec) -> impl Iterator<Item = IpAddr> {
    let all = spec.cluster_ips.as_deref().unwrap_or_default().iter();
    // Objects written by hand may carry the older field alone.
    let alone = spec.cluster_ip.iter().filter(|_| spec.cluster_ips.is_none());
    all.chain(alone).filter_map(|text| text.parse().ok())
}

/// Renders a service. `reserved` is what this node answers itself (cluster DNS) and never translates.
pub(super) fn render(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    place: &Place,
    family: Family,
    reserved: &[SocketAddr],
) -> Rendered {
    let mut rendered = Rendered::default();
    let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(service)) else { return rendered };
    let of_family = |address: &IpAddr| Family::of(*address) == family;
    let cluster: Vec<_> = cluster_addresses(spec).filter(of_family).collect();
    if cluster.is_empty() {
        return rendered;
    }
    let balancer: Vec<_> = balancer_addresses(service).filter(of_family).collect();
    let external =
        spec.external_ips.iter().flatten().filter_map(|text| text.parse::<IpAddr>().ok()).filter(of_family);
    let external: BTreeSet<_> = external.chain(balancer.iter().copied()).collect();
    for address in &cluster {
        if reserved.iter().all(|one| one.ip() != *address) {
            rendered.elements.push(Element::member("cluster-ips", address.to_string()));
        }
    }
    for port in spec.ports.iter().flatten() {
        let endpoints = of_port(slices, port, family, place);
        for one in endpoints.iter().filter(|one| one.local) {
            let address = one.address.ip();
            rendered.elements.push(Element::member("hairpin", format!("{address} . {address}")));
        }
        let mut port = Port { spec, port, usable: usable(&endpoints, place), rendered: &mut rendered };
        for address in cluster.iter().filter(|one| !is_reserved(reserved, **one, port.port.port)) {
            port.internal(*address);
        }
        for address in &external {
            port.external(Door::Address, &port.key(Some(*address)));
        }
        if port.port.node_port.is_some_and(|number| number != 0) {
            port.external(Door::NodePort, &port.key(None));
        }
        for address in &balancer {
            port.restrict(*address, &source_ranges(service, spec), place);
        }
    }
    rendered
}

fn source_ranges<'a>(service: &'a Service, spec: &'a ServiceSpec) -> Vec<&'a str> {
    if let Some(ranges) = spec.load_balancer_source_ranges.as_ref().filter(|all| !all.is_empty()) {
        return ranges.iter().map(String::as_str).collect();
    }
    let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(SOURCE_RANGES));
    annotation.into_iter().flat_map(|text| text.trim().split_terminator(',')).collect()
}

fn is_reserved(reserved: &[SocketAddr], address: IpAddr, port: i32) -> bool {
    reserved.iter().any(|one| one.ip() == address && i32::from(one.port()) == port)
}

struct Port<'a> {
    spec: &'a ServiceSpec,
    port: &'a ServicePort,
    usable: Usable,
    rendered: &'a mut Rendered,
}

impl Port<'_> {
    /// The element key by which packets find this port: at an address, or at the node port.
    fn key(&self, address: Option<IpAddr>) -> String {
        let protocol = protocol(self.port.protocol.as_deref()).to_lowercase();
        match address {
            Some(address) => format!("{address} . {protocol} . {}", self.port.port),
            None => format!("{protocol} . {}", self.port.node_port.unwrap_or_default()),
        }
    }

    fn add(&mut self, set: &'static str, key: &str, value: impl Into<String>) {
        self.rendered.elements.push(Element::new(set, key, value));
    }

    fn internal(&mut self, address: IpAddr) {
        let key = self.key(Some(address));
        let stays = self.spec.internal_traffic_policy.as_deref() == Some("Local");
        let endpoints = if stays { self.usable.local.clone() } else { self.usable.cluster.clone() };
        self.open(Door::Address, false, &key, &endpoints);
    }

    /// Pods and the node itself reach all endpoints through external addresses as well; the policy
    /// binds those who come from outside.
    fn external(&mut self, door: Door, key: &str) {
        self.open(door, false, key, &self.usable.cluster.clone());
        if self.spec.external_traffic_policy.as_deref() == Some("Local") && self.usable.anywhere {
            self.open(door, true, key, &self.usable.local.clone());
        }
    }

    /// Refuses where no node has an endpoint; drops where only others have, because a client may be
    /// sent there by its next try.
    fn open(&mut self, door: Door, outside: bool, key: &str, endpoints: &[SocketAddr]) {
        let sets = door.sets();
        if !self.usable.anywhere {
            return self.add(sets.unserved, key, "");
        }
        let (services, numbered) =
            if outside { (sets.outside, sets.outside_endpoints) } else { (sets.services, sets.endpoints) };
        if endpoints.is_empty() {
            return self.add(services, key, "drop");
        }
        let affinity = self.affinity();
        let chain = Chain::Spread { door, outside, sticky: affinity.is_some(), count: endpoints.len() };
        self.add(services, key, format!("goto {chain}"));
        self.rendered.chains.insert(chain);
        for (number, endpoint) in endpoints.iter().enumerate() {
            let target = format!("{} . {}", endpoint.ip(), endpoint.port());
            self.add(numbered, &format!("{key} . {number}"), target);
        }
        if let Some(seconds) = affinity {
            let chain = Chain::Remember(seconds);
            self.add(sets.sticky, key, format!("goto {chain}"));
            self.rendered.chains.insert(chain);
        }
    }

    fn affinity(&self) -> Option<u32> {
        if self.spec.session_affinity.as_deref() != Some("ClientIP") {
            return None;
        }
        let config = self.spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        let seconds =
            config.and_then(|config| config.timeout_seconds).and_then(|seconds| u32::try_from(seconds).ok());
        Some(seconds.unwrap_or(AFFINITY_SECONDS))
    }

    fn restrict(&mut self, address: IpAddr, texts: &[&str], place: &Place) {
        if texts.is_empty() {
            return;
        }
        let ranges =
            texts.iter().filter_map(|text| text.trim().parse::<IpNet>().ok()).map(|range| range.trunc());
        let mut ranges: Vec<_> =
            ranges.filter(|range| Family::of_range(range) == Family::of(address)).collect();
        // A node that holds the address calls it from that very address.
        if place.address.is_some_and(|node| ranges.iter().any(|range| range.contains(&node))) {
            ranges.push(IpNet::from(address));
        }
        let key = self.key(Some(address));
        self.add("restricted", &key, "");
        for range in IpNet::aggregate(&ranges) {
            self.add("admitted", &format!("{range} . {key}"), "");
        }
    }
}
