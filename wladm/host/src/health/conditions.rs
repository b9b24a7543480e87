//! The Node conditions that report the checks: which to write, and how to read them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::causes::{ALL_PEERS_UNREACHABLE, SOME_PEERS_UNREACHABLE};
use super::{Check, Outcome, Report};

/// The Node annotation with the peers, separated by commas, that the condition of [`Check::PodNetwork`] is about.
const UNREACHABLE_PEERS: &str = "windlass.dev/unreachable-peers";
/// How long a check fails before that is reported: longer than a restart of the proxy or an API server.
const GRACE: Duration = Duration::from_secs(20);
/// As [`GRACE`] for an unreachable peer, which needs a round and its own grace to report a fault of its own.
const PEER_GRACE: Duration = Duration::from_secs(100);

/// The part of a condition that says something new when it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub status: &'static str,
    pub reason: String,
    pub message: String,
    unreachable_peers: Vec<String>,
}

/// Holds back results until they have lasted, so that a short disturbance causes no write.
#[derive(Debug, Default)]
pub struct Debouncer {
    /// When each check stopped passing.
    since: BTreeMap<Check, Instant>,
}

impl Debouncer {
    /// The states to report after a round that ended at `now`.
    pub fn settle(&mut self, report: &Report, now: Instant) -> Vec<(Check, State)> {
        let mut settled = Vec::new();
        for (check, outcome) in report {
            let grace = match outcome {
                Outcome::Passed(_) | Outcome::Skipped(_) => {
                    self.since.remove(check);
                    None
                }
                Outcome::Failed(failure) if blames_peers(&failure.reason) => Some(PEER_GRACE),
                Outcome::Failed(_) | Outcome::Pending(_) => Some(GRACE),
            };
            if grace.is_none_or(|grace| now - *self.since.entry(*check).or_insert(now) >= grace) {
                settled.push((*check, State::of(outcome)));
            }
        }
        settled
    }
}

impl State {
    /// For an agent that exits. Other nodes then stop expecting a response, also if an earlier release takes over.
    pub fn stopped() -> Self {
        Self {
            status: "Unknown",
            reason: "AgentStopped".to_owned(),
            message: "the agent has stopped".to_owned(),
            unreachable_peers: Vec::new(),
        }
    }

    fn of(outcome: &Outcome) -> Self {
        let (status, reason, message) = match outcome {
            // What was tried differs from round to round.
            Outcome::Passed(_) => ("False", "CheckPassed", "the agent's check passes".to_owned()),
            Outcome::Skipped(why) => ("Unknown", "CheckSkipped", why.clone()),
            Outcome::Pending(why) => ("Unknown", "CheckPending", why.clone()),
            Outcome::Failed(failure) => ("True", failure.reason.as_str(), failure.to_string()),
        };
        let unreachable_peers = outcome.failure().map_or_default(|failure| failure.unreachable_peers.clone());

        Self { status, reason: reason.to_owned(), message, unreachable_peers }
    }

    /// Whether the node's condition says this already.
    pub fn is_reported(&self, node: &Node, check: Check) -> bool {
        find(node, check).is_some_and(|present| {
            present.status == self.status
                && present.reason.as_ref() == Some(&self.reason)
                && present.message.as_ref() == Some(&self.message)
        })
    }
}

/// The strategic merge patch of the node's status that sets `states`, and leaves other conditions alone.
pub fn patch(node: &Node, states: &[(Check, State)], now: Timestamp) -> Value {
    let condition = |(check, state): &(Check, State)| {
        let unchanged = find(node, *check).filter(|present| present.status == state.status);
        let since = unchanged.and_then(|present| present.last_transition_time.clone());
        NodeCondition {
            type_: check.condition().to_owned(),
            status: state.status.to_owned(),
            reason: Some(state.reason.clone()),
            message: Some(state.message.clone()),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: since.or(Some(Time(now))),
        }
    };
    json!({ "status": { "conditions": Vec::from_iter(states.iter().map(condition)) } })
}

/// The merge patch that makes the node name the peers that `states` miss; `None` if it does already.
pub fn peers_patch(node: &Node, states: &[(Check, State)]) -> Option<Value> {
    let (_, state) = states.iter().find(|(check, _)| *check == Check::PodNetwork)?;
    let wanted = (!state.unreachable_peers.is_empty()).then(|| state.unreachable_peers.join(","));

    (wanted.as_deref() != peers_annotation(node))
        .then(|| json!({ "metadata": { "annotations": { UNREACHABLE_PEERS: wanted } } }))
}

/// The node's condition for `check`.
pub fn find(node: &Node, check: Check) -> Option<&NodeCondition> {
    of_type(node, check.condition())
}

/// The message of the node's condition for `check`, if that reports a problem.
pub fn problem(node: &Node, check: Check) -> Option<&str> {
    message_if_true(node, check.condition())
}

/// The nodes whose pods several Ready nodes cannot reach, each with those that miss no other. The fault is likelier
/// to be theirs, even if they report none.
pub fn missed_nodes(nodes: &[Node]) -> BTreeMap<&str, Vec<&str>> {
    let mut missed = BTreeMap::<_, Vec<_>>::new();
    for node in nodes.iter().filter(|node| crate::cluster::is_ready(node)) {
        if let [peer] = unreachable_peers(node)[..] {
            missed.entry(peer).or_default().push(node.name());
        }
    }
    missed.retain(|peer, reporters| reporters.len() > 1 && nodes.iter().any(|node| node.name() == *peer));
    missed
}

/// The message of the node's condition of the type `kind`, if its status is `True`.
pub fn message_if_true<'a>(node: &'a Node, kind: &str) -> Option<&'a str> {
    of_type(node, kind)
        .filter(|one| one.status == "True")
        .map(|one| one.message.as_deref().unwrap_or_default())
}

/// The condition decides whether the annotation counts, since an agent that was rolled back leaves it behind.
fn unreachable_peers(node: &Node) -> Vec<&str> {
    let reason = find(node, Check::PodNetwork).and_then(|condition| condition.reason.as_deref());
    match peers_annotation(node) {
        Some(names) if reason.is_some_and(blames_peers) => names.split(',').collect(),
        _ => Vec::new(),
    }
}

fn peers_annotation(node: &Node) -> Option<&str> {
    node.metadata.annotations.as_ref()?.get(UNREACHABLE_PEERS).map(String::as_str)
}

fn blames_peers(reason: &str) -> bool {
    [ALL_PEERS_UNREACHABLE, SOME_PEERS_UNREACHABLE].contains(&reason)
}

fn of_type<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|one| one.type_ == kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Failure;

    #[test]
    fn a_failure_is_reported_once_it_has_lasted_and_a_recovery_at_once() {
        let failed = |reason| Outcome::Failed(Failure::new(reason, "cause", "remedy"));
        let (local, remote) = (failed("ForwardingDisabled"), failed(ALL_PEERS_UNREACHABLE));
        let passed = Outcome::Passed(String::new());
        let (mut debouncer, start) = (Debouncer::default(), Instant::now());
        for (second, outcome, expected) in [
            (0, &local, None),
            (19, &local, None),
            (20, &local, Some("True")),
            (21, &passed, Some("False")),
            (60, &remote, None),
            (159, &remote, None),
            (160, &remote, Some("True")),
            (161, &Outcome::Skipped(String::new()), Some("Unknown")),
        ] {
            let report = Report::from([(Check::PodNetwork, outcome.clone())]);
            let settled = debouncer.settle(&report, start + Duration::from_secs(second));
            assert_eq!(settled.first().map(|(_, state)| state.status), expected, "at {second} s");
        }
    }

    #[test]
    fn a_node_names_its_unreachable_peers_while_its_condition_blames_them() {
        let states = |outcome: &Outcome| [(Check::PodNetwork, State::of(outcome))];
        let missing = states(&Outcome::Failed(Failure {
            unreachable_peers: vec!["w1".to_owned(), "w2".to_owned()],
            ..Failure::new(SOME_PEERS_UNREACHABLE, "cause", "remedy")
        }));
        let passing = states(&Outcome::Passed(String::new()));
        let annotated = peers_patch(&Node::default(), &missing).unwrap();
        let node = |states: &[(Check, State)]| -> Node {
            let mut json = patch(&Node::default(), states, Timestamp::UNIX_EPOCH);
            json["metadata"] = annotated["metadata"].clone();
            api::decode::from_value(&json).unwrap()
        };

        assert_eq!(unreachable_peers(&node(&missing)), ["w1", "w2"]);
        assert!(unreachable_peers(&node(&passing)).is_empty());

        assert_eq!(peers_patch(&node(&missing), &missing), None);
        assert_eq!(peers_patch(&node(&missing), &[]), None);
        assert_eq!(peers_patch(&Node::default(), &passing), None);
        let removal = json!({"metadata": {"annotations": {"windlass.dev/unreachable-peers": null}}});
        assert_eq!(peers_patch(&node(&missing), &passing), Some(removal));
    }

    #[test]
    fn only_a_change_is_written_and_only_a_new_status_is_a_transition() {
        let written = |node: &Node, outcome: &Outcome, second| -> Node {
            let states = [(Check::Dns, State::of(outcome))];
            api::decode::from_value(&patch(node, &states, Timestamp::from_second(second).unwrap())).unwrap()
        };
        let since =
            |node: &Node| find(node, Check::Dns).unwrap().last_transition_time.clone().unwrap().0.as_second();
        let node = written(&Node::default(), &Outcome::Passed("to 1 other".to_owned()), 1);
        assert!(State::of(&Outcome::Passed("to 2 others".to_owned())).is_reported(&node, Check::Dns));
        assert_eq!(problem(&node, Check::Dns), None);

        let failed = |cause| Outcome::Failed(Failure::new("Reason", cause, "fix it"));
        let node = written(&node, &failed("one"), 2);
        assert!(!State::of(&failed("other")).is_reported(&node, Check::Dns));
        let node = written(&node, &failed("other"), 3);
        assert_eq!((since(&node), problem(&node, Check::Dns)), (2, Some("other. Remedy: fix it")));
    }
}
