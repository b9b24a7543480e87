//! The subnets that a node says it is on. Its proxy finds them, and wladm's agent copies them into the Node, which the
//! proxy may not write.
//!
//! They are the last entry of the annotation that lists the held addresses, as in `192.0.2.200,subnets=192.0.2.0/24
//! fd00::/64`.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

pub(crate) const ANNOTATION: &str = defaults::key::HELD_ADDRESSES;
/// The most subnets that a node publishes.
pub(crate) const MAX_SUBNETS: usize = 32;
const PREFIX: &str = "subnets=";
/// An IPv6 subnet has up to 43 characters.
const MAX_ENTRY_BYTES: usize = PREFIX.len() + MAX_SUBNETS * 44;

/// The subnets that a node has published. It need not have any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subnets(Vec<IpNet>);

impl Subnets {
    /// `None` for a node that publishes none.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        let list = entry(node.metadata.annotations.as_ref()?.get(ANNOTATION)?)?.strip_prefix(PREFIX)?;
        let subnets = list.split(' ').take(MAX_SUBNETS).filter_map(|text| text.parse().ok());
        Some(Self(subnets.filter(is_subnet).collect()))
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|subnet| subnet.contains(&address))
    }
}

/// The part of the annotation that [`Subnets::of`] reads.
pub(crate) fn entry(annotation: &str) -> Option<&str> {
    annotation.rsplit(',').next().filter(|last| last.starts_with(PREFIX) && last.len() <= MAX_ENTRY_BYTES)
}

/// Whether a range can be the subnet of a link, unlike a single address or a VPN's route to half the internet.
pub(crate) fn is_subnet(range: &IpNet) -> bool {
    let is_special = match range.network() {
        IpAddr::V4(network) => network.is_link_local() || network.is_multicast(),
        IpAddr::V6(network) => network.is_unicast_link_local() || network.is_multicast(),
    };
    !is_special && (8..range.max_prefix_len()).contains(&range.prefix_len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_publishes_is_checked_and_bounded() {
        let many = |count| format!("subnets={}", vec!["10.0.0.0/24"; count].join(" "));
        for (annotation, count) in [
            ("", None),
            ("192.0.2.200,fd00::200", None),
            ("subnets=", Some(0)),
            ("192.0.2.200,subnets=192.0.2.0/24 fd00::/64", Some(2)),
            ("subnets=0.0.0.0/0 128.0.0.0/1 ::/0 192.0.2.200/32 fe80::/64 nonsense", Some(0)),
            (&many(100), Some(MAX_SUBNETS)),
            (&many(20_000), None),
        ] {
            let mut node = Node::default();
            node.metadata.annotations = Some([(ANNOTATION.to_owned(), annotation.to_owned())].into());
            assert_eq!(Subnets::of(&node).map(|subnets| subnets.0.len()), count, "{annotation:.80}");
        }
    }
}
