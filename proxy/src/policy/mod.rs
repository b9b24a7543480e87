//! Network policies (`networking.k8s.io/v1`) as elements of a table with a fixed set of rules: which
//! pods are isolated, and who may reach them, or be reached by them, at which ports.

mod chains;
pub(crate) mod gate;
pub(crate) mod inherited;
mod peer;
mod ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::selector::Labels;
use client::Object;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyPeer, NetworkPolicyPort,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

pub use chains::table;
use peer::DNS_PORT;
pub use peer::PeerPod;
use ranges::{Ports, disjoint, subtract};

use crate::nft::{Element, Family};

/// Name of the table in both families.
pub const TABLE: &str = "windlass-policy";

/// The sets of one direction. Keys begin with the other side's address, then the isolated pod's.
struct Direction {
    /// As in `spec.policyTypes`.
    policy_type: &'static str,
    isolated: &'static str,
    pods: &'static str,
    ports: &'static str,
    ranges: &'static str,
}

const INGRESS: Direction = Direction {
    policy_type: "Ingress",
    isolated: "isolated-ingress",
    pods: "ingress-pods",
    ports: "ingress-ports",
    ranges: "ingress-ranges",
};
const EGRESS: Direction = Direction {
    policy_type: "Egress",
    isolated: "isolated-egress",
    pods: "egress-pods",
    ports: "egress-ports",
    ranges: "egress-ranges",
};

/// Everything policies are decided from.
#[derive(Debug, Default)]
pub struct Observed {
    /// All policies.
    pub policies: Vec<Arc<NetworkPolicy>>,
    /// All pods of the cluster.
    pub pods: Vec<Arc<PeerPod>>,
    /// All namespaces.
    pub namespaces: Vec<Arc<Namespace>>,
}

impl Observed {
    fn isolates(&self, pod: &PeerPod, direction: &Direction) -> bool {
        self.policies.iter().any(|policy| applies(policy, pod, direction))
    }
}

/// The API server defaults `policyTypes`, so it is never empty.
fn applies(policy: &NetworkPolicy, pod: &PeerPod, direction: &Direction) -> bool {
    policy.namespace() == pod.home()
        && policy.spec.as_ref().is_some_and(|spec| {
            spec.policy_types.iter().flatten().any(|one| one == direction.policy_type)
                && selects(spec.pod_selector.as_ref(), pod.labels())
        })
}

/// What one isolated pod admits in one direction.
#[derive(Default)]
struct Admitted {
    ranges: Vec<(IpNet, Ports)>,
    pods: BTreeSet<IpAddr>,
    ports: BTreeSet<(IpAddr, String, u16)>,
}

/// The elements for the pods of `node`.
pub fn render(observed: &Observed, node: &str, family: Family) -> Vec<Element> {
    render_with_dns(observed, node, family, &[])
}

/// `dns` are the addresses at which the node itself serves cluster DNS.
fn render_with_dns(observed: &Observed, node: &str, family: Family, dns: &[IpAddr]) -> Vec<Element> {
    let here: Vec<_> = observed.pods.iter().filter(|pod| pod.is_on(node)).collect();
    let mut elements = Vec::new();
    let mut ingress: BTreeMap<IpAddr, Admitted> = BTreeMap::new();
    let mut egress: BTreeMap<IpAddr, Admitted> = BTreeMap::new();
    for policy in &observed.policies {
        let Some(spec) = &policy.spec else { continue };
        for pod in &here {
            let Some(address) = pod.address(family) else { continue };
            if applies(policy, pod, &INGRESS) {
                let admitted = ingress.entry(address).or_default();
                for rule in spec.ingress.iter().flatten() {
                    let peers = Peers { observed, home: policy.namespace(), family, named: Some(pod) };
                    peers.admit(rule.from.as_deref(), rule.ports.as_deref(), admitted);
                }
            }
            if applies(policy, pod, &EGRESS) {
                let admitted = egress.entry(address).or_default();
                for rule in spec.egress.iter().flatten() {
                    let peers = Peers { observed, home: policy.namespace(), family, named: None };
                    peers.admit(rule.to.as_deref(), rule.ports.as_deref(), admitted);
                    peers.admit_dns(rule, dns, admitted);
                }
            }
        }
    }
    for (direction, pods) in [(INGRESS, ingress), (EGRESS, egress)] {
        for (pod, admitted) in pods {
            admitted.write(&direction, pod, &mut elements);
        }
    }
    elements
}

impl Admitted {
    fn write(self, direction: &Direction, pod: IpAddr, elements: &mut Vec<Element>) {
        elements.push(Element::member(direction.isolated, pod.to_string()));
        // No policy keeps a pod from itself.
        for peer in self.pods.iter().chain([&pod]) {
            elements.push(Element::member(direction.pods, format!("{peer} . {pod}")));
        }
        for (peer, protocol, port) in &self.ports {
            elements.push(Element::member(direction.ports, format!("{peer} . {pod} . {protocol} . {port}")));
        }
        for (range, protocol, ports) in disjoint(&self.ranges) {
            elements
                .push(Element::member(direction.ranges, format!("{range} . {pod} . {protocol} . {ports}")));
        }
    }
}

fn selects(selector: Option<&LabelSelector>, labels: Option<&BTreeMap<String, String>>) -> bool {
    let labels = labels.unwrap_or(const { &BTreeMap::new() });
    // The API server admits no selector that cannot be read.
    selector
        .is_none_or(|selector| Labels::from_object(selector).is_ok_and(|selector| selector.matches(labels)))
}

/// The other side of a rule.
struct Peers<'a> {
    observed: &'a Observed,
    home: &'a str,
    family: Family,
    /// The pod whose ports the rule names; each peer's own if `None`.
    named: Option<&'a PeerPod>,
}

impl Peers<'_> {
    /// Adds what a rule admits. No peers means everybody, no ports means all.
    fn admit(
        &self,
        peers: Option<&[NetworkPolicyPeer]>,
        ports: Option<&[NetworkPolicyPort]>,
        admitted: &mut Admitted,
    ) {
        let ports = ports.unwrap_or_default();
        let Some(peers) = peers.filter(|peers| !peers.is_empty()) else {
            let everybody = if self.family == Family::V4 { "0.0.0.0/0" } else { "::/0" };
            let everybody = everybody.parse().expect("a constant range");
            return self.admit_ranges(&[everybody], ports, admitted);
        };
        for peer in peers {
            match &peer.ip_block {
                Some(block) => self.admit_ranges(&block_ranges(block, self.family), ports, admitted),
                None => {
                    let pods = self.observed.pods.iter().filter(|pod| self.matches(peer, pod));
                    pods.for_each(|pod| self.admit_pod(pod, ports, admitted));
                }
            }
        }
    }

    fn admit_ranges(&self, ranges: &[IpNet], ports: &[NetworkPolicyPort], admitted: &mut Admitted) {
        // A name means another number at each pod that is called.
        if self.named.is_none() && ports.iter().any(is_named) {
            let is_inside = |address: IpAddr| ranges.iter().any(|range| range.contains(&address));
            for pod in self.observed.pods.iter().filter(|pod| pod.address(self.family).is_some_and(is_inside))
            {
                self.admit_pod(pod, ports, admitted);
            }
        }
        let ports = self.ports(ports, self.named);
        admitted.ranges.extend(ranges.iter().map(|range| (*range, ports.clone())));
    }

    /// Admits port 53 alone: at any other, the DNS address leads to whatever listens on the node.
    fn admit_dns(&self, rule: &NetworkPolicyEgressRule, dns: &[IpAddr], admitted: &mut Admitted) {
        let (pod, peers) = (PeerPod::cluster_dns(), rule.to.as_deref().unwrap_or_default());
        let ports = self.ports(rule.ports.as_deref().unwrap_or_default(), Some(&pod));
        for address in dns.iter().filter(|one| Family::of(**one) == self.family) {
            let is_dns = |peer: &NetworkPolicyPeer| match &peer.ip_block {
                Some(block) => block_ranges(block, self.family).iter().any(|range| range.contains(address)),
                None => self.matches(peer, &pod),
            };
            if peers.is_empty() || peers.iter().any(is_dns) {
                let protocols = ["udp", "tcp"].into_iter().filter(|one| ports.contains(one, DNS_PORT));
                admitted.ports.extend(protocols.map(|one| (*address, one.to_owned(), DNS_PORT)));
            }
        }
    }

    fn matches(&self, peer: &NetworkPolicyPeer, pod: &PeerPod) -> bool {
        let home = match &peer.namespace_selector {
            None => pod.home() == self.home,
            Some(selector) => self.observed.namespaces.iter().any(|namespace| {
                namespace.name() == pod.home() && selects(Some(selector), namespace.metadata.labels.as_ref())
            }),
        };
        home && selects(peer.pod_selector.as_ref(), pod.labels())
    }

    fn admit_pod(&self, pod: &PeerPod, ports: &[NetworkPolicyPort], admitted: &mut Admitted) {
        let Some(address) = pod.address(self.family) else { return };
        match self.ports(ports, Some(self.named.unwrap_or(pod))) {
            Ports::All => {
                admitted.pods.insert(address);
            }
            Ports::Some(ranges) => {
                let (single, wide): (BTreeSet<_>, BTreeSet<_>) =
                    ranges.into_iter().partition(|one| one.1 == one.2);
                admitted
                    .ports
                    .extend(single.into_iter().map(|(protocol, port, _)| (address, protocol, port)));
                if !wide.is_empty() {
                    admitted.ranges.push((address.into(), Ports::Some(wide)));
                }
            }
        }
    }

    fn ports(&self, ports: &[NetworkPolicyPort], named: Option<&PeerPod>) -> Ports {
        if ports.is_empty() {
            return Ports::All;
        }
        let mut ranges = BTreeSet::new();
        for NetworkPolicyPort { protocol, port, end_port } in ports {
            let protocol = protocol.as_deref().unwrap_or("TCP");
            let mut add = |first, last| _ = ranges.insert((protocol.to_lowercase(), first, last));
            match port {
                None => add(0, u16::MAX),
                Some(IntOrString::Int(first)) => {
                    let Ok(first) = u16::try_from(*first) else { continue };
                    add(first, end_port.and_then(|last| u16::try_from(last).ok()).unwrap_or(first));
                }
                Some(IntOrString::String(name)) => {
                    named.iter().flat_map(|pod| pod.ports(name, protocol)).for_each(|port| add(port, port));
                }
            }
        }
        Ports::Some(ranges)
    }
}

fn is_named(port: &NetworkPolicyPort) -> bool {
    matches!(port.port, Some(IntOrString::String(_)))
}

fn block_ranges(block: &IPBlock, family: Family) -> Vec<IpNet> {
    let read = |text: &String| text.parse::<IpNet>().ok().map(|range| range.trunc());
    let holes: Vec<_> = block.except.iter().flatten().filter_map(read).collect();
    let range = read(&block.cidr).filter(|range| Family::of_range(range) == family);
    range.map(|range| subtract(range, &holes)).unwrap_or_default()
}
