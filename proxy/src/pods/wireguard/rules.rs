//! What WireGuard adds to the pods table: which connections to nodes take the tunnel, and the filters around it.

use super::{DEVICE, KUBELET_PORT, PORT, RULE};
use crate::nft::{Family, SetDeclaration};

pub(crate) const NODES: &str = "wireguard-nodes";
pub(crate) const BEHIND_NAT: &str = "wireguard-behind-nat";

pub(crate) fn sets(family: Family) -> Vec<SetDeclaration> {
    [NODES, BEHIND_NAT].map(|name| ("set", name, format!("type {};", family.address_type()))).into()
}

pub(crate) fn chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    [marking_chains(family), filter_chains(family)].concat()
}

/// firewalld filters by reverse path and mark at priority 10. So a response has the mark only until then, and a
/// request only afterwards.
fn marking_chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let (ip, mark) = (family.word(), format!("meta mark set meta mark | {:#010x}", RULE.mark));
    let to_node = format!("{ip} daddr @{NODES} jump wireguard-to-node");
    let to_kubelet = format!("{ip} daddr @{BEHIND_NAT} tcp dport {KUBELET_PORT} {mark}");
    let requests = vec![
        // A host that has called a node port outside the tunnel expects the response there.
        "ct direction reply return".to_owned(),
        format!("{ip} saddr @node-pods {mark}"),
        format!("ct status dnat {mark}"),
    ];
    // Every connection through the tunnel begins at a pod address.
    let responses = vec![
        mark,
        "ct state related return".to_owned(),
        format!("ct direction reply {ip} saddr @{NODES} return"),
        format!("ct direction reply tcp sport {KUBELET_PORT} return"),
        "drop".to_owned(),
    ];
    let prerouting = vec![
        "type filter hook prerouting priority 20;".to_owned(),
        format!("iifname \"{DEVICE}\" meta mark set meta mark & {:#010x}", !RULE.mark),
        to_node.clone(),
        format!("{ip} saddr @node-pods {to_kubelet}"),
    ];
    vec![
        ("wireguard-to-node", requests),
        ("wireguard-from-node", responses),
        ("wireguard-prerouting", prerouting),
        ("wireguard-output", vec!["type route hook output priority -80;".to_owned(), to_node, to_kubelet]),
    ]
}

fn filter_chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let (ip, device, bit) = (family.word(), format!("\"{DEVICE}\""), format!("{:#010x}", RULE.mark));
    let remote_pod = |side: &str| format!("{ip} {side} @pods {ip} {side} != @node-pods");
    let sources = vec![
        "type filter hook prerouting priority -80;".to_owned(),
        format!("iifname != {device} {} drop", remote_pod("saddr")),
        format!("iifname {device} {ip} saddr != @pods jump wireguard-from-node"),
    ];
    // An endpoint that roamed to a pod address would route the tunnel into itself.
    let input = vec![
        "type filter hook input priority -10;".to_owned(),
        format!("{ip} saddr @pods udp dport {PORT} drop"),
    ];
    let forward = vec![
        "type filter hook forward priority -10;".to_owned(),
        format!("oifname {device} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"),
        "ct status dnat accept".to_owned(),
        // The node is no gateway into its network for a peer.
        format!("iifname {device} {ip} daddr != @node-pods ct state new,invalid,untracked drop"),
    ];
    // Other software may add a route, or delete the routing rule.
    let guard = vec![
        "type filter hook postrouting priority 0;".to_owned(),
        format!("oifname != {device} {} drop", remote_pod("daddr")),
        format!("oifname != {device} meta mark & {bit} == {bit} {ip} daddr @{NODES} drop"),
    ];
    // Responses to the pods' gateway address return through the tunnel.
    let masquerade = vec![
        "type nat hook postrouting priority 111;".to_owned(),
        format!("oifname {device} {ip} saddr != @node-pods masquerade fully-random"),
    ];
    vec![
        ("wireguard-sources", sources),
        ("wireguard-input", input),
        ("wireguard-forward", forward),
        ("wireguard-guard", guard),
        ("wireguard-masquerade", masquerade),
    ]
}
