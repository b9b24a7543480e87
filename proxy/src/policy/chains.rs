//! The fixed rules of the policy table.

use super::{EGRESS, INGRESS, TABLE, shards};
use crate::nft::{Family, RANGED_PROTOCOL, SetDeclaration, Table};
use crate::pods::attachments::LINK_PREFIX;

/// The table without elements.
pub(crate) fn table(family: Family) -> Table {
    let (ip, address) = (family.word(), family.address_type());
    let mut sets: Vec<SetDeclaration> = vec![
        ("set", "gated", format!("type {address}; flags interval;")),
        ("set", "open-links", "type ifname;".to_owned()),
        ("set", "open-addresses", format!("type {address};")),
        ("set", "egress-links", "type ifname;".to_owned()),
        ("set", "egress-sources", format!("type ifname . {address};")),
        ("set", "reused", format!("type {address} . {address};")),
    ];
    let mut chains = hooks(family);
    for (name, direction, key) in [
        ("ingress", INGRESS, format!("{ip} saddr . {ip} daddr")),
        ("egress", EGRESS, format!("{ip} daddr . {ip} saddr")),
    ] {
        let with_port = format!("type {address} . {address} . inet_proto . inet_service;");
        sets.push(("set", direction.isolated, format!("type {address};")));
        sets.push(("set", direction.pods, format!("type {address} . {address};")));
        sets.push(("set", direction.ports, with_port.clone()));
        let mut rules = vec![
            format!("{key} @{} return", direction.pods),
            format!("{key} . meta l4proto . th dport @{} return", direction.ports),
        ];
        for set in [direction.ranges].into_iter().chain(shards::names(&direction).iter().map(String::as_str))
        {
            sets.push(("set", set, format!("{with_port} flags interval;")));
            rules.push(format!("{key} . {RANGED_PROTOCOL} . th dport @{set} return"));
        }
        rules.push("drop".to_owned());
        chains.push((name, rules));
    }
    let shards = [INGRESS, EGRESS].iter().flat_map(shards::names).map(String::as_str).collect();
    Table::new(family, TABLE, sets, chains).with_dormant_sets(shards)
}

/// The gate comes before the rule for established connections, which may be those of an address's former
/// pod. There is no output chain: a node always reaches its pods.
fn hooks(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let ip = family.word();
    let gate = |link: &str, side: &str| {
        format!(
            "{ip} {side} @gated {link} \"{LINK_PREFIX}*\" {link} != @open-links {ip} {side} != @open-addresses drop"
        )
    };
    let from_pod = [
        gate("iifname", "saddr"),
        "ct state established,related accept".to_owned(),
        // Another source address is no way around an egress policy.
        format!("iifname @egress-links iifname . {ip} saddr != @egress-sources drop"),
        format!("{ip} saddr @isolated-egress jump egress"),
    ];
    let mut forward = vec!["type filter hook forward priority 10;".to_owned(), gate("oifname", "daddr")];
    forward.extend(from_pod.clone());
    forward.push(format!("{ip} saddr . {ip} daddr @reused drop"));
    forward.push(format!("{ip} daddr @isolated-ingress jump ingress"));
    let mut input =
        vec!["type filter hook input priority 10;".to_owned(), "ct direction reply accept".to_owned()];
    if family == Family::V6 {
        input.push("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept".to_owned());
    }
    input.extend(from_pod);
    vec![("forward", forward), ("input", input)]
}
