//! Scheduler extenders, as upstream's `HTTPExtender`: servers that filter and score nodes, review preemptions and
//! bind pods.

mod endpoint;
#[cfg(test)]
pub(crate) mod tests;
mod wire;

use std::collections::{BTreeMap, HashMap, HashSet};

use client::{Key, Raw};
use futures_util::future::join_all;
use process::error_chain;
use tracing::warn;

pub(crate) use self::endpoint::{Endpoint, Error};

/// An extender's scores go up to 10, a plugin's to 100.
const SCORE_FACTOR: i64 = 10;
/// Characters of an extender's text that reach an event or a condition.
const MAX_MESSAGE_CHARS: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct Extender {
    pub(crate) endpoint: Endpoint,
    /// The verbs, which end the URL.
    pub(crate) filter: Option<String>,
    pub(crate) prioritize: Option<String>,
    pub(crate) preempt: Option<String>,
    pub(crate) bind: Option<String>,
    pub(crate) weight: i64,
    /// `nodeCacheCapable`: the extender takes node names and victim UIDs, not whole objects.
    pub(crate) caches_nodes: bool,
    /// Whether scheduling goes on without the extender if it fails.
    pub(crate) is_ignorable: bool,
    /// `managedResources`: the extender is called only for pods that request one of these, or for all if it is empty.
    pub(crate) resources: Vec<String>,
}

/// All extenders, in the order in which they are called.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extenders(Vec<Extender>);

/// The extenders that are interested in one pod.
pub(crate) struct InterestedExtenders<'a>(Vec<&'a Extender>);

/// A node that the plugins accept.
#[derive(Clone, Debug)]
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) json: &'a [u8],
    pub(crate) score: i64,
}

/// The pods that would have to leave one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Victims {
    pub(crate) node: String,
    pub(crate) uids: Vec<String>,
    /// How many disruption budgets the evictions violate.
    pub(crate) violations: usize,
}

impl Extenders {
    pub(crate) fn new(mut extenders: Vec<Extender>) -> Self {
        extenders.sort_by_key(|extender| extender.is_ignorable);
        Self(extenders)
    }

    /// Whether any extender is sent whole Node objects.
    pub(crate) fn needs_nodes(&self) -> bool {
        self.0.iter().any(|one| !one.caches_nodes && (one.filter.is_some() || one.prioritize.is_some()))
    }

    /// Whether an extender binds pods in the scheduler's place.
    pub(crate) fn binds(&self) -> bool {
        self.0.iter().any(|one| one.bind.is_some())
    }

    pub(crate) fn interested(&self, requests: impl Fn(&str) -> bool) -> InterestedExtenders<'_> {
        let is_interested =
            |one: &&Extender| one.resources.is_empty() || one.resources.iter().any(|name| requests(name));
        InterestedExtenders(self.0.iter().filter(is_interested).collect())
    }
}

impl InterestedExtenders<'_> {
    /// Whether any extender filters, scores or reviews preemptions.
    pub(crate) fn decides(&self) -> bool {
        self.0.iter().any(|one| one.filter.is_some() || one.prioritize.is_some() || one.preempt.is_some())
    }

    /// Whether any extender reviews preemptions.
    pub(crate) fn reviews(&self) -> bool {
        self.0.iter().any(|one| one.preempt.is_some())
    }

    /// Whether any extender is sent whole victim pods.
    pub(crate) fn needs_victims(&self) -> bool {
        self.0.iter().any(|one| one.preempt.is_some() && !one.caches_nodes)
    }

    /// Keeps the nodes that all accept. Returns how many were removed for each reason.
    pub(crate) async fn filter(
        &self,
        pod: &[u8],
        nodes: &mut Vec<Node<'_>>,
    ) -> Result<BTreeMap<String, usize>, Error> {
        let mut reasons = BTreeMap::new();
        for extender in &self.0 {
            let Some(verb) = extender.filter.as_ref().filter(|_| !nodes.is_empty()) else { continue };
            let Some(result) = extender.tolerate(extender.call_filter(verb, pod, nodes).await)? else {
                continue;
            };
            let kept: HashSet<_> = result.nodes.iter().map(String::as_str).collect();
            for node in nodes.extract_if(.., |node| !kept.contains(node.name)) {
                let reason = result.failed.get(node.name).filter(|reason| !reason.is_empty());
                let reason =
                    reason.map_or("node(s) were rejected by an extender".to_owned(), |text| truncate(text));
                *reasons.entry(reason).or_default() += 1;
            }
        }
        Ok(reasons)
    }

    /// Adds the extenders' scores. One that fails adds none, ignorable or not.
    pub(crate) async fn prioritize(&self, pod: &[u8], nodes: &mut [Node<'_>]) {
        let asked = self.0.iter().filter_map(|one| Some((*one, one.prioritize.as_deref()?)));
        let calls: Vec<_> = asked
            .map(|(one, verb)| one.call_prioritize(verb, wire::args(pod, nodes, one.caches_nodes)))
            .collect();
        let places: HashMap<_, _> =
            nodes.iter().enumerate().map(|(index, node)| (node.name, index)).collect();
        for (host, score) in join_all(calls).await.into_iter().flatten() {
            if let Some(index) = places.get(host.as_str()) {
                nodes[*index].score = nodes[*index].score.saturating_add(score);
            }
        }
    }

    /// The candidates that are left after each extender has dropped some or changed their victims.
    /// `pods` has the victims by UID if [`Self::needs_victims`].
    pub(crate) async fn preempt(
        &self,
        pod: &[u8],
        mut candidates: Vec<Victims>,
        pods: &BTreeMap<String, Raw>,
    ) -> Result<Vec<Victims>, Error> {
        for extender in &self.0 {
            let Some(verb) = extender.preempt.as_ref().filter(|_| !candidates.is_empty()) else { continue };
            let result = extender.call_preempt(verb, pod, &candidates, pods).await;
            candidates = extender.tolerate(result)?.unwrap_or(candidates);
        }
        Ok(candidates)
    }

    /// Has an extender bind the pod. Returns `false` if the binding is left to the scheduler.
    pub(crate) async fn bind(&self, pod: &Key, uid: &str, node: &str) -> Result<bool, Error> {
        let Some((extender, verb)) = self.0.iter().find_map(|one| Some((*one, one.bind.as_ref()?))) else {
            return Ok(false);
        };
        let result = async {
            let body = extender.endpoint.post(verb, wire::binding_args(pod, uid, node)).await?;
            check_error(&wire::binding_error(&body).map_err(|error| extender.endpoint.malformed(error))?)
        };
        Ok(extender.tolerate(Box::pin(result).await)?.is_some())
    }
}

impl Extender {
    /// `None` for the failure of an ignorable extender.
    fn tolerate<T>(&self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if self.is_ignorable => {
                warn!(error = error_chain(&error), "skipping an ignorable extender");
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    async fn call_filter(
        &self,
        verb: &str,
        pod: &[u8],
        nodes: &[Node<'_>],
    ) -> Result<wire::FilterResult, Error> {
        let body = self.endpoint.post(verb, wire::args(pod, nodes, self.caches_nodes)).await?;
        let result =
            wire::filter_result(&body, self.caches_nodes).map_err(|error| self.endpoint.malformed(error))?;
        check_error(&result.error)?;
        let offered: HashSet<_> = nodes.iter().map(|node| node.name).collect();
        match result.nodes.iter().find(|name| !offered.contains(name.as_str())) {
            Some(name) => Err(self.unknown_node(name)),
            None => Ok(result),
        }
    }

    /// Calls the prioritize verb, and returns weighted scores.
    async fn call_prioritize(&self, verb: &str, args: Vec<u8>) -> Vec<(String, i64)> {
        let body = self.endpoint.post(verb, args).await;
        let scores =
            body.and_then(|body| wire::priorities(&body).map_err(|error| self.endpoint.malformed(error)));
        let scores = scores.inspect_err(|error| {
            warn!(error = error_chain(error), "an extender's prioritize call failed; ignoring its scores")
        });
        let weigh = |(host, score): (String, i64)| (host, score.saturating_mul(self.weight * SCORE_FACTOR));
        scores.unwrap_or_default().into_iter().map(weigh).collect()
    }

    async fn call_preempt(
        &self,
        verb: &str,
        pod: &[u8],
        candidates: &[Victims],
        pods: &BTreeMap<String, Raw>,
    ) -> Result<Vec<Victims>, Error> {
        let args = wire::preemption_args(pod, candidates, (!self.caches_nodes).then_some(pods));
        let body = self.endpoint.post(verb, args).await?;
        let mut result = wire::preemption_result(&body).map_err(|error| self.endpoint.malformed(error))?;
        for one in &result {
            if !candidates.iter().any(|candidate| candidate.node == one.node) {
                return Err(self.unknown_node(&one.node));
            } else if one.uids.is_empty() && !self.is_ignorable {
                return Err(Error::Rejected(format!(
                    "expected at least one victim pod on node {:?}",
                    one.node
                )));
            }
        }
        result.retain(|one| !one.uids.is_empty());
        Ok(result)
    }

    fn unknown_node(&self, name: &str) -> Error {
        let (url, name) = (&self.endpoint.prefix, truncate(name));
        Error::Rejected(format!(
            "extender {url:?} claims a filtered node {name:?} which is not found in the input node list"
        ))
    }
}

fn check_error(error: &str) -> Result<(), Error> {
    if error.is_empty() { Ok(()) } else { Err(Error::Rejected(truncate(error))) }
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}
