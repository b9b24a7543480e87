//! The proxy's chains in iptables' filter table, and the changes that put them there.
//!
//! The jump to a chain stands just before the point where the firewall drops whatever is left. So the proxy overrides
//! the firewall's default, and none of the administrator's rules.

use std::fmt::Write;

use ipnet::IpNet;

use super::Accepted;
use crate::dns::LISTEN_PORT;
use crate::nft::Family;
use crate::pods::wireguard::{DEVICE, KUBELET_PORT};
use crate::services::MASQUERADE_MARK;

/// The input for `iptables-restore --noflush`, given the output of `iptables -S`; `None` if the table is as desired.
/// Without `desired`, the proxy's chains are removed.
pub(super) fn changes(listing: &str, family: Family, desired: Option<&Accepted>) -> Option<String> {
    let mut commands = String::new();
    for (hook, rules) in chains(family, desired.unwrap_or(&Accepted::default())) {
        let (chain, jump) = (format!("WINDLASS-{hook}"), format!("-j WINDLASS-{hook}"));
        let (present, exists) = (rules_of(listing, hook), has_line(listing, &format!("-N {chain}")));
        let (jumps, others): (Vec<&str>, Vec<&str>) = present.iter().partition(|rule| **rule == jump);
        let drops =
            has_line(listing, &format!("-P {hook} DROP")) || others.iter().any(|rule| drops_all(rule));
        let unlink = format!("-D {hook} {jump}\n").repeat(jumps.len());
        if desired.is_none() || rules.is_empty() {
            if exists {
                let _ = writeln!(commands, "{unlink}-F {chain}\n-X {chain}");
            }
            continue;
        }
        // The chain stays while nothing drops, as during `ufw reload`.
        if !drops && !exists {
            continue;
        }
        if rules_of(listing, &chain) != rules {
            let _ = writeln!(commands, "{} {chain}", if exists { "-F" } else { "-N" });
            rules.iter().for_each(|rule| _ = writeln!(commands, "-A {chain} {rule}"));
        }
        let position = others.iter().position(|rule| begins_default(rule)).unwrap_or(others.len());
        if jumps.len() != 1 || present.get(position) != Some(&jump.as_str()) {
            let _ = writeln!(commands, "{unlink}-I {hook} {} {jump}", position + 1);
        }
    }
    (!commands.is_empty()).then(|| format!("*filter\n{commands}COMMIT\n"))
}

/// The rules for each built-in chain, exactly as `iptables -S` prints them. None in a family without pods.
fn chains(family: Family, accepted: &Accepted) -> [(&'static str, Vec<String>); 3] {
    let (mut input, mut forward, mut output) = (Vec::new(), Vec::new(), Vec::new());
    let echo = match family {
        Family::V4 => "-p icmp -m icmp --icmp-type 8",
        Family::V6 => "-p ipv6-icmp -m icmp6 --icmpv6-type 128",
    };
    for pods in accepted.pods.iter().filter(|range| Family::of_range(range) == family) {
        forward.extend([format!("-s {pods}"), format!("-d {pods}")]);
        output.push(format!("-d {pods}"));
        // Cluster DNS, and the Services that have an endpoint on this host.
        input.push(format!("-s {pods} -m conntrack --ctstate DNAT"));
        input.push(format!("-s {pods} -m conntrack --ctstate RELATED,ESTABLISHED"));
        input.push(format!("-s {pods} -d {pods} {echo}"));
        if accepted.has_wireguard {
            input.push(format!("-s {pods} -i {DEVICE} -p tcp -m tcp --dport {KUBELET_PORT}"));
        }
        // The pods of other nodes, where the address of the `kubernetes` Service was translated.
        for server in accepted.api_servers.iter().filter(|server| Family::of(server.ip()) == family) {
            let (address, port) = (IpNet::from(server.ip()), server.port());
            input.push(format!("-s {pods} -d {address} -p tcp -m tcp --dport {port}"));
        }
    }
    if !forward.is_empty() {
        // A Service's endpoint need not be a pod. Only the first packet of a connection has the mark.
        let marked = format!("-m mark --mark {MASQUERADE_MARK:#x}/{MASQUERADE_MARK:#x}");
        let services = [marked, "-m conntrack --ctstate DNAT --ctstatus CONFIRMED".to_owned()];
        forward.extend(services.clone());
        input.extend(services);
    }
    // The node's own queries pass the loopback interface.
    for dns in accepted.dns.iter().filter(|address| Family::of(**address) == family).copied().map(IpNet::from)
    {
        let port = |protocol| format!("-p {protocol} -m {protocol} --dport {LISTEN_PORT}");
        input.extend(["udp", "tcp"].map(|protocol| format!("-d {dns} -i lo {}", port(protocol))));
        output.extend(["udp", "tcp"].map(|protocol| format!("-d {dns} {}", port(protocol))));
    }
    [("INPUT", input), ("FORWARD", forward), ("OUTPUT", output)]
        .map(|(hook, matches)| (hook, matches.into_iter().map(|rule| rule + " -j ACCEPT").collect()))
}

fn has_line(listing: &str, wanted: &str) -> bool {
    listing.lines().any(|line| line == wanted)
}

fn rules_of<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");
    listing.lines().filter_map(|line| line.strip_prefix(&prefix)).collect()
}

/// The target of a rule that matches every packet.
fn unconditional_target(rule: &str) -> Option<&str> {
    let rule = match rule.strip_prefix("-m comment --comment ") {
        Some(commented) => match commented.strip_prefix('"') {
            Some(quoted) => quoted.split_once("\" ")?.1,
            None => commented.split_once(' ')?.1,
        },
        None => rule,
    };
    rule.strip_prefix("-j ")?.split(' ').next()
}

fn drops_all(rule: &str) -> bool {
    matches!(unconditional_target(rule), Some("DROP" | "REJECT"))
}

/// Whether the firewall treats a packet that reaches this rule as unwanted. ufw logs and rejects in chains of its own.
fn begins_default(rule: &str) -> bool {
    let is_ufw =
        |target: &str| target.starts_with("ufw-after-logging-") || target.starts_with("ufw6-after-logging-");
    drops_all(rule) || unconditional_target(rule).is_some_and(is_ufw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jump_follows_the_administrators_rules_and_precedes_the_default() {
        let accepted = Accepted { pods: vec!["10.244.0.0/16".parse().unwrap()], ..Accepted::default() };
        for (policy, rules, expected) in [
            ("ACCEPT", "", None),
            ("ACCEPT", "-d 192.0.2.1/32 -j DROP;-j ufw-after-logging-forward", None),
            ("DROP", "", Some(1)),
            ("DROP", "-j DOCKER-USER;-o docker0 -j DOCKER", Some(3)),
            ("DROP", "-j ufw-before-forward;-j ufw-after-logging-forward;-j ufw-reject-forward", Some(2)),
            ("ACCEPT", "-d 192.0.2.1/32 -j DROP;-j REJECT --reject-with icmp-host-prohibited", Some(2)),
            ("ACCEPT", "-m comment --comment \"all the rest\" -j DROP", Some(1)),
            ("ACCEPT", "-m comment --comment rest -j DROP;-j WINDLASS-FORWARD", Some(1)),
        ] {
            let lines: String =
                rules.split_terminator(';').map(|rule| format!("-A FORWARD {rule}\n")).collect();
            let changes = changes(&format!("-P FORWARD {policy}\n{lines}"), Family::V4, Some(&accepted));
            let jump = changes.iter().flat_map(|text| text.lines()).find(|line| line.starts_with("-I "));
            let expected = expected.map(|position| format!("-I FORWARD {position} -j WINDLASS-FORWARD"));
            assert_eq!(jump, expected.as_deref(), "{policy} {rules}");
        }
        assert_eq!(changes("-P FORWARD DROP\n", Family::V6, Some(&accepted)), None, "there are no IPv6 pods");
    }
}
