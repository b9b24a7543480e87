//! Evaluates one NetworkPolicy within a budget: every loop over pods, peers or ports is charged before it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::selector::Labels;
use client::Object;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::ingress::{Identity, Replicas};
use super::peer::{DNS_PORT, PeerPod};
use super::ranges::{self, ALL, PortSpan};
use crate::nft::{self, Family};
use crate::reserved::DNS_LISTEN_PORT;

/// A pod with its address in the family that is rendered.
pub(super) type AddressedPod<'a> = (IpAddr, &'a PeerPod);

/// The pods and namespaces that peers can select.
pub(super) struct PeerIndex<'a> {
    pub family: Family,
    /// The addresses at which the node itself serves cluster DNS.
    pub dns: Vec<IpAddr>,
    pub ingress: Replicas,
    pub ingress_identities: Vec<Identity>,
    /// Sorted by address.
    pub pods: Vec<AddressedPod<'a>>,
    pub by_namespace: BTreeMap<&'a str, Vec<AddressedPod<'a>>>,
    pub namespaces: BTreeMap<&'a str, &'a BTreeMap<String, String>>,
}

/// The cost that a namespace's policies may still incur.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// Elements with a range of addresses or ports, each by its [`ranges::weight`].
    pub ranges: usize,
    /// The ports and port ranges of rules with such elements, times pods. So many elements can contain one address.
    pub spans: usize,
    /// Elements for a single peer.
    pub peers: usize,
    /// Comparisons of labels and port names.
    pub steps: usize,
}

/// The part of a [`Budget`] that did not suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overrun {
    Ranges,
    Spans,
    Peers,
    Steps,
}

impl Budget {
    /// What the next policy may use. Half of the steps stay for younger policies, whatever this one does.
    pub(super) fn for_one_policy(&self) -> Self {
        Self { steps: self.steps - self.steps / 2, ..*self }
    }

    pub(super) fn minus(&self, other: &Self) -> Self {
        Self {
            ranges: self.ranges - other.ranges,
            spans: self.spans - other.spans,
            peers: self.peers - other.peers,
            steps: self.steps - other.steps,
        }
    }

    /// Pays for an earlier evaluation, if that would certainly succeed with this budget too.
    pub(super) fn charge(&mut self, cost: &Self, dependencies: &Dependencies) -> bool {
        let offered = self.for_one_policy();
        let suffices = cost.ranges + dependencies.blocks <= offered.ranges
            && cost.spans <= offered.spans
            && cost.peers <= offered.peers
            && cost.steps <= offered.steps;
        if suffices {
            *self = self.minus(cost);
        }
        suffices
    }

    fn spend(&mut self, on: Overrun, count: usize, times: usize) -> Result<(), Overrun> {
        let left = match on {
            Overrun::Ranges => &mut self.ranges,
            Overrun::Spans => &mut self.spans,
            Overrun::Peers => &mut self.peers,
            Overrun::Steps => &mut self.steps,
        };
        *left = left.checked_sub(count.saturating_mul(times)).ok_or(on)?;
        Ok(())
    }
}

/// The peers and ports that an isolated pod allows in one direction.
#[derive(Debug, Default)]
pub(super) struct Allowed {
    pub ranges: Vec<(IpNet, Arc<[PortSpan]>)>,
    pub pods: BTreeSet<IpAddr>,
    /// Single ports, as in a [`PortSpan`].
    pub ports: BTreeSet<(IpAddr, u32)>,
    /// The ports of cluster DNS and the ingress. No budget limits them, so a pod's policies share their elements.
    pub built_in_ports: BTreeSet<(IpAddr, u32)>,
}

impl Allowed {
    pub(super) fn is_empty(&self) -> bool {
        self.pods.is_empty() && self.ports.is_empty() && !self.needs_merging()
    }

    pub(super) fn needs_merging(&self) -> bool {
        !self.ranges.is_empty() || !self.built_in_ports.is_empty()
    }
}

/// What an evaluation has read, beside its policy, its targets and the built-ins.
#[derive(Debug, Default)]
pub(super) struct Dependencies {
    /// The namespace selector and pod selector of each peer.
    selectors: Vec<(Option<Labels>, Labels)>,
    /// A named port was resolved at the pods within a range.
    reads_all_pods: bool,
    /// The most ranges of one rule's ipBlocks. The budget must cover them even if they get no element.
    blocks: usize,
}

impl Dependencies {
    /// The steps that the evaluation spends on a pod, or `None` if the pod may be a peer. It `is_neighbour` if it is in
    /// the policy's namespace.
    pub(super) fn steps_for_pod(
        &self,
        pod: &PeerPod,
        is_neighbour: bool,
        namespace_labels: Option<&BTreeMap<String, String>>,
    ) -> Option<isize> {
        let mut steps = 0;
        for (namespaces, pods) in &self.selectors {
            let is_candidate = namespaces.as_ref().map_or(is_neighbour, |namespaces| {
                namespace_labels.is_some_and(|labels| namespaces.matches(labels))
            });
            if is_candidate && pods.matches(pod.labels()) {
                return None;
            }
            steps += if is_candidate { weight(pods) } else { 0 };
        }
        isize::try_from(steps).ok().filter(|_| !self.reads_all_pods)
    }

    /// The steps that the evaluation spends on a namespace, or `None` if the change between its old and new `labels`
    /// selects other peers.
    pub(super) fn steps_for_namespace(
        &self,
        labels: [Option<&BTreeMap<String, String>>; 2],
        has_peers: bool,
    ) -> Option<isize> {
        let mut steps = 0;
        for namespaces in self.selectors.iter().filter_map(|(namespaces, _)| namespaces.as_ref()) {
            let selects = |side: usize| labels[side].is_some_and(|labels| namespaces.matches(labels));
            if has_peers && selects(0) != selects(1) {
                return None;
            }
            steps += weight(namespaces);
        }
        isize::try_from(steps).ok()
    }
}

/// The peers of one rule.
#[derive(Default)]
struct Peers<'a> {
    ranges: Vec<IpNet>,
    pods: Vec<AddressedPod<'a>>,
    /// A selector matches the pod that stands for cluster DNS.
    has_dns: bool,
    /// A selector matches an identity of the built-in ingress.
    has_ingress: bool,
}

/// The ports of one rule.
#[derive(Default)]
struct Ports<'a> {
    numbered: BTreeSet<PortSpan>,
    /// Name and protocol.
    named: BTreeSet<(&'a str, &'static str)>,
}

/// Evaluates one policy of `namespace`.
pub(super) struct Evaluation<'a, 'b> {
    pub index: &'b PeerIndex<'a>,
    pub namespace: &'a str,
    pub budget: &'b mut Budget,
    pub dependencies: Dependencies,
}

impl<'a> Evaluation<'a, '_> {
    /// The ingress traffic that each of `targets` allows.
    pub(super) fn ingress(
        &mut self,
        spec: &NetworkPolicySpec,
        targets: &[AddressedPod<'a>],
    ) -> Result<Vec<Arc<Allowed>>, Overrun> {
        let mut all: Vec<_> = targets.iter().map(|_| Allowed::default()).collect();
        for rule in spec.ingress.iter().flatten() {
            let (peers, ports) = (self.peers(rule.from.as_deref())?, Ports::of(rule.ports.as_deref()));
            let mut sources = self.ingress_sources(&peers)?;
            sources.extend(peers.addresses());
            for ((_, target), allowed) in targets.iter().zip(&mut all) {
                self.budget.spend(Overrun::Steps, 1 + ports.numbered.len() + sources.len(), 1)?;
                let spans: Vec<_> =
                    ports.numbered.iter().copied().chain(self.named(&ports, target)?).collect();
                self.allow_pods(&sources, &spans, 1, allowed)?;
                self.allow_ranges(&peers.ranges, spans, 1, allowed)?;
            }
        }
        Ok(all.into_iter().map(Arc::new).collect())
    }

    /// The egress traffic that each of `targets` allows, which is the same for all.
    pub(super) fn egress(
        &mut self,
        spec: &NetworkPolicySpec,
        targets: &[AddressedPod<'a>],
    ) -> Result<Vec<Arc<Allowed>>, Overrun> {
        let (mut allowed, times, index) = (Allowed::default(), targets.len(), self.index);
        for rule in spec.egress.iter().flatten() {
            let (peers, ports) = (self.peers(rule.to.as_deref())?, Ports::of(rule.ports.as_deref()));
            let spans: Vec<_> = ports.numbered.iter().copied().collect();
            self.allow_pods(&peers.addresses(), &spans, times, &mut allowed)?;
            self.allow_ranges(&peers.ranges, spans, times, &mut allowed)?;
            self.allow_dns(&peers, &ports, &mut allowed)?;
            if peers.has_ingress {
                self.allow_listeners(&ports, &mut allowed)?;
            }
            if ports.named.is_empty() {
                continue;
            }
            // A named port resolves separately at each destination pod.
            self.dependencies.reads_all_pods |= !peers.ranges.is_empty();
            let inside = peers.ranges.iter().flat_map(|range| {
                let from =
                    &index.pods[index.pods.partition_point(|(address, _)| *address < range.network())..];
                from.iter().take_while(|(address, _)| range.contains(address))
            });
            for peer in peers.pods.iter().chain(inside) {
                let spans = self.named(&ports, peer.1)?;
                self.allow_pods(&[peer.0], &spans, times, &mut allowed)?;
            }
        }
        let allowed = Arc::new(allowed);
        Ok(vec![allowed; times])
    }

    /// Resolves the peers of a rule. An empty list selects every address.
    fn peers(&mut self, peers: Option<&[NetworkPolicyPeer]>) -> Result<Peers<'a>, Overrun> {
        let (mut found, family) = (Peers::default(), self.index.family);
        let Some(peers) = peers.filter(|peers| !peers.is_empty()) else {
            let any_address = if family == Family::V4 { "0.0.0.0/0" } else { "::/0" };
            found.ranges.extend(any_address.parse::<IpNet>());
            return Ok(found);
        };
        for peer in peers {
            if let Some(block) = &peer.ip_block {
                let limit = self.budget.ranges.saturating_sub(found.ranges.len());
                let ranges = block_ranges(block, family, limit).ok_or(Overrun::Ranges)?;
                self.budget.spend(Overrun::Steps, ranges.len(), 1)?;
                found.ranges.extend(ranges);
                self.dependencies.blocks = self.dependencies.blocks.max(found.ranges.len());
            } else {
                self.select(peer, &mut found)?;
            }
        }
        Ok(found)
    }

    fn select(&mut self, peer: &NetworkPolicyPeer, found: &mut Peers<'a>) -> Result<(), Overrun> {
        let (index, dns) = (self.index, PeerPod::cluster_dns());
        let Some(pods) = selector(peer.pod_selector.as_ref()) else { return Ok(()) };
        let mut selected_namespaces = vec![self.namespace];
        let mut namespace_selector = None;
        let mut identities = index.ingress_identities.iter().filter(|one| pods.matches(&one.labels));
        if peer.namespace_selector.is_some() {
            let Some(namespaces) = selector(peer.namespace_selector.as_ref()) else { return Ok(()) };
            self.budget.spend(Overrun::Steps, index.namespaces.len(), weight(&namespaces))?;
            let selected = index.namespaces.iter().filter(|(_, labels)| namespaces.matches(labels));
            selected_namespaces = selected.map(|(name, _)| *name).collect();
            found.has_ingress |= identities.any(|one| namespaces.matches(&one.namespace_labels));
            namespace_selector = Some(namespaces);
        } else {
            found.has_ingress |= identities.any(|one| one.namespace == self.namespace);
        }
        found.has_dns |= selected_namespaces.contains(&dns.namespace()) && pods.matches(dns.labels());
        let weight = weight(&pods);
        for candidates in
            selected_namespaces.into_iter().filter_map(|namespace| index.by_namespace.get(namespace))
        {
            self.budget.spend(Overrun::Steps, candidates.len(), weight)?;
            found.pods.extend(candidates.iter().filter(|(_, pod)| pods.matches(pod.labels())));
        }

        self.dependencies.selectors.push((namespace_selector, pods));
        Ok(())
    }

    /// The ports of `pod` that a rule names. A name is unique only within one container.
    fn named(&mut self, ports: &Ports<'_>, pod: &PeerPod) -> Result<Vec<PortSpan>, Overrun> {
        if ports.named.is_empty() {
            return Ok(Vec::new());
        }
        self.budget.spend(Overrun::Steps, 1 + pod.size(), 1)?;
        let named = pod.ports().filter(|(name, protocol, _)| ports.named.contains(&(*name, *protocol)));
        Ok(named.filter_map(|(_, protocol, port)| ranges::span(protocol, port, port)).collect())
    }

    /// `times` is the number of isolated pods that share `allowed`.
    fn allow_pods(
        &mut self,
        pods: &[IpAddr],
        spans: &[PortSpan],
        times: usize,
        allowed: &mut Allowed,
    ) -> Result<(), Overrun> {
        let addresses = pods.iter().copied();
        if spans == [ALL] {
            self.budget.spend(Overrun::Peers, pods.len(), times)?;
            allowed.pods.extend(addresses);
            return Ok(());
        }
        let (single, wide): (Vec<PortSpan>, Vec<PortSpan>) =
            spans.iter().partition(|(first, last)| first == last);
        self.budget.spend(Overrun::Peers, pods.len() * single.len(), times)?;
        allowed
            .ports
            .extend(addresses.clone().flat_map(|address| single.iter().map(move |span| (address, span.0))));
        if wide.is_empty() {
            return Ok(());
        }
        self.allow_ranges(&addresses.map(IpNet::from).collect::<Vec<_>>(), wide, times, allowed)
    }

    fn allow_ranges(
        &mut self,
        ranges: &[IpNet],
        spans: Vec<PortSpan>,
        times: usize,
        allowed: &mut Allowed,
    ) -> Result<(), Overrun> {
        if ranges.is_empty() || spans.is_empty() {
            return Ok(());
        }
        let spans: Arc<[PortSpan]> = ranges::merged(spans).into();
        let elements: usize = spans.iter().copied().map(ranges::weight).sum();
        self.budget.spend(Overrun::Ranges, ranges.len() * elements, times)?;
        self.budget.spend(Overrun::Spans, spans.len(), times)?;
        allowed.ranges.extend(ranges.iter().map(|range| (*range, spans.clone())));
        Ok(())
    }

    /// The source addresses of the ingress's replicas that a rule admits. An ipBlock that admits a node admits the
    /// replica there, although that connects from another address.
    fn ingress_sources(&mut self, peers: &Peers<'_>) -> Result<Vec<IpAddr>, Overrun> {
        let sources = &self.index.ingress.sources;
        let mut found = BTreeSet::new();
        if peers.has_ingress {
            found.extend(sources.values().copied());
        }
        for range in &peers.ranges {
            for (_, source) in sources.range(range.network()..=range.broadcast()) {
                self.budget.spend(Overrun::Steps, 1, 1)?;
                found.extend((!range.contains(source)).then_some(*source));
            }
        }
        Ok(Vec::from_iter(found))
    }

    /// Allows the ports on which the ingress listens, and no other port of its nodes.
    fn allow_listeners(&mut self, ports: &Ports<'_>, allowed: &mut Allowed) -> Result<(), Overrun> {
        let listeners = &self.index.ingress.listeners;
        self.budget.spend(Overrun::Steps, listeners.len(), 1 + ports.numbered.len())?;
        for &(number, address) in listeners {
            let Some((port, _)) = ranges::span("tcp", number, number) else { continue };
            let is_named = |(name, of)| of == number && ports.named.contains(&(name, "tcp"));
            if ports.numbered.iter().any(|range| (range.0..=range.1).contains(&port))
                || [("http", 80), ("https", 443)].into_iter().any(is_named)
            {
                allowed.built_in_ports.insert((address, port));
            }
        }
        Ok(())
    }

    /// Allows cluster DNS on port 53 and on the port that this is translated to. On any other port its address leads
    /// to whatever listens on the node.
    fn allow_dns(
        &mut self,
        peers: &Peers<'_>,
        ports: &Ports<'_>,
        allowed: &mut Allowed,
    ) -> Result<(), Overrun> {
        let named = self.named(ports, &PeerPod::cluster_dns())?;
        for protocol in ["udp", "tcp"] {
            let spans = [DNS_PORT, DNS_LISTEN_PORT].map(|port| ranges::span(protocol, port, port));
            let [Some((port, _)), Some((translated, _))] = spans else { continue };
            if ports.numbered.iter().chain(&named).any(|range| (range.0..=range.1).contains(&port)) {
                let is_peer = |address: &&IpAddr| {
                    peers.has_dns || peers.ranges.iter().any(|range| range.contains(*address))
                };
                let addresses = self.index.dns.iter().filter(is_peer);
                allowed
                    .built_in_ports
                    .extend(addresses.flat_map(|address| [(*address, port), (*address, translated)]));
            }
        }
        Ok(())
    }
}

impl Peers<'_> {
    fn addresses(&self) -> Vec<IpAddr> {
        self.pods.iter().map(|(address, _)| *address).collect()
    }
}

impl<'a> Ports<'a> {
    /// Parses the ports of a rule. An empty list selects all ports.
    fn of(ports: Option<&'a [NetworkPolicyPort]>) -> Self {
        let mut all = Self::default();
        let ports = ports.unwrap_or_default();
        all.numbered.extend(ports.is_empty().then_some(ALL));
        for NetworkPolicyPort { protocol, port, end_port } in ports {
            let Some(protocol) = nft::protocol(protocol.as_deref()) else { continue };
            match port {
                None => all.numbered.extend(ranges::span(protocol, 0, u16::MAX)),
                Some(IntOrString::Int(first)) => {
                    let Some(first) = nft::port(*first) else { continue };
                    all.numbered.extend(ranges::span(
                        protocol,
                        first,
                        end_port.and_then(nft::port).unwrap_or(first),
                    ));
                }
                Some(IntOrString::String(name)) => _ = all.named.insert((name, protocol)),
            }
        }
        all
    }
}

/// Parses a selector. An absent one selects everything, and the API server stores none that is invalid.
pub(super) fn selector(selector: Option<&LabelSelector>) -> Option<Labels> {
    selector.map_or_else(|| Some(Labels::default()), |selector| Labels::from_object(selector).ok())
}

/// The steps that matching one object takes at most.
fn weight(selector: &Labels) -> usize {
    selector.requirements().iter().map(|requirement| requirement.values.len().max(1)).sum::<usize>().max(1)
}

fn block_ranges(block: &IPBlock, family: Family, limit: usize) -> Option<Vec<IpNet>> {
    let read = |text: &String| text.parse::<IpNet>().ok().map(|range| range.trunc());
    // Ignoring an exception that cannot be parsed would allow too much.
    let excepts: Option<Vec<_>> = block.except.iter().flatten().map(read).collect();
    match read(&block.cidr).filter(|range| Family::of_range(range) == family).zip(excepts) {
        Some((range, excepts)) => ranges::subtract(range, excepts, limit),
        None => Some(Vec::new()),
    }
}
