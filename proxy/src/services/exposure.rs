//! The ports of a Service, and the addresses beside its cluster IPs at which they are served.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};

use crate::nft::{self, Family};
use crate::problems::Problem;

/// Services with this label belong to another proxy.
pub(crate) const SERVICE_PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// Services with this condition are a federation's templates, which only member clusters serve.
const TEMPLATE: &str = defaults::key::federation::TEMPLATE_CONDITION;
/// Ports of one Service that are served.
const MAX_PORTS: usize = 10_240;
/// Ports times external and load-balancer addresses, in each family.
const MAX_EXTERNAL_PORTS: usize = 4096;
/// Up to this many addresses may have `MAX_PORTS` ports in all.
const FEW_ADDRESSES: usize = 4;

/// A protocol as nftables names it, and a port number.
pub(super) type ProtocolPort = (&'static str, u16);

/// A valid port of a Service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Port<'a> {
    pub name: &'a str,
    pub number: ProtocolPort,
    pub node_port: Option<u16>,
}

/// The field in which a Service names an address. In a conflict the earlier variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Balancer,
    External,
}

/// The load-balancer and external addresses of a Service, each with the ports that are not served at it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Exposure {
    pub(super) addresses: BTreeMap<IpAddr, (Origin, BTreeSet<ProtocolPort>)>,
    pub problems: BTreeSet<Problem>,
}

impl Exposure {
    /// The addresses that the Service requests, within the limits and regardless of other objects.
    pub(crate) fn requested(service: &Service) -> Self {
        let mut exposure = Self::default();
        let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(service)) else { return exposure };
        let count = spec.ports.as_ref().map_or(0, Vec::len);
        if count > MAX_PORTS {
            let message = format!("spec.ports: only the first {MAX_PORTS} are served");
            exposure.problems.insert(Problem::limit(message));
        }
        let count = count.clamp(1, MAX_PORTS);
        let limit = (MAX_EXTERNAL_PORTS / count).max((MAX_PORTS / count).min(FEW_ADDRESSES));
        let own: BTreeSet<_> = cluster_addresses(spec).collect();
        // A family in which the Service has no cluster IP is not served.
        let mut left: BTreeMap<_, _> = own.iter().map(|address| (Family::of(*address), limit)).collect();
        let external = spec.external_ips.iter().flatten().filter_map(|text| text.parse().ok());
        let balancer = balancer_addresses(service).map(|address| (address, Origin::Balancer));
        for (address, origin) in balancer.chain(external.map(|address| (address, Origin::External))) {
            let is_new = !own.contains(&address) && !exposure.addresses.contains_key(&address);
            let Some(left) = left.get_mut(&Family::of(address)).filter(|_| is_new) else { continue };
            if *left > 0 {
                *left -= 1;
                exposure.addresses.insert(address, (origin, BTreeSet::new()));
            } else {
                exposure.problems.insert(Problem::limit(format!(
                    "spec.externalIPs: ports times addresses may be at most {MAX_EXTERNAL_PORTS}, so only the first \
                     {limit} load-balancer and external addresses are served"
                )));
            }
        }
        exposure
    }

    /// The addresses at which a port is served.
    pub(super) fn of(&self, number: ProtocolPort) -> impl Iterator<Item = (IpAddr, Origin)> {
        let served = self.addresses.iter().filter(move |(_, (_, denied))| !denied.contains(&number));
        served.map(|(address, (origin, _))| (*address, *origin))
    }
}

/// The ports that are served, each number once.
pub(super) fn ports(spec: &ServiceSpec) -> Vec<Port<'_>> {
    let mut seen = BTreeSet::new();
    let ports = spec.ports.iter().flatten().take(MAX_PORTS).filter_map(|port| {
        Some(Port {
            name: port.name.as_deref().unwrap_or_default(),
            number: (nft::protocol(port.protocol.as_deref())?, nft::port(port.port)?),
            node_port: port.node_port.and_then(nft::port),
        })
    });
    ports.filter(|port| seen.insert(port.number)).collect()
}

/// Whether the proxy translates anything for this service.
pub(crate) fn is_proxied(service: &Service) -> bool {
    let labels = service.metadata.labels.as_ref();
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.type_.as_deref() != Some("ExternalName")
            && !matches!(spec.cluster_ip.as_deref(), None | Some("" | "None"))
    }) && !labels.is_some_and(|labels| labels.contains_key(SERVICE_PROXY_NAME))
        && !service.status.iter().flat_map(|it| it.conditions.iter().flatten()).any(|it| it.type_ == TEMPLATE)
}

/// The load-balancer addresses that nodes translate: all but those with `ipMode: Proxy`.
pub(crate) fn balancer_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let translated = ingress.into_iter().flatten().filter(|entry| entry.ip_mode.as_deref() != Some("Proxy"));
    translated.filter_map(|entry| entry.ip.as_deref()?.parse().ok())
}

/// The cluster IPs of a Service.
pub(crate) fn cluster_addresses(spec: &ServiceSpec) -> impl Iterator<Item = IpAddr> {
    let all = spec.cluster_ips.as_deref().unwrap_or_default().iter();
    // Objects written by hand may carry the older field alone.
    let alone = spec.cluster_ip.iter().filter(|_| spec.cluster_ips.is_none());
    all.chain(alone).filter_map(|text| text.parse().ok())
}
