//! Finds the host's firewall, and words the commands that open it.

use ipnet::IpNet;
use process::terminal::{built, word, words};
use serde_json::Value;

use crate::command::run_line;
use crate::text::comma_separated;

/// Whether an iptables chain drops or rejects what it does not list. `rules` is the output of `iptables -S`.
pub fn drops_by_default(rules: &str, chain: &str) -> bool {
    let catch_alls =
        [format!("-P {chain} DROP"), format!("-A {chain} -j DROP"), format!("-A {chain} -j REJECT")];
    rules.lines().any(|rule| catch_alls.iter().any(|start| rule.starts_with(start)))
}

/// The administrator's own nftables chains that drop incoming or forwarded IPv4 packets, each as "FAMILY TABLE CHAIN".
/// Blocks.
pub fn custom_chains() -> Vec<String> {
    let custom = |hook| match Firewall::detect(hook, true)? {
        Firewall::Nftables(chain) => Some(chain),
        _ => None,
    };
    [Hook::Input, Hook::Forward].into_iter().filter_map(custom).collect()
}

/// A netfilter hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    Input,
    Forward,
}

/// Another program's rules that drop what they do not list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    Firewalld,
    Ufw,
    /// `iptables` or `ip6tables`.
    Iptables(&'static str),
    /// A base chain, as "FAMILY TABLE CHAIN".
    Nftables(String),
}

impl Hook {
    fn chain(self) -> &'static str {
        if self == Self::Input { "INPUT" } else { "FORWARD" }
    }
}

impl Firewall {
    /// The firewall at `hook` for one IP family, if there is one. Blocks.
    pub(crate) fn detect(hook: Hook, ipv4: bool) -> Option<Self> {
        let rules = run_line(&format!("{} -w 2 -S {}", iptables(ipv4), hook.chain())).unwrap_or_default();
        Self::find(hook, ipv4, &rules, &run_line("nft -json list chains").unwrap_or_default())
    }

    fn find(hook: Hook, ipv4: bool, rules: &str, chains: &str) -> Option<Self> {
        let chains: Value = serde_json::from_str(chains).unwrap_or_default();
        let families = ["inet", if ipv4 { "ip" } else { "ip6" }];
        let mut chains: Vec<_> =
            chains["nftables"].as_array().into_iter().flatten().map(|item| &item["chain"]).collect();
        chains.retain(|chain| {
            chain["hook"] == hook.chain().to_lowercase() && families.iter().any(|one| chain["family"] == *one)
        });
        let name = hook.chain();
        let is_of_iptables =
            |chain: &Value| chain["family"] != "inet" && chain["table"] == "filter" && chain["name"] == name;
        // First, since the proxy admits pods in the other firewalls and cannot in this one.
        if let Some(chain) = chains.iter().find(|chain| chain["policy"] == "drop" && !is_of_iptables(chain)) {
            let words = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
            Some(Self::Nftables(words.join(" ")))
        } else if chains.iter().any(|chain| chain["table"] == "firewalld") {
            Some(Self::Firewalld)
        } else if drops_by_default(rules, name) || chains.iter().any(|chain| chain["policy"] == "drop") {
            Some(if rules.contains("-j ufw") { Self::Ufw } else { Self::Iptables(iptables(ipv4)) })
        } else {
            None
        }
    }

    /// A name for messages.
    pub(crate) fn describe(&self, hook: Hook) -> String {
        match self {
            Self::Firewalld => "firewalld".to_owned(),
            Self::Ufw => "ufw".to_owned(),
            Self::Iptables(binary) => format!("the {} chain of {binary}", hook.chain()),
            Self::Nftables(chain) => format!("the nftables chain `{chain}`"),
        }
    }

    /// How to let the pods of `range` through `hook`.
    pub(crate) fn admit_pods(&self, hook: Hook, range: IpNet) -> String {
        let ip = if range.addr().is_ipv4() { "ip" } else { "ip6" };
        let command = match (self, hook) {
            (Self::Firewalld, _) => {
                command!(
                    "firewall-cmd --permanent --zone=trusted --add-source={} && firewall-cmd --reload",
                    range
                )
            }
            (Self::Ufw, Hook::Input) => command!("ufw prepend allow from {}", range),
            (Self::Ufw, Hook::Forward) => {
                command!("ufw route prepend allow from {} && ufw route prepend allow to {}", range, range)
            }
            (Self::Iptables(binary), Hook::Input) => command!("{} -I INPUT -s {} -j ACCEPT", binary, range),
            (Self::Iptables(binary), Hook::Forward) => {
                let rule = |side| command!("{} -I FORWARD -{} {} -j ACCEPT", binary, side, range);
                ["s", "d"].map(rule).join(" && ")
            }
            (Self::Nftables(chain), _) => {
                let rule = |side| {
                    command!("nft insert rule {} {} {} {} accept", words(chain.split(' ')), ip, side, range)
                };
                if hook == Hook::Input { rule("saddr") } else { ["saddr", "daddr"].map(rule).join(" && ") }
            }
        };

        self.persisting(format!("run `{command}`"))
    }

    /// How to open `ports` of `protocol`, `tcp` or `udp`, to the other nodes alone: whoever reaches VXLAN's port can
    /// send packets into the pod network.
    pub(crate) fn open_ports(&self, protocol: &str, ports: &[u16], ipv4: bool) -> String {
        let list = comma_separated(ports);
        let (family, ip) = if ipv4 { ("ipv4", "ip") } else { ("ipv6", "ip6") };
        let command = match self {
            Self::Firewalld => {
                let rule = |port| {
                    let rule = format!(
                        "rule family={family} source address=NODES port protocol={protocol} port={port} accept"
                    );
                    format!("--add-rich-rule={}", word(&rule))
                };
                let rules = Vec::from_iter(ports.iter().map(rule)).join(" ");
                command!("firewall-cmd --permanent {} && firewall-cmd --reload", built(&rules))
            }
            Self::Ufw => command!("ufw prepend allow proto {} from NODES to any port {}", protocol, list),
            Self::Iptables(binary) => {
                command!(
                    "{} -I INPUT -s NODES -p {} -m multiport --dports {} -j ACCEPT",
                    binary,
                    protocol,
                    list
                )
            }
            Self::Nftables(chain) => {
                let chain = words(chain.split(' '));
                let set = format!("{{ {list} }}");
                command!("nft insert rule {} {} saddr NODES {} dport {} accept", chain, ip, protocol, set)
            }
        };

        self.persisting(format!("run `{command}` with each other node's address as NODES"))
    }

    /// Adds how to keep a rule across reboots, unless the firewall does so itself.
    fn persisting(&self, remedy: String) -> String {
        if matches!(self, Self::Firewalld | Self::Ufw) { remedy } else { format!("{remedy}, {PERSIST}") }
    }
}

const PERSIST: &str = "and add that to the firewall's saved rules";

fn iptables(ipv4: bool) -> &'static str {
    if ipv4 { "iptables" } else { "ip6tables" }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_remedy_opens_a_port_to_every_source() {
        for (firewall, source) in [
            (Firewall::Firewalld, "family=ipv6 source address=NODES"),
            (Firewall::Ufw, "from NODES"),
            (Firewall::Iptables("ip6tables"), "-s NODES"),
            (Firewall::Nftables("inet own input".to_owned()), "ip6 saddr NODES"),
        ] {
            let remedy = firewall.open_ports("udp", &[8472], false);
            assert!(remedy.contains(source), "{remedy}");
        }
    }

    #[test]
    fn a_firewall_is_named_by_the_tool_that_manages_it() {
        let chain = |family, table, hook, policy| {
            let chain =
                json!({"family": family, "table": table, "name": "FORWARD", "hook": hook, "policy": policy});
            json!({"nftables": [{"metainfo": {}}, {"chain": chain}]}).to_string()
        };
        let iptables = Some(Firewall::Iptables("iptables"));
        for (rules, chains, expected) in [
            ("-P FORWARD ACCEPT", chain("ip", "windlass-pods", "forward", "accept"), None),
            ("-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.1/32 -j DROP", String::new(), None),
            (
                "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER",
                chain("ip", "filter", "forward", "drop"),
                iptables.clone(),
            ),
            (
                "-P FORWARD ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited",
                String::new(),
                iptables,
            ),
            ("-P FORWARD DROP\n-A FORWARD -j ufw-before-forward", String::new(), Some(Firewall::Ufw)),
            // What `ufw disable` leaves.
            ("-P FORWARD ACCEPT\n-A FORWARD -j ufw-before-forward", String::new(), None),
            ("", chain("inet", "firewalld", "forward", "accept"), Some(Firewall::Firewalld)),
            (
                "",
                chain("inet", "own", "forward", "drop"),
                Some(Firewall::Nftables("inet own FORWARD".to_owned())),
            ),
            (
                "-P FORWARD DROP",
                chain("ip", "own", "forward", "drop"),
                Some(Firewall::Nftables("ip own FORWARD".into())),
            ),
            ("", chain("inet", "own", "input", "drop"), None),
            ("", chain("ip6", "own", "forward", "drop"), None),
        ] {
            assert_eq!(Firewall::find(Hook::Forward, true, rules, &chains), expected, "{rules} {chains}");
        }
    }
}
