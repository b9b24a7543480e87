//! Affinity terms between pods, parsed once for each pod.

use std::collections::{BTreeMap, BTreeSet};

use api::selector::Labels;
use client::Object;
use k8s_openapi::api::core::v1::{Pod, PodAffinityTerm, WeightedPodAffinityTerm};

use crate::node::PodInfo;

/// Affinity or anti-affinity to other pods.
#[derive(Clone, Debug, Default)]
pub(crate) struct Affinity {
    pub(crate) required: Vec<PodTerm>,
    pub(crate) preferred: Vec<(i64, PodTerm)>,
}

impl Affinity {
    pub(crate) fn new(
        pod: &Pod,
        required: Option<Vec<PodAffinityTerm>>,
        preferred: Option<Vec<WeightedPodAffinityTerm>>,
    ) -> Self {
        let preferred = preferred.into_iter().flatten();
        Self {
            required: required.into_iter().flatten().map(|term| PodTerm::new(pod, term)).collect(),
            preferred: preferred
                .map(|term| (i64::from(term.weight), PodTerm::new(pod, term.pod_affinity_term)))
                .collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.required.is_empty() && self.preferred.is_empty()
    }
}

/// Other pods, and the node label within whose value they count as near.
#[derive(Clone, Debug)]
pub(crate) struct PodTerm {
    pub(crate) topology_key: String,
    /// `None` selects no pods at all.
    selector: Option<Labels>,
    namespaces: BTreeSet<String>,
    namespace_selector: Option<Labels>,
}

impl PodTerm {
    fn new(pod: &Pod, term: PodAffinityTerm) -> Self {
        // The API server has merged the label keys into the selector, with the values at the pod's creation.
        let PodAffinityTerm {
            label_selector,
            match_label_keys: _,
            mismatch_label_keys: _,
            namespace_selector,
            namespaces,
            topology_key,
        } = term;
        let parse = |selector| Labels::from_object(&selector).ok();
        let mut namespaces: BTreeSet<_> = namespaces.into_iter().flatten().collect();
        if namespaces.is_empty() && namespace_selector.is_none() {
            namespaces.insert(pod.namespace().to_owned());
        }
        Self {
            topology_key,
            selector: label_selector.and_then(parse),
            namespaces,
            namespace_selector: namespace_selector.and_then(parse),
        }
    }

    /// Whether the term is about this pod. `namespaces` holds the labels of each namespace.
    pub(crate) fn selects(
        &self,
        pod: &PodInfo,
        namespaces: &BTreeMap<String, BTreeMap<String, String>>,
    ) -> bool {
        let namespace = &pod.key.namespace;
        let near = self.namespaces.contains(namespace)
            || self.namespace_selector.as_ref().is_some_and(|selector| {
                selector.is_empty()
                    || namespaces.get(namespace).is_some_and(|labels| selector.matches(labels))
            });
        near && self.selector.as_ref().is_some_and(|selector| selector.matches(pod.labels()))
    }
}
