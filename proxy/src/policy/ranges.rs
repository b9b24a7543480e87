//! Address ranges with ports, made disjoint: the kernel's sets of ranges refuse elements that overlap.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

/// Protocol in lower case, first and last port.
pub(super) type PortRange = (String, u16, u16);

/// The ports that a rule admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ports {
    /// All, of every protocol.
    All,
    /// These.
    Some(BTreeSet<PortRange>),
}

impl Ports {
    pub(super) fn contains(&self, protocol: &str, port: u16) -> bool {
        match self {
            Self::All => true,
            Self::Some(ranges) => {
                ranges.iter().any(|one| one.0 == protocol && (one.1..=one.2).contains(&port))
            }
        }
    }
}

/// What remains of a range without others. Ranges nest or have nothing in common.
pub(super) fn subtract(range: IpNet, holes: &[IpNet]) -> Vec<IpNet> {
    if holes.iter().any(|hole| hole.contains(&range)) {
        return Vec::new();
    }
    let inside: Vec<_> = holes.iter().copied().filter(|hole| range.contains(hole)).collect();
    if inside.is_empty() {
        return vec![range];
    }
    let halves = range.subnets(range.prefix_len() + 1).into_iter().flatten();
    halves.flat_map(|half| subtract(half, &inside)).collect()
}

/// The same set of addresses and ports, as boxes that do not overlap: range, protocols, ports.
pub(super) fn disjoint(admitted: &[(IpNet, Ports)]) -> Vec<(IpNet, String, String)> {
    let ranges: BTreeSet<IpNet> = admitted.iter().map(|(range, _)| *range).collect();
    let ranges: Vec<IpNet> = ranges.into_iter().collect();
    let mut boxes = Vec::new();
    for range in &ranges {
        let within: Vec<_> =
            ranges.iter().copied().filter(|one| one != range && range.contains(one)).collect();
        let ports = admitted.iter().filter(|(one, _)| one.contains(range)).map(|(_, ports)| ports);
        let ports = union(ports);
        for piece in subtract(*range, &within) {
            boxes.extend(ports.iter().map(|(protocol, ports)| (piece, protocol.clone(), ports.clone())));
        }
    }
    boxes
}

/// Protocol and ports as nft writes them, without overlap.
fn union<'a>(all: impl Iterator<Item = &'a Ports>) -> Vec<(String, String)> {
    let mut by_protocol: BTreeMap<&str, Vec<(u16, u16)>> = BTreeMap::new();
    for ports in all {
        let Ports::Some(ranges) = ports else { return vec![("0-255".to_owned(), "0-65535".to_owned())] };
        for (protocol, first, last) in ranges {
            by_protocol.entry(protocol).or_default().push((*first, *last));
        }
    }
    let mut merged = Vec::new();
    for (protocol, mut ranges) in by_protocol {
        ranges.sort_unstable();
        let mut joined: Vec<(u16, u16)> = Vec::new();
        for (first, last) in ranges {
            match joined.last_mut() {
                Some(before) if u32::from(first) <= u32::from(before.1) + 1 => before.1 = before.1.max(last),
                _ => joined.push((first, last)),
            }
        }
        merged.extend(joined.into_iter().map(|(first, last)| {
            let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
            (protocol.to_owned(), ports)
        }));
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some(ranges: &[(u16, u16)]) -> Ports {
        Ports::Some(ranges.iter().map(|(first, last)| ("tcp".to_owned(), *first, *last)).collect())
    }

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn an_inner_range_has_the_ports_of_the_outer_one_as_well() {
        let admitted =
            [(net("10.0.0.0/30"), some(&[(80, 90)])), (net("10.0.0.2/32"), some(&[(85, 95), (443, 443)]))];
        let boxes: Vec<_> =
            disjoint(&admitted).iter().map(|(net, _, ports)| format!("{net} {ports}")).collect();
        assert_eq!(boxes, ["10.0.0.0/31 80-90", "10.0.0.3/32 80-90", "10.0.0.2/32 80-95", "10.0.0.2/32 443"]);
    }

    #[test]
    fn holes_are_cut_out_exactly() {
        let holes = [net("10.0.0.64/26"), net("10.0.0.0/32"), net("192.0.2.0/24")];
        let left = subtract(net("10.0.0.0/24"), &holes);
        let admitted =
            |last: u8| left.iter().any(|one| one.contains(&std::net::IpAddr::from([10, 0, 0, last])));
        for last in 0..=255 {
            assert_eq!(admitted(last), last != 0 && !(64..128).contains(&last), "{last}");
        }
        assert!(subtract(net("10.0.0.64/27"), &holes).is_empty());
    }
}
