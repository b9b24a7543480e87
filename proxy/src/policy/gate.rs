//! Makes policies hold from a pod's first packet. While any policy exists, a pod's link is closed until
//! the transaction that installs the pod's rules opens it. Links are the key because addresses are reused.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use ipnet::IpNet;

use super::{BuiltIns, EGRESS, INGRESS, Observed, PeerPod, PolicyCache, Renderer, SetElements};
use crate::nft::{Element, Family};
use crate::pods::attachments::Attachment;
use crate::problems::{ByObject, Problems};

/// The open links, each with its pod's addresses if a policy selects the pod.
pub(crate) type OpenLinks = BTreeMap<String, Vec<IpAddr>>;

/// The elements that close every link in this node's pod CIDRs that is not listed as open.
pub(crate) fn arm(ranges: &[IpNet], family: Family) -> Vec<Element> {
    let ranges = ranges.iter().filter(|range| Family::of_range(range) == family).map(IpNet::to_string);
    // Also in an IPv4 cluster, a pod reaches its node from a link-local address.
    let link_local = (family == Family::V6).then(|| "fe80::/10".to_owned());
    ranges.chain(link_local).map(|range| Element::member("gated", range)).collect()
}

/// The observed state, corrected with the runtime's view of this node's pods.
pub(crate) struct Gate<'a> {
    observed: Observed,
    node: &'a str,
    /// `None` if the links are unknown: then only a pod's status can open the gate.
    attachments: Option<&'a [Attachment]>,
    local: Vec<Arc<PeerPod>>,
    /// Addresses of attached pods that another pod's status still reports.
    reused: BTreeSet<IpAddr>,
}

impl<'a> Gate<'a> {
    pub(crate) fn new(mut observed: Observed, node: &'a str, attachments: Option<&'a [Attachment]>) -> Self {
        let (mut local, mut reused) = (Vec::new(), BTreeSet::new());
        for pod in observed.pods.iter_mut().filter(|pod| pod.is_on(node)) {
            let (own, others): (Vec<&Attachment>, Vec<_>) =
                attachments.into_iter().flatten().partition(|attachment| pod.owns(attachment));
            let reported = Family::ALL.into_iter().filter_map(|family| pod.address(family));
            let (lost, kept): (Vec<_>, Vec<_>) = reported
                .partition(|address| others.iter().any(|attachment| attachment.addresses.contains(address)));
            reused.extend(lost);
            let own = own.into_iter().min_by_key(|attachment| attachment.is_anonymous());
            *pod = Arc::new(pod.at(own.map_or(&kept, |attachment| &attachment.addresses)));
            local.push(pod.clone());
        }
        Self { observed, node, attachments, local, reused }
    }

    /// Sets the policies' elements, and those that open the gate for the pods they account for. Returns the policies'
    /// problems if they may have changed.
    pub(crate) fn render(
        &self,
        built_ins: &BuiltIns,
        policies: &mut PolicyCache,
        problems: &mut Problems,
        set: &mut SetElements<'_>,
    ) -> Option<ByObject> {
        let found = Renderer { node: self.node, problems }.render(&self.observed, built_ins, policies, set);
        for family in Family::ALL {
            set(family, &Key::new("", "(links)"), self.link_elements(family, policies));
        }
        found
    }

    fn link_elements(&self, family: Family, policies: &PolicyCache) -> Vec<Element> {
        let mut elements = Vec::new();
        if self.attachments.is_none() {
            let reported = self.local.iter().filter_map(|pod| pod.address(family));
            elements.extend(reported.map(|address| Element::member("open-addresses", address.to_string())));
        }
        for (attachment, pod) in self.open(policies) {
            let link = format!("{:?}", attachment.link);
            if let Some(pod) = pod.filter(|pod| policies.isolates(pod, &EGRESS)) {
                elements.push(Element::member("egress-links", &link));
                let source = pod.address(family).map(|address| format!("{link} . {address}"));
                elements.extend(source.map(|key| Element::member("egress-sources", key)));
            }
            elements.push(Element::member("open-links", link));
        }
        // Other nodes know addresses from statuses alone, and would grant what the former pod was allowed.
        let reused: Vec<_> = self.reused.iter().filter(|ip| Family::of(**ip) == family).collect();
        for pod in self.observed.pods.iter().filter(|pod| !reused.is_empty() && !pod.is_on(self.node)) {
            let Some(remote) = pod.address(family) else { continue };
            if policies.isolates(pod, &INGRESS) {
                elements.extend(
                    reused.iter().map(|from| Element::member("reused", format!("{from} . {remote}"))),
                );
            }
            if policies.isolates(pod, &EGRESS) {
                elements
                    .extend(reused.iter().map(|to| Element::member("reused", format!("{remote} . {to}"))));
            }
        }
        elements
    }

    pub(crate) fn open_links(&self, policies: &PolicyCache) -> OpenLinks {
        let is_selected = |pod| [&INGRESS, &EGRESS].iter().any(|direction| policies.isolates(pod, direction));
        let links = self.open(policies).map(|(attachment, pod)| {
            let addresses =
                if pod.is_some_and(is_selected) { attachment.addresses.clone() } else { Vec::new() };
            (attachment.link.clone(), addresses)
        });
        links.collect()
    }

    /// The open links. A link opens once its pod's labels are known, or at once in a namespace without policies.
    fn open(&self, policies: &PolicyCache) -> impl Iterator<Item = (&Attachment, Option<&PeerPod>)> {
        self.attachments.into_iter().flatten().filter_map(|attachment| {
            // A pod's rules cover one sandbox.
            let is_covered = |pod: &PeerPod| {
                attachment.addresses.iter().all(|address| pod.address(Family::of(*address)) == Some(*address))
            };
            let pod = self.local.iter().map(Arc::as_ref).find(|pod| pod.owns(attachment) && is_covered(pod));
            let has_policies = match attachment.is_anonymous() {
                true => !self.observed.policies.is_empty(),
                false => policies.by_namespace.contains_key(&attachment.namespace),
            };
            (pod.is_some() || !has_policies).then_some((attachment, pod))
        })
    }
}
