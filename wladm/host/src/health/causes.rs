//! Turns what a probe saw, and what the host is like, into a cause and a remedy.

use std::net::IpAddr;

use ipnet::IpNet;

use defaults::port::WIREGUARD;

use super::Failure;
use crate::network::firewall::{Firewall, Hook};

/// The reason when no peer that is up was reached.
pub(super) const ALL_PEERS_UNREACHABLE: &str = "NodesUnreachable";
/// The reason when one peer was reached and another was not, so that the fault is likelier to be the other's.
pub(super) const SOME_PEERS_UNREACHABLE: &str = "SomeNodesUnreachable";

/// A probe that failed.
#[derive(Clone, Debug)]
pub(super) enum Symptom {
    /// From one address of the node's pod range to another.
    Forwarding,
    Peers {
        names: Vec<String>,
        is_partial: bool,
        path: Path,
    },
    Service {
        address: IpAddr,
    },
    DnsSilent {
        address: IpAddr,
    },
    DnsWrong {
        address: IpAddr,
        name: String,
    },
}

/// How pod traffic travels to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Direct,
    Vxlan,
    Wireguard,
}

/// What is read from the host once a probe has failed.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// The cluster's pod range of the probe's family.
    pub range: IpNet,
    pub is_forwarding: bool,
    /// Whether the probe within the node's pod range passed.
    pub forwards_pods: bool,
    /// Why the proxy is not ready.
    pub proxy: Option<String>,
    pub proxy_log: String,
    pub input: Option<Firewall>,
    pub forward: Option<Firewall>,
}

/// The likeliest cause of `symptom`.
pub(super) fn explain(symptom: &Symptom, facts: &Facts) -> Failure {
    let Facts { range, proxy_log, .. } = facts;
    let seen = match symptom {
        Symptom::Forwarding => "this node forwards no traffic of pods".to_owned(),
        Symptom::Peers { names, .. } => {
            format!("pods of this node cannot reach the pods of {}", names.join(", "))
        }
        Symptom::Service { address } => format!("pods cannot reach the Service kubernetes at {address}"),
        Symptom::DnsSilent { address } => format!("pods get no response from cluster DNS at {address}"),
        Symptom::DnsWrong { address, name } => format!("the DNS server at {address} does not know {name}"),
    };
    let blocked = |firewall: &Firewall, hook| {
        let cause = format!("{seen}: {} drops what it does not list", firewall.describe(hook));
        Failure::new("FirewallDropsPodTraffic", cause, firewall.admit_pods(hook, *range))
    };
    let is_forwarded = matches!(symptom, Symptom::Forwarding | Symptom::Service { .. });
    if is_forwarded && !facts.is_forwarding {
        let name = forwarding_sysctl(range.addr().is_ipv4());
        let sysctl = command!("sysctl -w {}=1", name);
        let remedy = format!("run `{sysctl}`, and remove what turns it off from /etc/sysctl.d");
        return Failure::new("ForwardingDisabled", format!("{seen}: {name} is 0"), remedy);
    }
    if let Some(firewall) = facts.forward.as_ref().filter(|_| is_forwarded && !facts.forwards_pods) {
        return blocked(firewall, Hook::Forward);
    }
    if let Symptom::DnsWrong { .. } = symptom {
        let proxy = facts.proxy.as_ref().map(|why| format!(", and the proxy is not ready ({why})"));
        let remedy = "`ss -ulnp sport = 53` shows what else listens on port 53; bind it to the host's own addresses \
                      (dnsmasq: `bind-interfaces` and `except-interface=lo`)";
        return Failure::new("ForeignDNSServer", format!("{seen}{}", proxy.unwrap_or_default()), remedy);
    }
    if let Some(why) = &facts.proxy {
        let cause = format!("{seen}: the proxy is not ready ({why})");
        return Failure::new("ProxyNotReady", cause, format!("fix what the proxy reports; see {proxy_log}"));
    }
    let other_rules =
        format!("look in `nft list ruleset` for a rule that drops {range}, and see {proxy_log}");
    match (symptom, &facts.input) {
        (Symptom::Peers { names, is_partial, path }, _) => {
            let reason = if *is_partial { SOME_PEERS_UNREACHABLE } else { ALL_PEERS_UNREACHABLE };
            let failure = |cause: String, remedy: String| Failure {
                unreachable_peers: names.clone(),
                ..Failure::new(reason, cause, remedy)
            };

            if *path == Path::Wireguard {
                let remedy = format!(
                    "if those hosts are up and `wladm status` there names no other cause, allow UDP port \
                     {WIREGUARD} between the nodes. Two nodes behind different NATs cannot reach each other"
                );
                return failure(format!("{seen} through WireGuard"), remedy);
            }
            let remedy = if *path == Path::Vxlan {
                "allow UDP port 8472 (VXLAN) from the other nodes, in their firewalls and in the network, but never \
                 from the internet"
                    .to_owned()
            } else {
                format!(
                    "let the network between the nodes carry {range} (in a cloud, turn off its check of source \
                     addresses), or set `podNetwork: vxlan` with `wladm config apply`"
                )
            };
            let remedy = format!("if `wladm status` there names no other cause, {remedy}");
            failure(format!("{seen}, although the hosts reach each other"), remedy)
        }
        (Symptom::Service { .. } | Symptom::DnsSilent { .. }, Some(firewall)) => {
            blocked(firewall, Hook::Input)
        }
        (Symptom::Service { .. }, None) => {
            let remedy =
                format!("allow TCP port 6443 on the control planes from {range}; otherwise {other_rules}");
            Failure::new("ServiceUnreachable", seen, remedy)
        }
        (Symptom::Forwarding, _) => Failure::new("PodTrafficDropped", seen, other_rules),
        _ => Failure::new("DNSUnreachable", seen, other_rules),
    }
}

/// The sysctl that turns forwarding on for one family.
pub(super) fn forwarding_sysctl(ipv4: bool) -> &'static str {
    if ipv4 { "net.ipv4.ip_forward" } else { "net.ipv6.conf.all.forwarding" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_symptom_is_blamed_on_what_lies_in_its_path() {
        let clean = Facts {
            range: "10.244.0.0/16".parse().unwrap(),
            is_forwarding: true,
            forwards_pods: true,
            proxy: None,
            proxy_log: "proxy.log".to_owned(),
            input: None,
            forward: None,
        };
        let docker = Facts { forward: Some(Firewall::Iptables("iptables")), ..clean.clone() };
        let blocking = Facts { forwards_pods: false, ..docker.clone() };
        let ufw = Facts { input: Some(Firewall::Ufw), ..blocking.clone() };
        let off = Facts { is_forwarding: false, ..blocking.clone() };
        let unready = Facts { proxy: Some("dns failed: in use".to_owned()), ..clean.clone() };
        let address = IpAddr::from([10, 96, 0, 10]);
        let peers = |is_partial, path| Symptom::Peers { names: vec!["w1".into()], is_partial, path };
        let wrong = Symptom::DnsWrong { address, name: "kubernetes".to_owned() };
        for (symptom, facts, reason, text) in [
            (
                Symptom::Forwarding,
                &blocking,
                "FirewallDropsPodTraffic",
                "iptables -I FORWARD -d 10.244.0.0/16",
            ),
            (Symptom::Forwarding, &off, "ForwardingDisabled", "net.ipv4.ip_forward=1"),
            (Symptom::Forwarding, &clean, "PodTrafficDropped", "nft list ruleset"),
            // A policy of DROP that lets pods through is not the cause.
            (peers(false, Path::Direct), &docker, "NodesUnreachable", "podNetwork: vxlan"),
            (peers(true, Path::Wireguard), &clean, "SomeNodesUnreachable", "different NATs"),
            (peers(true, Path::Vxlan), &clean, "SomeNodesUnreachable", "UDP port 8472"),
            (peers(false, Path::Vxlan), &unready, "ProxyNotReady", "dns failed: in use"),
            (Symptom::Service { address }, &blocking, "FirewallDropsPodTraffic", "FORWARD"),
            (Symptom::Service { address }, &docker, "ServiceUnreachable", "port 6443"),
            (
                Symptom::DnsSilent { address },
                &ufw,
                "FirewallDropsPodTraffic",
                "ufw prepend allow from 10.244.0.0/16",
            ),
            (Symptom::DnsSilent { address }, &off, "DNSUnreachable", "proxy.log"),
            (wrong, &unready, "ForeignDNSServer", "sport = 53"),
        ] {
            let failure = explain(&symptom, facts);
            assert_eq!(failure.reason, reason, "{symptom:?}");
            assert!(failure.to_string().contains(text), "{failure}");
            assert_eq!(failure.unreachable_peers == ["w1"], reason.ends_with("NodesUnreachable"));
        }
    }
}
