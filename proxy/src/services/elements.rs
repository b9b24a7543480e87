//! Renders one Service as table elements: a pure function of the Service, its EndpointSlices and this node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::chains::{Chain, FrontendKind};
use super::endpoints::{Backends, CategorizedEndpoints, LocalNode, categorize_endpoints, rotate};
use super::exposure::{self, Exposure, Origin, cluster_addresses, is_proxied};
use super::source_ranges;
use crate::nft::{Element, Family};
use crate::problems::Problem;
use crate::reserved::DNS_LISTEN_PORT;

/// The default session affinity timeout in seconds.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;
/// The longest session affinity that the API accepts.
const MAX_AFFINITY_SECONDS: u32 = 86_400;
/// The most distinct session affinity timeouts in a table. Each takes a chain, and a new chain replaces the table.
const MAX_TIMEOUTS: usize = 64;
/// Endpoints times ports times addresses of one Service, in each family. A node port counts as an address.
const MAX_ENDPOINTS: usize = 32_768;

/// The elements and chains of one Service in one family's table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rendered {
    pub(super) elements: Vec<Element>,
    /// The chains that the elements refer to.
    pub(super) chains: BTreeSet<Chain>,
    pub(super) problems: BTreeSet<Problem>,
}

/// The inputs of rendering other than the Service and its slices.
pub(super) struct RenderContext<'a> {
    pub local_node: &'a LocalNode,
    pub family: Family,
    /// The addresses that this node serves itself (cluster DNS), which no Service may take.
    pub reserved: &'a [SocketAddr],
    /// The session affinity timeouts that have a chain.
    pub timeouts: &'a BTreeSet<u32>,
}

/// One port with its endpoints, and the keys by which packets find it.
struct Port {
    usable: CategorizedEndpoints,
    internal: Vec<String>,
    external: Vec<(FrontendKind, String)>,
    /// The keys among `external` of load-balancer addresses.
    balanced: Vec<(IpAddr, String)>,
}

/// Renders a service at its cluster IPs, its node ports and the addresses of `exposure`.
pub(super) fn render(
    service: &Service,
    exposure: &Exposure,
    slices: &[Arc<EndpointSlice>],
    context: &RenderContext<'_>,
) -> Rendered {
    let mut rendered = Rendered::default();
    let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(service)) else { return rendered };
    let Some(cluster) = cluster_addresses(spec).find(|item| Family::of(*item) == context.family) else {
        return rendered;
    };
    if context.reserved.iter().all(|item| item.ip() != cluster) {
        rendered.elements.push(Element::member("cluster-ips", cluster.to_string()));
    }
    let wanted = exposure::ports(spec);
    let backends = Backends::new(slices, &wanted, context.family, context.local_node);
    let (mut ports, mut local) = (Vec::with_capacity(wanted.len()), BTreeSet::new());
    for port in &wanted {
        let mut endpoints = backends.of(port);
        // A connection is translated only once, so an endpoint at cluster DNS needs the final port.
        let is_dns = |address| context.reserved.contains(&address);
        for endpoint in endpoints.iter_mut().filter(|endpoint| is_dns(endpoint.address)) {
            endpoint.address.set_port(DNS_LISTEN_PORT);
        }
        local.extend(endpoints.iter().filter(|item| item.local).map(|item| item.address.ip()));
        ports.push(Port::new(port, categorize_endpoints(&endpoints), cluster, exposure, context));
    }
    rendered.elements.extend(local.iter().map(|item| Element::member("hairpin", format!("{item} . {item}"))));
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let policies = (is_local(&spec.internal_traffic_policy), is_local(&spec.external_traffic_policy));
    if limit_endpoints(&mut ports, policies, context.local_node) || backends.is_partial {
        rendered.problems.insert(Problem::limit(format!(
            "endpoints times ports times addresses may be at most {MAX_ENDPOINTS}, so each node uses only some endpoints"
        )));
    }
    let affinity = affinity(spec, context.timeouts, &mut rendered.problems);
    for port in &ports {
        port.write(policies, affinity, &mut rendered);
    }
    let balanced: Vec<_> = ports.iter().flat_map(|port| &port.balanced).collect();
    source_ranges::render(&balanced, &source_ranges::of(service, spec), context, &mut rendered);
    rendered
}

/// Renders the translation of cluster DNS to [`DNS_LISTEN_PORT`], like a Service with one endpoint.
pub(super) fn cluster_dns(addresses: &[SocketAddr], family: Family) -> Rendered {
    let mut rendered = Rendered::default();
    for address in addresses.iter().filter(|address| Family::of(address.ip()) == family) {
        let (chain, sets) =
            (Chain::spread(FrontendKind::Address, false, false, 1), FrontendKind::Address.sets());
        for protocol in ["udp", "tcp"] {
            let (ip, port) = (address.ip(), address.port());
            let key = format!("{ip} . {protocol} . {port}");
            rendered.elements.push(Element::new(
                sets.endpoints,
                format!("{key} . 0"),
                format!("{ip} . {DNS_LISTEN_PORT}"),
            ));
            rendered.elements.push(Element::new(sets.services, key, format!("goto {chain}")));
        }
        rendered.chains.insert(chain);
    }
    rendered
}

impl Port {
    fn new(
        port: &exposure::Port<'_>,
        usable: CategorizedEndpoints,
        cluster: IpAddr,
        exposure: &Exposure,
        context: &RenderContext<'_>,
    ) -> Self {
        let (protocol, number) = port.number;
        let key = |address: IpAddr| format!("{address} . {protocol} . {number}");
        let is_free = !context.reserved.contains(&SocketAddr::new(cluster, number));
        let internal = Vec::from_iter(is_free.then(|| key(cluster)));
        let (mut external, mut balanced) = (Vec::new(), Vec::new());
        for (address, origin) in
            exposure.of(port.number).filter(|entry| Family::of(entry.0) == context.family)
        {
            external.push((FrontendKind::Address, key(address)));
            balanced.extend((origin == Origin::Balancer).then(|| (address, key(address))));
        }
        external
            .extend(port.node_port.map(|number| (FrontendKind::NodePort, format!("{protocol} . {number}"))));
        Self { usable, internal, external, balanced }
    }

    /// The port's frontends, each with its kind, whether it is for external clients, its key and its endpoints.
    ///
    /// Pods and the node itself reach all endpoints through external addresses as well: `externalTrafficPolicy` binds
    /// only external clients.
    fn frontends(
        &self,
        (internal_local, external_local): (bool, bool),
    ) -> impl Iterator<Item = FrontendEntry<'_>> {
        let CategorizedEndpoints { cluster, local, anywhere } = &self.usable;
        let internal = if internal_local { local } else { cluster };
        let internal = self.internal.iter().map(|key| (FrontendKind::Address, false, &**key, &internal[..]));
        let external = self.external.iter().map(|(frontend, key)| (*frontend, false, &**key, &cluster[..]));
        let outside = self.external.iter().filter(move |_| external_local && *anywhere);
        internal.chain(external).chain(outside.map(|(frontend, key)| (*frontend, true, &**key, &local[..])))
    }

    /// Writes the port's elements. Connections are rejected if no node has an endpoint, and dropped if only other nodes
    /// have one, because the client's retransmission may reach such a node.
    fn write(&self, policies: (bool, bool), affinity: Option<u32>, rendered: &mut Rendered) {
        let Rendered { elements, chains, .. } = rendered;
        for (frontend, outside, key, endpoints) in self.frontends(policies) {
            let sets = frontend.sets();
            let (services, numbered) = if outside {
                (sets.outside, sets.outside_endpoints)
            } else {
                (sets.services, sets.endpoints)
            };
            if !self.usable.anywhere {
                elements.push(Element::member(sets.unserved, key));
                continue;
            }
            if endpoints.is_empty() {
                elements.push(Element::new(services, key, "drop"));
                continue;
            }
            let spread = (services, Chain::spread(frontend, outside, affinity.is_some(), endpoints.len()));
            for (set, chain) in
                affinity.map(|seconds| (sets.sticky, Chain::Remember(seconds))).into_iter().chain([spread])
            {
                elements.push(Element::new(set, key, format!("goto {chain}")));
                chains.insert(chain);
            }
            for (number, endpoint) in endpoints.iter().enumerate() {
                let target = format!("{} . {}", endpoint.ip(), endpoint.port());
                elements.push(Element::new(numbered, format!("{key} . {number}"), target));
            }
        }
    }
}

type FrontendEntry<'a> = (FrontendKind, bool, &'a str, &'a [SocketAddr]);

/// Past `MAX_ENDPOINTS`, leaves each port an equal share and at least one. Returns whether any was left out.
fn limit_endpoints(ports: &mut [Port], policies: (bool, bool), local_node: &LocalNode) -> bool {
    let sizes = ports.iter().flat_map(|port| port.frontends(policies)).map(|(.., endpoints)| endpoints.len());
    let (frontends, total) =
        sizes.filter(|size| *size > 0).fold((0, 0), |(frontends, total), size| (frontends + 1, total + size));
    if total <= MAX_ENDPOINTS.max(frontends) {
        return false;
    }
    for endpoints in ports.iter_mut().flat_map(|port| [&mut port.usable.cluster, &mut port.usable.local]) {
        rotate(endpoints, local_node);
        endpoints.truncate((MAX_ENDPOINTS / frontends).max(1));
    }
    true
}

fn affinity(spec: &ServiceSpec, known: &BTreeSet<u32>, problems: &mut BTreeSet<Problem>) -> Option<u32> {
    if spec.session_affinity.as_deref() != Some("ClientIP") {
        return None;
    }
    let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
    let seconds = config.and_then(|config| u32::try_from(config.timeout_seconds?).ok());
    let seconds = seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS).clamp(1, MAX_AFFINITY_SECONDS);
    if known.len() < MAX_TIMEOUTS || known.contains(&seconds) || seconds == DEFAULT_AFFINITY_SECONDS {
        return Some(seconds);
    }
    let rounded = seconds.next_power_of_two().min(MAX_AFFINITY_SECONDS);
    if rounded != seconds {
        problems.insert(Problem::limit(format!(
            "spec.sessionAffinityConfig: a node has at most {MAX_TIMEOUTS} different timeouts, so {rounded}s is used"
        )));
    }
    Some(rounded)
}
