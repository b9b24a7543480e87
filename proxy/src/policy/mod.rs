//! NetworkPolicies (`networking.k8s.io/v1`) as elements of a table with fixed rules: which pods are isolated, and which
//! peers and ports they allow. The counterpart of kube-network-policies.

mod cache;
mod chains;
mod evaluate;
pub(crate) mod gate;
pub(crate) mod ingress;
pub(crate) mod inherited;
mod peer;
mod ranges;
mod shards;
mod share;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::{Key, Object};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;

pub(crate) use cache::PolicyCache;
use cache::{Evaluated, Policies, Policy, Verdict};
pub(crate) use chains::table;
use evaluate::{AddressedPod, Allowed, Budget, Dependencies, Evaluation, Overrun, PeerIndex};
pub use peer::PeerPod;
use share::fair_share;

use crate::nft::{Element, Family, Table};
use crate::problems::{self, ByObject, Kind, Problem, Problems};

/// The most interval elements on one node, in each family. The namespaces share them fairly.
const MAX_RANGES: usize = 50_000;
/// The most of [`Budget::spans`] for one namespace, and for all. To insert an element, the kernel visits all those
/// that contain its address.
const MAX_SPANS: usize = 2_500;
const MAX_NODE_SPANS: usize = 10_000;
/// The most single-peer elements for the pods of one namespace on one node, in each family. In a larger cluster each of
/// those pods may allow every pod on `PORTS_PER_PEER` ports.
const MAX_PEERS: usize = 50_000;
const PORTS_PER_PEER: usize = 4;
/// The most comparisons for the policies of one namespace, plus `STEPS_PER_OBJECT` for each pod and namespace.
const MAX_STEPS: usize = 2_000_000;
const STEPS_PER_OBJECT: usize = 1_000;

/// Name of the table in both families.
pub(crate) const TABLE: &str = "windlass-policy";

/// The sets of one direction. Keys begin with the other side's address, then the isolated pod's.
struct Direction {
    /// The position in [`DIRECTIONS`].
    index: usize,
    /// The direction's name in `spec.policyTypes`.
    policy_type: &'static str,
    isolated: &'static str,
    pods: &'static str,
    ports: &'static str,
    ranges: &'static str,
}

const INGRESS: Direction = Direction {
    index: 0,
    policy_type: "Ingress",
    isolated: "isolated-ingress",
    pods: "ingress-pods",
    ports: "ingress-ports",
    ranges: "ingress-ranges",
};
const EGRESS: Direction = Direction {
    index: 1,
    policy_type: "Egress",
    isolated: "isolated-egress",
    pods: "egress-pods",
    ports: "egress-ports",
    ranges: "egress-ranges",
};
const DIRECTIONS: [Direction; 2] = [INGRESS, EGRESS];

impl Direction {
    fn pod_element(&self, peer: IpAddr, pod: IpAddr) -> Element {
        Element::member(self.pods, format!("{peer} . {pod}"))
    }

    fn port_elements(&self, (peer, port): (IpAddr, u32), pod: IpAddr) -> impl Iterator<Item = Element> {
        let ports = ranges::to_nft((port, port)).into_iter();
        ports.map(move |port| Element::member(self.ports, format!("{peer} . {pod} . {port}")))
    }
}

/// The inputs of the policy table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// All policies.
    pub policies: Vec<Arc<NetworkPolicy>>,
    /// All pods of the cluster.
    pub pods: Vec<Arc<PeerPod>>,
    /// All namespaces.
    pub namespaces: Vec<Arc<Namespace>>,
}

/// The built-ins that policies can select although they are not pods.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BuiltIns {
    /// The addresses at which the node serves cluster DNS.
    pub dns: Vec<IpAddr>,
    pub ingress: ingress::Replicas,
}

/// Replaces the elements that an owner has in the table of a family.
pub(crate) type SetElements<'a> = dyn FnMut(Family, &Key, Vec<Element>) + 'a;

/// The traffic that each policy allows, by direction and by the isolated pod's address.
type Isolated<'a> = [BTreeMap<IpAddr, Vec<(&'a NetworkPolicy, &'a Allowed)>>; 2];

/// The merged elements and the problems of one namespace, and what they have used of its [`Budget`].
#[derive(Default)]
struct RenderedNamespace {
    elements: Vec<Element>,
    found: ByObject,
    ranges: usize,
    spans: usize,
}

/// Writes elements to the tables of both families.
pub(crate) fn set_in(tables: &mut [Table; 2]) -> impl FnMut(Family, &Key, Vec<Element>) {
    |family, owner, elements| tables[family as usize].set(owner, elements)
}

/// Renders the policies of each namespace within a budget of its own.
///
/// A policy owns the elements for its single peers, which the table merges. Ranges must not overlap in the kernel, so
/// those of all policies are merged here, and have one owner.
struct Renderer<'a> {
    node: &'a str,
    /// The back-offs and quarantines of policies.
    problems: &'a mut Problems,
}

impl Renderer<'_> {
    /// Sets the elements that may have changed since `cache` was last used. Unless none has, returns the problems of
    /// the policies that are not enforced as written.
    fn render(
        &mut self,
        observed: &Observed,
        built_ins: &BuiltIns,
        cache: &mut PolicyCache,
        set: &mut SetElements<'_>,
    ) -> Option<ByObject> {
        let indexes = Family::ALL.map(|family| peer_index(observed, family, built_ins));
        let removed = cache.update(observed, self.node, built_ins, &indexes[0]);
        for key in &removed {
            Family::ALL.into_iter().for_each(|family| set(family, key, Vec::new()));
        }

        let mut is_changed = !removed.is_empty();
        for (namespace, policies) in &mut cache.by_namespace {
            for index in &indexes {
                self.evaluate_namespace(index, namespace, policies, MAX_RANGES, MAX_SPANS);
            }
            is_changed |=
                policies.values().flat_map(|policy| &policy.states).any(|state| state.needs_install);
        }
        if !is_changed {
            return None;
        }

        let mut found = ByObject::new();
        for index in &indexes {
            let merged = self.render_family(index, cache, &mut found);
            set(index.family, &Key::new("", "(policies)"), merged);
            install(index.family, cache, set);
        }
        Some(found)
    }

    /// Holds each namespace to its share of the node's limits, and returns the merged elements.
    fn render_family(
        &mut self,
        index: &PeerIndex<'_>,
        cache: &mut PolicyCache,
        found: &mut ByObject,
    ) -> Vec<Element> {
        let family = index.family;
        let mut all = Vec::new();
        for (namespace, policies) in &mut cache.by_namespace {
            if policies.values().any(|policy| policy.states[family as usize].evaluated.is_some()) {
                let rendered = merge(policies, family, MAX_RANGES);
                all.push((namespace, policies, rendered));
            }
        }

        let ranges = fair_share(all.iter().map(|(.., one)| one.ranges), MAX_RANGES).unwrap_or(MAX_RANGES);
        let spans = fair_share(all.iter().map(|(.., one)| one.spans), MAX_NODE_SPANS).unwrap_or(MAX_SPANS);
        for (namespace, policies, rendered) in &mut all {
            if rendered.ranges > ranges || rendered.spans > spans {
                self.evaluate_namespace(index, namespace, policies, ranges, spans);
                *rendered = merge(policies, family, ranges);
            }
        }

        let mut elements = Vec::new();
        let unsharded = fair_share(all.iter().map(|(.., one)| one.ranges), shards::MAX_UNSHARDED_RANGES);
        for (.., mut rendered) in all {
            if unsharded.is_some_and(|share| rendered.ranges > share) {
                shards::spread(&mut rendered.elements);
            }
            elements.extend(rendered.elements);
            for (key, (object, problems)) in rendered.found {
                found.entry(key).or_insert_with(|| (object, BTreeSet::new())).1.extend(problems);
            }
        }
        elements
    }

    /// Evaluates the policies whose last results do not hold, the oldest first.
    fn evaluate_namespace(
        &mut self,
        index: &PeerIndex<'_>,
        namespace: &str,
        policies: &mut Policies,
        ranges: usize,
        spans: usize,
    ) {
        let pods = index.by_namespace.get(namespace).into_iter().flatten();
        let local_pods: Vec<_> = pods.filter(|(_, pod)| pod.is_on(self.node)).copied().collect();
        let limits = Budget {
            ranges,
            spans,
            peers: MAX_PEERS.max(PORTS_PER_PEER * local_pods.len() * index.pods.len()),
            steps: MAX_STEPS + STEPS_PER_OBJECT * (index.pods.len() + index.namespaces.len()),
        };

        let mut budget = limits;
        for policy in policies.values_mut() {
            if policy.states[index.family as usize].reuse(&mut budget) {
                continue;
            }

            let targets: Vec<_> = local_pods.iter().filter(|(_, pod)| policy.selects(pod)).copied().collect();
            let evaluated = (!targets.is_empty()).then(|| Evaluated {
                targets: targets.iter().map(|(address, _)| *address).collect(),
                outcome: self.evaluate(index, policy, &targets, &limits, &mut budget),
            });
            policy.states[index.family as usize].set(evaluated);
        }
    }

    fn evaluate<'a>(
        &mut self,
        index: &PeerIndex<'a>,
        policy: &'a Policy,
        targets: &[AddressedPod<'a>],
        limits: &Budget,
        budget: &mut Budget,
    ) -> Result<Verdict, Problem> {
        let key = policy.object.key();
        if let Some(problem) = self.problems.quarantine_cause(Kind::NetworkPolicy, &key) {
            return Err(problem);
        }

        let offered = budget.for_one_policy();
        let mut left = offered;
        let outcome = self.problems.contain(Kind::NetworkPolicy, &key, || {
            let namespace = policy.object.namespace();
            let mut evaluation =
                Evaluation { index, namespace, budget: &mut left, dependencies: Dependencies::default() };
            let ingress = policy.spec(&INGRESS).map(|spec| evaluation.ingress(spec, targets)).transpose()?;
            let egress = policy.spec(&EGRESS).map(|spec| evaluation.egress(spec, targets)).transpose()?;
            Ok::<_, Overrun>(([ingress, egress], evaluation.dependencies))
        });

        // A policy that fails has used its steps, but gets no elements.
        let cost = offered.minus(&left);
        budget.steps -= cost.steps;
        let (allowed, dependencies) =
            outcome.ok_or_else(Problem::panicked)?.map_err(|overrun| limit_problem(overrun, limits))?;
        *budget = Budget { steps: budget.steps, ..left };

        let allowed = allowed.map(|allowed| {
            let by_pod = targets.iter().map(|(address, _)| *address).zip(allowed.into_iter().flatten());
            by_pod.filter(|(_, allowed)| !allowed.is_empty()).collect()
        });
        Ok(Verdict { allowed, cost, dependencies })
    }
}

/// Sets the own elements of the policies that were evaluated anew.
fn install(family: Family, cache: &mut PolicyCache, set: &mut SetElements<'_>) {
    for policy in cache.by_namespace.values_mut().flat_map(Policies::values_mut) {
        let state = &mut policy.states[family as usize];
        if std::mem::take(&mut state.needs_install) {
            let verdict = state.evaluated.as_ref().and_then(|evaluated| evaluated.outcome.as_ref().ok());
            set(family, &policy.object.key(), verdict.map(Verdict::elements).unwrap_or_default());
        }
    }
}

/// Merges the policies of a namespace, which were evaluated with a budget of `max_ranges`. A policy that has failed
/// still isolates its pods, and allows nothing.
fn merge(policies: &Policies, family: Family, max_ranges: usize) -> RenderedNamespace {
    let mut rendered = RenderedNamespace::default();
    let mut isolated = Isolated::default();
    let mut spare = max_ranges;

    for policy in policies.values() {
        let Some(evaluated) = &policy.states[family as usize].evaluated else { continue };
        for (pods, _) in isolated.iter_mut().zip(policy.directions).filter(|(_, applies)| *applies) {
            evaluated.targets.iter().for_each(|address| _ = pods.entry(*address).or_default());
        }

        match &evaluated.outcome {
            Err(problem) => problems::record(&mut rendered.found, &*policy.object, problem.clone()),
            Ok(verdict) => {
                spare -= verdict.cost.ranges;
                rendered.spans += verdict.cost.spans;
                for (pods, by_pod) in isolated.iter_mut().zip(&verdict.allowed) {
                    for (address, allowed) in by_pod.iter().filter(|(_, allowed)| allowed.needs_merging()) {
                        pods.entry(*address).or_default().push((&policy.object, allowed));
                    }
                }
            }
        }
    }

    for (direction, pods) in DIRECTIONS.iter().zip(isolated) {
        for (pod, allowed) in pods {
            rendered.write(direction, pod, &allowed, &mut spare);
        }
    }
    RenderedNamespace { ranges: max_ranges - spare, ..rendered }
}

impl RenderedNamespace {
    fn write(
        &mut self,
        direction: &Direction,
        pod: IpAddr,
        allowed: &[(&NetworkPolicy, &Allowed)],
        spare: &mut usize,
    ) {
        self.elements.push(Element::member(direction.isolated, pod.to_string()));
        // A pod can always reach itself.
        self.elements.push(direction.pod_element(pod, pod));
        let ports: BTreeSet<_> = allowed.iter().flat_map(|(_, rules)| &rules.built_in_ports).collect();
        self.elements.extend(ports.into_iter().flat_map(|port| direction.port_elements(*port, pod)));

        let mut by_range = BTreeMap::<IpNet, Vec<_>>::new();
        for (range, spans) in allowed.iter().flat_map(|(_, rules)| &rules.ranges) {
            by_range.entry(*range).or_default().extend_from_slice(spans);
        }
        let (disjoint, is_complete) = ranges::disjoint(by_range, spare);
        for (range, spans) in disjoint {
            let keys =
                spans.into_iter().flat_map(ranges::to_nft).map(|ports| format!("{range} . {pod} . {ports}"));
            self.elements.extend(keys.map(|key| Element::member(direction.ranges, key)));
        }

        for (policy, _) in allowed.iter().filter(|(_, rules)| !is_complete && !rules.ranges.is_empty()) {
            let message = format!(
                "overlapping ipBlocks and ports of this namespace's policies need more than its share of {MAX_RANGES} \
                 rules on a node, so some traffic that they allow is denied"
            );
            problems::record(&mut self.found, *policy, Problem::limit(message));
        }
    }
}

fn peer_index<'a>(observed: &'a Observed, family: Family, built_ins: &BuiltIns) -> PeerIndex<'a> {
    let mut pods: Vec<AddressedPod<'a>> =
        observed.pods.iter().filter_map(|pod| Some((pod.address(family)?, &**pod))).collect();
    pods.sort_by_key(|(address, _)| *address);
    let mut by_namespace = BTreeMap::<&str, Vec<_>>::new();
    for &(address, pod) in &pods {
        by_namespace.entry(pod.namespace()).or_default().push((address, pod));
    }
    let namespaces =
        observed.namespaces.iter().map(|object| (object.name(), peer::labels(&object.metadata))).collect();
    let dns = built_ins.dns.iter().copied().filter(|address| Family::of(*address) == family).collect();
    let ingress = built_ins.ingress.clone().in_family(family);
    let ingress_identities = ingress::identities(&observed.namespaces);
    PeerIndex { family, dns, ingress, ingress_identities, pods, by_namespace, namespaces }
}

/// The event for an exceeded budget. It names the minimum of limits that grow with the cluster, to stay the same.
fn limit_problem(overrun: Overrun, limits: &Budget) -> Problem {
    let limit = |now: usize, least: usize| {
        if now > least {
            format!("what a cluster of this size allows, at least {least}")
        } else {
            least.to_string()
        }
    };
    let share = |now: usize, most: usize, total: usize| {
        if now < most { format!("the namespace's share of {total}") } else { most.to_string() }
    };
    let what = match overrun {
        Overrun::Ranges => {
            format!(
                "ipBlocks times ports times pods on a node exceed {} (a port range counts as up to 4 ports)",
                share(limits.ranges, MAX_RANGES, MAX_RANGES)
            )
        }
        Overrun::Spans => format!(
            "the ports of rules with ipBlocks, port ranges or no peers, times pods on a node, exceed {}",
            share(limits.spans, MAX_SPANS, MAX_NODE_SPANS)
        ),
        Overrun::Peers => {
            format!("peer pods times ports times pods on a node exceed {}", limit(limits.peers, MAX_PEERS))
        }
        Overrun::Steps => {
            format!("selectors and named ports times pods exceed {}", limit(limits.steps, MAX_STEPS))
        }
    };
    Problem::limit(format!(
        "the policy isolates its pods and allows no traffic: with this namespace's older policies, {what}"
    ))
}
