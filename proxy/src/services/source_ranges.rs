//! Enforces `loadBalancerSourceRanges` with a hash set, and one lookup for each prefix length. An interval set would
//! take one lookup, but the kernel needs quadratic time to fill a concatenated one or to remove from it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};

use super::chains::Chain;
use super::elements::{RenderContext, Rendered};
use crate::nft::{Element, Family};
use crate::problems::Problem;

/// The annotation that preceded `spec.loadBalancerSourceRanges`.
pub(crate) const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// Source ranges times ports times load-balancer addresses of one Service, in each family.
const MAX_SOURCE_RANGES: usize = 16_384;

pub(super) fn of<'a>(service: &'a Service, spec: &'a ServiceSpec) -> Vec<&'a str> {
    if let Some(ranges) = spec.load_balancer_source_ranges.as_ref().filter(|all| !all.is_empty()) {
        return ranges.iter().map(String::as_str).collect();
    }
    let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(SOURCE_RANGES_ANNOTATION));
    annotation.into_iter().flat_map(|text| text.trim().split_terminator(',')).collect()
}

/// Restricts `frontends`, each an address and its key. Past `MAX_SOURCE_RANGES` it allows fewer clients, never more.
pub(super) fn render(
    frontends: &[&(IpAddr, String)],
    texts: &[&str],
    context: &RenderContext<'_>,
    rendered: &mut Rendered,
) {
    if texts.is_empty() || frontends.is_empty() {
        return;
    }
    let ranges = texts.iter().filter_map(|text| text.trim().parse::<IpNet>().ok()).map(|range| range.trunc());
    let mut ranges =
        IpNet::aggregate(&ranges.filter(|range| Family::of_range(range) == context.family).collect());
    if ranges.iter().any(|range| range.prefix_len() == 0) {
        return;
    }
    let limit = (MAX_SOURCE_RANGES / frontends.len()).max(1);
    if ranges.len() > limit {
        ranges.truncate(limit);
        rendered.problems.insert(Problem::limit(format!(
            "spec.loadBalancerSourceRanges: ranges times ports may be at most {MAX_SOURCE_RANGES}, so only the lowest \
             {limit} are allowed"
        )));
    }
    let allows = |address: &IpAddr| ranges.iter().any(|range| range.contains(address));
    let allows_node = context.local_node.address.as_ref().is_some_and(allows);
    rendered.chains.insert(Chain::Admit);
    for (address, key) in frontends {
        rendered.elements.push(Element::new("restricted", key, format!("goto {}", Chain::Admit)));
        // The node that holds the address uses it as the source of its own connections to it.
        let own = (allows_node && !allows(address)).then(|| IpNet::from(*address));
        let keys = ranges
            .iter()
            .chain(&own)
            .map(|range| format!("{} . {key} . {}", range.network(), range.prefix_len()));
        rendered.elements.extend(keys.map(|key| Element::member("admitted", key)));
    }
}

/// The rules of [`Chain::Admit`].
pub(super) fn rules(family: Family) -> Vec<String> {
    let ip = family.word();
    let address =
        if family == Family::V4 { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let ranges = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
    // nft has no literals in a lookup key, so the length is computed from the mark.
    let rule = |range: IpNet| {
        let (mask, length) = (range.netmask(), range.prefix_len());
        format!(
            "{ip} saddr & {mask} . {ip} daddr . meta l4proto . th dport . meta mark & 0 | {length} @admitted return"
        )
    };
    ranges.filter(|range| range.prefix_len() > 0).map(rule).chain(["drop".to_owned()]).collect()
}
