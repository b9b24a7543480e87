//! The fixed part of the services table: a handful of chains that look everything up in maps, so a packet costs the
//! same with ten Services and with ten thousand, and a change of a Service changes only elements.
//!
//! The path of a connection's first packet: `restrict` drops sources outside `loadBalancerSourceRanges`; `services` (or
//! `outside`, for `externalTrafficPolicy: Local`) finds a `spread` chain by destination; that chain draws a number
//! below the endpoint count and looks up destination and number in the endpoints map. Chains exist per count, not per
//! Service.

use std::fmt;

use super::source_ranges;
use crate::nft::{Family, Kernel, pod_sets};

/// Name of the table in both families.
pub(crate) const TABLE: &str = "windlass-services";

/// The packet mark that requests masquerading, set in `spread` for endpoints on other nodes. It is kube-proxy's.
pub(crate) const MASQUERADE_MARK: u32 = 0x4000;

/// How the random index of an endpoint gets into the key of an endpoints map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Draw {
    /// `numgen` is part of the key.
    #[default]
    InKey,
    /// The priority of a connection's first packet carries it, as nftables 1.0.2 cannot concatenate `numgen`.
    /// Other software relies on the bits of the mark.
    InPriority,
}

impl Draw {
    /// The best form that the host's libnftables accepts.
    pub(crate) fn supported(kernel: &mut Kernel) -> Self {
        let table = "table ip windlass-probe { set probe { typeof ip daddr . numgen random mod 2; }; }\n";
        if kernel.check(table).is_ok() { Self::InKey } else { Self::InPriority }
    }

    /// The statement that draws a number below `count`, if it takes one, and the expression for the number.
    fn number(self, count: usize) -> (String, String) {
        let numgen = format!("numgen random mod {count}");
        match self {
            Self::InKey => (String::new(), numgen),
            Self::InPriority => (format!("meta priority set {numgen} "), "meta priority".to_owned()),
        }
    }
}

/// What the set `node-pods` holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodePods {
    /// The pods of this node.
    Exact,
    /// The pods of all nodes: another CNI plugin need not keep to the nodes' ranges.
    All,
}

/// Whether a rule matches an address or a node port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum FrontendKind {
    /// Cluster, external and load-balancer addresses.
    Address,
    /// A port on all addresses of the node.
    NodePort,
}

impl FrontendKind {
    /// The names of the sets and maps for this kind of frontend.
    pub(super) fn sets(self) -> &'static Sets {
        match self {
            Self::Address => &Sets {
                services: "services",
                outside: "outside-services",
                endpoints: "endpoints",
                outside_endpoints: "outside-endpoints",
                sticky: "sticky",
                unserved: "unserved",
            },
            Self::NodePort => &Sets {
                services: "node-ports",
                outside: "outside-node-ports",
                endpoints: "node-port-endpoints",
                outside_endpoints: "outside-node-port-endpoints",
                sticky: "sticky-node-ports",
                unserved: "unserved-node-ports",
            },
        }
    }

    fn key(self, family: Family) -> String {
        match self {
            Self::Address => format!("{} daddr . meta l4proto . th dport", family.word()),
            Self::NodePort => "meta l4proto . th dport".to_owned(),
        }
    }

    fn key_types(self, family: Family) -> String {
        match self {
            Self::Address => format!("{} . inet_proto . inet_service", family.address_type()),
            Self::NodePort => "inet_proto . inet_service".to_owned(),
        }
    }
}

/// The names of the sets and maps of one kind of frontend.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sets {
    /// Frontend → chain, for all clients.
    pub services: &'static str,
    /// Frontend → chain, for external clients under `externalTrafficPolicy: Local`; looked up first.
    pub outside: &'static str,
    /// Frontend and index → endpoint.
    pub endpoints: &'static str,
    /// Frontend and index → endpoint, for `outside`.
    pub outside_endpoints: &'static str,
    /// Frontend with session affinity → the chain that records the client's endpoint.
    pub sticky: &'static str,
    /// Frontends without any endpoint.
    pub unserved: &'static str,
}

/// A chain that is created on demand, when an element refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Chain {
    /// Picks one of `count` endpoints.
    Spread {
        /// How the packet was matched.
        frontend: FrontendKind,
        /// Whether the client is external and keeps its address, with local endpoints only.
        outside: bool,
        /// Whether the Service has session affinity.
        sticky: bool,
        /// How many endpoints there are to pick from; at least one. Above `MAX_EXACT`, the next power of two.
        count: usize,
    },
    /// Records the client's endpoint in the affinity map for this many seconds.
    Remember(u32),
    /// Drops clients outside `loadBalancerSourceRanges`.
    Admit,
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spread { frontend, outside, sticky, count } => {
                f.write_str(if *sticky { "sticky" } else { "spread" })?;
                f.write_str(if *frontend == FrontendKind::NodePort { "-node-port" } else { "" })?;
                f.write_str(if *outside { "-outside" } else { "" })?;
                write!(f, "-{count}")
            }
            Self::Remember(seconds) => write!(f, "remember-{seconds}"),
            Self::Admit => f.write_str("admit"),
        }
    }
}

/// Chains for at least this many endpoints are created together.
const MIN_PRECREATED: usize = 8;

/// Larger counts share a chain for each power of two, so that a table has few chains whatever its Services.
const MAX_EXACT: usize = 128;
/// The number of draws in a shared chain. Each hits an endpoint with a probability above one half.
const DRAWS: usize = 10;

impl Chain {
    /// The chain that picks one of `count` endpoints.
    pub(super) fn spread(frontend: FrontendKind, outside: bool, sticky: bool, count: usize) -> Self {
        let count = if count > MAX_EXACT { count.next_power_of_two() } else { count };
        Self::Spread { frontend, outside, sticky, count }
    }

    /// This chain and those for nearby endpoint counts, which are created ahead because a new chain replaces the table.
    pub(super) fn with_nearby_counts(self) -> Vec<Self> {
        match self {
            Self::Spread { frontend, outside, sticky, count } => {
                let max_count = count.next_power_of_two().max(MIN_PRECREATED);
                let counts = (1..=max_count.min(MAX_EXACT)).chain((count > MAX_EXACT).then_some(count));
                counts.map(|count| Self::Spread { frontend, outside, sticky, count }).collect()
            }
            Self::Remember(_) | Self::Admit => vec![self],
        }
    }

    /// The chain's rules, one per line.
    pub(super) fn rules(self, family: Family, pods: NodePods, draw: Draw) -> Vec<String> {
        let ip = family.word();
        match self {
            Self::Spread { frontend, outside, sticky, count } => {
                let mut rules = Vec::new();
                if !outside {
                    let mark = format!("meta mark set meta mark | {MASQUERADE_MARK:#010x}");
                    // Only at a node port can the client be a pod of another node.
                    let always = pods == NodePods::All && frontend == FrontendKind::NodePort;
                    rules.push(if always { mark } else { format!("{ip} saddr != @node-pods {mark}") });
                }
                let translate = translate(family);
                rules.extend(sticky.then(|| "jump recall".to_owned()));
                let sets = frontend.sets();
                let endpoints = if outside { sets.outside_endpoints } else { sets.endpoints };
                let key = frontend.key(family);
                let draw = |count| {
                    let (statement, number) = draw.number(count);
                    format!("{statement}{translate} {key} . {number} map @{endpoints}")
                };
                if count > MAX_EXACT {
                    // A number without an endpoint passes to the next rule. The lower half always has one.
                    rules.extend(std::iter::repeat_n(draw(count), DRAWS).chain([draw(count / 2)]));
                } else {
                    rules.push(draw(count));
                }
                rules
            }
            Self::Admit => source_ranges::rules(family),
            // nft knows the type of a connection's port only where the protocol is given.
            // `nft::affinity` encodes these rules for IPv6.
            Self::Remember(seconds) => per_protocol(|protocol| {
                format!(
                    "meta l4proto {protocol} update @affinity {{ {ip} saddr . ct original {ip} daddr . meta l4proto . \
                     ct original proto-dst timeout {seconds}s : {ip} daddr . th dport }}"
                )
            }),
        }
    }
}

fn translate(family: Family) -> String {
    format!("meta l4proto {{ tcp, udp, sctp }} dnat {} addr . port to", family.word())
}

fn per_protocol(rule: impl Fn(&str) -> String) -> Vec<String> {
    ["tcp", "udp", "sctp"].into_iter().map(rule).collect()
}

/// Declarations of all sets and maps: name and body.
pub(super) fn sets(family: Family, draw: Draw) -> Vec<(&'static str, &'static str, String)> {
    let (ip, address) = (family.word(), family.address_type());
    let [pods, node_pods] = pod_sets(family);
    let mut all = vec![
        pods,
        node_pods,
        ("set", "cluster-ips", format!("type {address};")),
        (
            "set",
            "hairpin",
            format!("type {address} . {address}; comment \"endpoints that may call themselves\";"),
        ),
        ("map", "restricted", format!("type {address} . inet_proto . inet_service : verdict;")),
        ("set", "admitted", format!("type {address} . {address} . inet_proto . inet_service . mark;")),
        (
            "map",
            "affinity",
            format!(
                "type {address} . {address} . inet_proto . inet_service : {address} . inet_service; \
                 flags dynamic,timeout; size 262144; timeout 3h;"
            ),
        ),
    ];
    for frontend in [FrontendKind::Address, FrontendKind::NodePort] {
        let (sets, types) = (frontend.sets(), frontend.key_types(family));
        let by_number =
            format!("typeof {} . {} : {ip} daddr . th dport;", frontend.key(family), draw.number(65536).1);
        all.push(("map", sets.services, format!("type {types} : verdict;")));
        all.push(("map", sets.outside, format!("type {types} : verdict;")));
        all.push(("map", sets.endpoints, by_number.clone()));
        all.push(("map", sets.outside_endpoints, by_number));
        all.push(("map", sets.sticky, format!("type {types} : verdict;")));
        all.push(("set", sets.unserved, format!("type {types};")));
    }
    all
}

/// A chain: its name and rules. A base chain's first line is its hook.
type ChainDeclaration = (&'static str, Vec<String>);

fn base(name: &'static str, kind: &str, hook: &str, priority: i32, rules: &[&str]) -> ChainDeclaration {
    let hook = format!("type {kind} hook {hook} priority {priority};");
    (name, std::iter::once(hook).chain(rules.iter().map(|rule| (*rule).to_owned())).collect())
}

/// The chains that always exist.
pub(super) fn chains(family: Family, pods: NodePods) -> Vec<ChainDeclaration> {
    [nat_chains(family, pods), filter_chains(family), affinity_chains(family)].concat()
}

fn nat_chains(family: Family, pods: NodePods) -> Vec<ChainDeclaration> {
    let (ip, loopback) = (family.word(), family.loopback());
    let (address, port) = (FrontendKind::Address.key(family), FrontendKind::NodePort.key(family));
    let to_node = format!("fib daddr type local {ip} daddr != {loopback}");
    let marked = format!("meta mark & {MASQUERADE_MARK:#010x} == {MASQUERADE_MARK:#010x} jump masquerading");
    let hairpin = format!("ct status dnat {ip} saddr . {ip} daddr @hairpin masquerade fully-random");
    let mut masquerading = vec![
        format!("meta mark set meta mark ^ {MASQUERADE_MARK:#010x}"),
        "oifname \"lo\" return".to_owned(),
    ];
    if pods == NodePods::Exact {
        masquerading.push(format!("{ip} daddr @node-pods return"));
    }
    masquerading.push("masquerade fully-random".to_owned());
    vec![
        (
            "outside",
            vec![
                format!("{ip} saddr != @pods {address} vmap @outside-services"),
                format!("{to_node} {port} vmap @outside-node-ports"),
            ],
        ),
        (
            "services",
            vec![
                // At a node port, the pods of other nodes are external clients too.
                format!("{ip} saddr != @node-pods fib saddr type != local jump outside"),
                format!("{address} vmap @services"),
                format!("{to_node} {port} vmap @node-ports"),
            ],
        ),
        // One chain for all, because the kernel walks a whole map for each chain that looks values up in it.
        ("recall", vec![format!("{} {ip} saddr . {address} map @affinity", translate(family))]),
        base("translate-prerouting", "nat", "prerouting", -100, &["jump services"]),
        base("translate-output", "nat", "output", -100, &["jump services"]),
        ("masquerading", masquerading),
        base("masquerade-postrouting", "nat", "postrouting", 100, &[&marked, &hairpin]),
    ]
}

fn filter_chains(family: Family) -> Vec<ChainDeclaration> {
    let (ip, loopback) = (family.word(), family.loopback());
    let (address, port) = (FrontendKind::Address.key(family), FrontendKind::NodePort.key(family));
    let (restrict, reject) = ("ct state new jump restrict", "ct state new jump refuse");
    let reject_port = format!("ct state new {ip} daddr != {loopback} {port} @unserved-node-ports reject");
    vec![
        ("restrict", vec![format!("{address} vmap @restricted")]),
        base("restrict-prerouting", "filter", "prerouting", -110, &[restrict]),
        base("restrict-output", "filter", "output", -110, &[restrict]),
        ("refuse", vec![format!("{address} @unserved reject"), format!("{ip} daddr @cluster-ips reject")]),
        base("refuse-input", "filter", "input", 0, &[reject, &reject_port]),
        base("refuse-forward", "filter", "forward", 0, &[reject]),
        base("refuse-output", "filter", "output", 0, &[reject]),
    ]
}

/// The chains that record session affinity. They run after DNAT, when the packet carries its endpoint.
fn affinity_chains(family: Family) -> Vec<ChainDeclaration> {
    let ip = family.word();
    let mut rules = per_protocol(|protocol| {
        format!(
            "meta l4proto {protocol} ct original {ip} daddr . meta l4proto . ct original proto-dst vmap @sticky"
        )
    });
    rules.extend(per_protocol(|protocol| {
        format!("meta l4proto {protocol} meta l4proto . ct original proto-dst vmap @sticky-node-ports")
    }));
    let remember = "ct state new ct status dnat jump remember";
    vec![
        ("remember", rules),
        base("remember-input", "filter", "input", 90, &[remember]),
        base("remember-postrouting", "filter", "postrouting", 90, &[remember]),
    ]
}
