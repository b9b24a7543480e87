//! What WireGuard adds to the pods table: which connections to nodes take the tunnel, and the filters around it.

use super::{DEVICE, KUBELET_PORT, RULE};
use crate::nft::{Family, SetDeclaration};

pub(crate) const NODES: &str = "wireguard-nodes";
pub(crate) const BEHIND_NAT: &str = "wireguard-behind-nat";

pub(crate) fn sets(family: Family) -> Vec<SetDeclaration> {
    [NODES, BEHIND_NAT].map(|name| ("set", name, format!("type {};", family.address_type()))).into()
}

pub(crate) fn chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let (ip, device, bit) = (family.word(), format!("\"{DEVICE}\""), format!("{:#010x}", RULE.mark));
    let (mark, select) =
        (format!("meta mark set meta mark | {bit}"), format!("{ip} daddr @{NODES} jump wireguard-mark"));
    let remote_pod = |side: &str| format!("{ip} {side} @pods {ip} {side} != @node-pods");
    let selection = vec![
        // A host that has called a node port outside the tunnel expects the response there.
        "ct direction reply return".to_owned(),
        format!("{ip} saddr @node-pods {mark}"),
        format!("ct status dnat {mark}"),
    ];
    let prerouting = vec![
        "type filter hook prerouting priority -80;".to_owned(),
        format!("iifname != {device} {} drop", remote_pod("saddr")),
        select.clone(),
    ];
    let output = vec![
        "type route hook output priority -80;".to_owned(),
        select,
        // No other port: in this host's network, the private address may be another machine's.
        format!("{ip} daddr @{BEHIND_NAT} tcp dport {KUBELET_PORT} {mark}"),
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
        ("wireguard-mark", selection),
        ("wireguard-prerouting", prerouting),
        ("wireguard-output", output),
        ("wireguard-forward", forward),
        ("wireguard-guard", guard),
        ("wireguard-masquerade", masquerade),
    ]
}
