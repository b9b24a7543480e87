//! Decides when a node has been silent for too long. Kubelets cannot renew their Leases while the API server is down
//! or overloaded, and in a large cluster they get through long after our own calls do.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use client::Error;
use tokio::time::Instant;

use super::health::{Health, Heartbeat};

/// A kubelet gives up a renewal after this time, so a slower response counts as none.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node is late after two Lease renewal intervals.
const LATE_AFTER: Duration = Duration::from_secs(20);
/// Fewer late nodes than this are no evidence of an API server outage.
const MIN_LATE_NODES: usize = 10;
/// The extra grace after an API server outage, per node in the cluster: all kubelets reconnect at once.
const RECOVERY_PER_NODE: Duration = Duration::from_millis(40);
const MAX_RECOVERY: Duration = Duration::from_secs(200);

/// A node as the caches show it.
#[derive(Clone, Copy)]
pub(super) struct ObservedNode<'a> {
    pub(super) name: &'a str,
    pub(super) uid: &'a str,
    pub(super) heartbeat: Heartbeat,
    pub(super) grace: Duration,
    /// The age of its Lease by the kubelet's clock: a hint for a node that we have not watched yet.
    pub(super) lease_age: Duration,
    /// Whether the node's Ready condition is already `Unknown`.
    pub(super) is_marked: bool,
}

/// Tracks the nodes' heartbeats, and infers API server outages from them and from our own calls.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    nodes: HashMap<String, TrackedNode>,
    /// Unmarked nodes that were seen to have missed renewals.
    late: HashSet<String>,
    /// When the last [`MIN_LATE_NODES`] late nodes renewed after all.
    returns: VecDeque<Instant>,
    /// The first and last time of the latest run of failed probes. Every grace period restarts at the last.
    failing: Option<(Instant, Instant)>,
    /// The end of the last run of failed probes that lasted [`RESPONSE_TIMEOUT`]. Only this restarts the recovery time.
    down: Option<Instant>,
    /// The last evidence that kubelets do not get through.
    disrupted: Option<Instant>,
    probed: Option<Instant>,
    /// When an unmarked node was last seen to have used half of its grace period.
    suspected: Option<Instant>,
    /// When a node was last checked.
    checked: Option<Instant>,
}

#[derive(Debug)]
struct TrackedNode {
    uid: String,
    health: Health,
    /// The time of the last failed attempt to mark the node.
    failed: Option<Instant>,
}

impl Monitor {
    pub(super) fn contains(&self, name: &str) -> bool {
        self.nodes.contains_key(name)
    }

    /// Returns the UID under which the node was known.
    pub(super) fn forget(&mut self, name: &str) -> Option<String> {
        self.late.remove(name);
        self.nodes.remove(name).map(|known| known.uid)
    }

    /// Records the node's heartbeat, and returns whether its grace period has passed.
    pub(super) fn is_overdue(&mut self, node: ObservedNode<'_>, now: Instant) -> bool {
        let silence = self.observe(node, now);
        let since = |at: Option<Instant>| at.map_or(silence, |at| silence.min(now.duration_since(at)));
        let unmarked = self.nodes.get(node.name).and_then(|known| known.failed);
        let failed = self.failing.map(|(_, last)| last).max(unmarked);
        // Heartbeats reach us with a delay, so one seen shortly after an outage may have been sent before it.
        let is_affected = self.disrupted.is_some_and(|at| now.duration_since(at) <= silence + LATE_AFTER);
        let nodes = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let recovery = if is_affected { MAX_RECOVERY.min(RECOVERY_PER_NODE * nodes) } else { Duration::ZERO };
        since(failed) > node.grace && since(self.down) > node.grace + recovery
    }

    /// Notes that a node is being checked, as each is once in `period`. A long gap means that this process was frozen,
    /// perhaps together with the API server, and counts as an outage.
    pub(super) fn start_check(&mut self, period: Duration, now: Instant) {
        if self.checked.replace(now).is_some_and(|last| now.duration_since(last) > period + LATE_AFTER) {
            (self.failing, self.disrupted, self.down) = (Some((now, now)), Some(now), Some(now));
        }
    }

    /// Notes that a Lease could not be read, or not be written.
    pub(super) fn probe_failed(&mut self, error: &Error, now: Instant) {
        if !is_outage(error) {
            return;
        }
        let streak = self.failing.filter(|(_, last)| now.duration_since(*last) <= LATE_AFTER);
        let first = streak.map_or(now, |(first, _)| first);
        (self.failing, self.disrupted) = (Some((first, now)), Some(now));
        if now.duration_since(first) >= RESPONSE_TIMEOUT {
            self.down = Some(now);
        }
    }

    /// Notes that a node could not be marked. A store that cannot write has rejected its renewals as well, but the
    /// cause may also be this one object, so it says nothing about other nodes.
    pub(super) fn write_failed(&mut self, name: &str, error: &Error, now: Instant) {
        if let Some(known) = self.nodes.get_mut(name).filter(|_| is_outage(error)) {
            known.failed = Some(now);
        }
    }

    /// Whether the caller should try the API server now. One call in a period does for all nodes. A small cluster
    /// needs no time to recover, so a short outage matters there only to a node that is late.
    pub(super) fn should_probe(
        &mut self,
        name: &str,
        grace: Duration,
        period: Duration,
        now: Instant,
    ) -> bool {
        let is_late = self.nodes.get(name).is_some_and(|known| known.health.silence(now) > grace / 2);
        if is_late {
            self.suspected = Some(now);
        }
        let is_due = (is_late || self.nodes.len() >= MIN_LATE_NODES)
            && self.probed.is_none_or(|probed| now.duration_since(probed) >= period);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }

    /// Whether a probe should try a write too: a node is late, perhaps because the store rejects its renewals.
    pub(super) fn should_probe_writes(&self) -> bool {
        self.suspected >= self.probed
    }

    /// Records the node's heartbeat, and returns the time since its last new one.
    fn observe(&mut self, node: ObservedNode<'_>, now: Instant) -> Duration {
        let limit = LATE_AFTER.max(node.grace / 2);
        let known = self.nodes.get_mut(node.name).filter(|known| known.uid == node.uid);
        let (silence, is_late) = if let Some(known) = known {
            if known.health.observe(node.heartbeat, now) && self.late.remove(node.name) {
                self.returns.truncate(MIN_LATE_NODES - 1);
                self.returns.push_front(now);
                // Stopped nodes do not come back, so these could not reach the API server.
                if self
                    .returns
                    .get(MIN_LATE_NODES - 1)
                    .is_some_and(|first| now.duration_since(*first) <= 2 * LATE_AFTER)
                {
                    self.disrupted = Some(now);
                }
            }
            let silence = known.health.silence(now);
            (silence, silence > limit)
        } else {
            self.forget(node.name);
            let known = TrackedNode {
                uid: node.uid.to_owned(),
                health: Health::new(node.heartbeat, now),
                failed: None,
            };
            self.nodes.insert(node.name.to_owned(), known);
            (Duration::ZERO, node.lease_age > limit)
        };
        if node.is_marked {
            self.late.remove(node.name);
        } else if is_late {
            self.late.insert(node.name.to_owned());
        }
        if self.late.len() >= MIN_LATE_NODES && self.late.len() * 2 > self.nodes.len() {
            self.disrupted = Some(now);
        }
        silence
    }
}

/// Whether a kubelet would have met this error too. `Config` is a write that was not sent, because our own Lease could
/// not be renewed.
fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_) | Error::Config(_))
        || error.code().is_some_and(|code| code == 429 || code >= 500)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Range;

    use jiff::Timestamp;
    use k8s_openapi::api::core::v1::Node;

    use super::*;
    use crate::tests::fixtures::parse;

    const NEVER: u64 = u64::MAX;

    fn error(code: u16) -> Error {
        Error::Api(parse(&serde_json::json!({"code": code})))
    }

    /// A cluster that is looked at every 5 s for 400 s. Times are in seconds.
    struct Cluster {
        nodes: u64,
        /// When a node's renewals do not arrive.
        gap: fn(u64) -> Range<u64>,
        /// When our reads fail, and with which code.
        down: (Range<u64>, u16),
        /// After which time that repeats.
        period: u64,
        /// When the controller manager starts.
        start: u64,
        unwritable: Range<u64>,
        /// When the controller manager gets no CPU.
        frozen: Range<u64>,
    }

    const LARGE: Cluster = Cluster {
        nodes: 5_000,
        gap: |_| 0..0,
        down: (0..0, 503),
        period: NEVER,
        start: 0,
        unwritable: 0..0,
        frozen: 0..0,
    };

    impl Cluster {
        /// How many nodes are marked at which time.
        fn marked(&self) -> Vec<(u64, usize)> {
            let (mut monitor, zero, blank) = (Monitor::default(), Instant::now(), Node::default());
            let (mut marked, mut counts) = (HashSet::new(), BTreeMap::new());
            for second in (self.start..400).step_by(5).filter(|second| !self.frozen.contains(second)) {
                let now = zero + Duration::from_secs(second);
                monitor.start_check(Duration::from_secs(5), now);
                if self.down.0.contains(&(second % self.period)) {
                    monitor.probe_failed(&error(self.down.1), now);
                }
                for index in 0..self.nodes {
                    let (name, gap) = (index.to_string(), (self.gap)(index));
                    let renewed = if gap.contains(&second) { gap.start } else { second };
                    let node = ObservedNode {
                        name: &name,
                        uid: &name,
                        heartbeat: Heartbeat::of(&blank, Timestamp::from_second(renewed.cast_signed()).ok()),
                        grace: Duration::from_secs(40),
                        lease_age: Duration::from_secs(second - renewed),
                        is_marked: marked.contains(&index),
                    };
                    if !monitor.is_overdue(node, now) || node.is_marked {
                        continue;
                    }
                    if self.unwritable.contains(&index) {
                        monitor.write_failed(&name, &error(500), now);
                    } else {
                        marked.insert(index);
                        *counts.entry(second).or_default() += 1;
                    }
                }
            }
            counts.into_iter().collect()
        }
    }

    #[test]
    fn no_node_is_marked_while_kubelets_get_back_to_a_restarted_api_server() {
        let few_slow = |node| 30..if node < 3 { 180 } else { 60 };
        let cases = [
            (
                "a short outage",
                Cluster { gap: |node| 30..if node < 500 { 160 } else { 40 }, down: (35..40, 503), ..LARGE },
            ),
            ("unnoticed, and none gets through", Cluster { gap: |_| 30..150, ..LARGE }),
            (
                "unnoticed, and a tenth is slow",
                Cluster { gap: |node| 30..if node < 500 { 35 + node / 4 } else { 35 }, ..LARGE },
            ),
            ("we restart too", Cluster { gap: few_slow, start: 55, ..LARGE }),
            ("a long outage", Cluster { gap: |node| 30..280 + node % 110, down: (35..280, 429), ..LARGE }),
        ];
        for (case, cluster) in cases {
            assert_eq!(cluster.marked(), [], "{case}");
        }
    }

    #[test]
    fn grace_periods_restart_after_the_control_plane_was_frozen() {
        let one_stays_down = |node| 30..if node == 0 { NEVER } else { 110 };
        assert_eq!(Cluster { nodes: 3, gap: one_stays_down, frozen: 35..100, ..LARGE }.marked(), [(145, 1)]);
    }

    #[test]
    fn stopped_nodes_are_marked_after_the_grace_period() {
        let rack = |node| if node < 500 { 30..NEVER } else { 0..0 };
        assert_eq!(Cluster { gap: rack, ..LARGE }.marked(), [(75, 500)]);
        let after_restart = |node| if node < 500 { 100..NEVER } else { 30..60 };
        assert_eq!(Cluster { gap: after_restart, down: (35..50, 503), ..LARGE }.marked(), [(145, 500)]);
        assert_eq!(Cluster { nodes: 3, gap: |_| 30..NEVER, ..LARGE }.marked(), [(75, 3)]);
    }

    #[test]
    fn a_suspected_outage_delays_marking_for_a_limited_time() {
        assert_eq!(Cluster { gap: |_| 30..NEVER, ..LARGE }.marked(), [(275, 5_000)]);
        let rack = |node| if node < 500 { 30..NEVER } else { 0..0 };
        let flaky = Cluster { gap: rack, down: (50..51, 503), period: 100, ..LARGE };
        assert_eq!(flaky.marked(), [(295, 500)], "a read fails now and then");
    }

    #[test]
    fn a_node_that_cannot_be_marked_holds_up_no_other() {
        let gap = |node| 30 + node * 20..NEVER;
        assert_eq!(Cluster { nodes: 3, gap, unwritable: 0..1, ..LARGE }.marked(), [(95, 1), (115, 1)]);
    }

    #[test]
    fn silence_counts_from_the_last_failure_that_was_the_servers() {
        for (code, at) in [(409, 75), (404, 75), (403, 75), (429, 105), (500, 105), (504, 105)] {
            let cluster = Cluster { nodes: 1, gap: |_| 30..NEVER, down: (60..61, code), ..LARGE };
            assert_eq!(cluster.marked(), [(at, 1)], "{code}");
        }
    }

    #[test]
    fn one_probe_in_a_period_and_in_a_small_cluster_only_for_a_late_node() {
        let (start, seconds, heartbeat) =
            (Instant::now(), Duration::from_secs, Heartbeat::of(&Node::default(), None));
        for (nodes, expected) in
            [(MIN_LATE_NODES, [true, false, true, false, true]), (3, [false, false, true, false, true])]
        {
            let (mut monitor, grace) = (Monitor::default(), seconds(40));
            for name in (0..nodes).map(|index| index.to_string()) {
                let node = ObservedNode {
                    name: &name,
                    uid: &name,
                    heartbeat,
                    grace,
                    lease_age: Duration::ZERO,
                    is_marked: false,
                };
                monitor.is_overdue(node, start);
            }
            let taken = [0, 4, 21, 25, 26]
                .map(|at| monitor.should_probe("0", grace, seconds(5), start + seconds(at)));
            assert_eq!(taken, expected, "{nodes} nodes");
        }
    }
}
