//! Plans a StatefulSet. `OrderedReady` creates pods from the lowest ordinal, each available before the next, and
//! scales down and updates from the highest. `Parallel` creates and deletes many at once. Upstream:
//! `updateStatefulSet`.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1;

use super::identity;
use crate::int_or_percent::{Round, scaled_value};
use crate::pods::Pod;
use crate::{batch, history, pods, unknown_fields};

/// Pods and claims that one plan creates, but at least one pod. Their events bring the next sync.
const MAX_CREATES: usize = 500;

/// One write. A rejected action does not stop the others of its plan.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Create the pod with this ordinal, its claims first.
    Create(i32),
    /// Create any missing claims of a Pending pod.
    Claims(i32, Arc<Pod>),
    /// Repair a pod whose labels or volumes do not match its ordinal.
    Update(i32, Arc<Pod>),
    Delete(Arc<Pod>),
}

/// The state that one StatefulSet sync plans from.
#[derive(Debug)]
pub(super) struct Observed<'a> {
    pub(super) set: &'a StatefulSet,
    /// The revision that the last finished rollout left.
    pub(super) current: &'a ControllerRevision,
    /// The revision of the current template.
    pub(super) update: &'a ControllerRevision,
    /// The set's pods by ordinal.
    pub(super) pods: BTreeMap<i32, Arc<Pod>>,
    /// Whether the gate MaxUnavailableStatefulSet is on.
    pub(super) has_max_unavailable: bool,
    pub(super) now: Timestamp,
}

/// The ordinals that should have a pod.
pub(super) fn range(set: &StatefulSet) -> std::ops::Range<i32> {
    let spec = set.spec.as_ref();
    let start = spec.and_then(|spec| spec.ordinals.as_ref()?.start).unwrap_or(0);
    start..start.saturating_add(spec.and_then(|spec| spec.replicas).unwrap_or(1))
}

impl Observed<'_> {
    fn start(&self) -> i32 {
        self.range().start
    }

    fn replicas(&self) -> i32 {
        self.set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
    }

    pub(super) fn range(&self) -> std::ops::Range<i32> {
        range(self.set)
    }

    fn is_ordered(&self) -> bool {
        self.set.spec.as_ref().and_then(|spec| spec.pod_management_policy.as_deref()) != Some("Parallel")
    }

    fn min_ready_seconds(&self) -> i32 {
        self.set.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::phase(pod) == "Running" && pods::is_available(pod, self.min_ready_seconds(), self.now)
    }

    /// Whether the pod is available, and not to be scaled away.
    pub(super) fn is_serving(&self, pod: &Pod) -> bool {
        self.is_available(pod)
            && identity::ordinal(self.set, pod).is_some_and(|ordinal| self.range().contains(&ordinal))
    }

    fn is_rolling_update(&self) -> bool {
        let strategy = self.set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
        strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }

    /// Pods with a lower ordinal keep the current revision.
    fn partition(&self) -> Option<i32> {
        let strategy = self.set.spec.as_ref()?.update_strategy.as_ref()?;
        strategy.rolling_update.as_ref().map(|rolling| rolling.partition.unwrap_or(0))
    }

    /// At least 1, also for a set that was stored before the field had its default.
    fn max_unavailable(&self) -> usize {
        let strategy = self.set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
        let limit = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.max_unavailable.as_ref());
        usize::try_from(scaled_value(limit, self.replicas(), Round::Down)).unwrap_or(0).max(1)
    }

    /// How many pods one plan may create.
    fn max_creates(&self) -> usize {
        let claims =
            self.set.spec.as_ref().and_then(|spec| spec.volume_claim_templates.as_ref()).map_or(0, Vec::len);
        (MAX_CREATES / (1 + claims)).clamp(1, batch::per_sync(batch::bytes(&self.set.spec)))
    }

    pub(super) fn new_pod(&self, ordinal: i32) -> v1::Pod {
        let counted = self.set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or(0);
        let is_old = match self.partition() {
            Some(partition) => ordinal < self.start().saturating_add(partition),
            None => self.is_rolling_update() && ordinal < self.start().saturating_add(counted),
        };
        let revision = if is_old { self.current } else { self.update };
        let present = || self.set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
        let template = history::template(revision);
        let whole_spec = template.as_ref().and_then(|template| history::whole_pod_spec(revision, template));

        let mut pod = identity::pod(self.set, &template.unwrap_or_else(present), revision.name(), ordinal);
        unknown_fields::attach(&mut pod, "/spec", whole_spec);
        pod
    }
}

pub(super) fn plan(observed: &Observed<'_>) -> Vec<Action> {
    let mut actions = Vec::new();
    if observed.set.is_terminating() {
        return actions;
    }
    // With `OrderedReady`, a step that has to wait ends the plan.
    if create_replicas(observed, &mut actions).is_some()
        && delete_condemned(observed, &mut actions).is_some()
        && observed.is_rolling_update()
        && history::is_stored(observed.update)
    {
        match observed.has_max_unavailable {
            true => update_within_budget(observed, &mut actions),
            false => update_one_by_one(observed, &mut actions),
        }
    }
    actions
}

/// Plans a running pod for every ordinal in range. Returns `None` if the plan must stop here. Upstream:
/// `processReplica`.
fn create_replicas(observed: &Observed<'_>, actions: &mut Vec<Action>) -> Option<()> {
    let (is_ordered, mut creates_left) = (observed.is_ordered(), None);
    for ordinal in observed.range() {
        let Some(pod) = observed.pods.get(&ordinal) else {
            actions.push(Action::Create(ordinal));
            let left =
                creates_left.get_or_insert_with(|| if is_ordered { 1 } else { observed.max_creates() });
            *left -= 1;
            if *left == 0 {
                return None;
            }
            continue;
        };
        if pods::is_finished(pod) {
            if !pod.is_terminating() {
                actions.push(Action::Delete(pod.clone()));
            }
            if is_ordered {
                return None;
            }
            continue;
        }
        if pods::phase(pod) == "Pending" {
            actions.push(Action::Claims(ordinal, pod.clone()));
        }
        if is_ordered && (pod.is_terminating() || !observed.is_available(pod)) {
            return None;
        }
        if !identity::identity_matches(observed.set, pod, ordinal) {
            actions.push(Action::Update(ordinal, pod.clone()));
        }
    }
    Some(())
}

/// Deletes pods out of range, highest ordinal first. Returns `None` if the plan must stop here. Upstream:
/// `processCondemned`.
fn delete_condemned(observed: &Observed<'_>, actions: &mut Vec<Action>) -> Option<()> {
    let condemned = observed.pods.iter().rev().filter(|(ordinal, _)| !observed.range().contains(ordinal));
    let mut by_use: Vec<_> = observed.pods.iter().collect();
    by_use.sort_by_key(|(ordinal, _)| !observed.range().contains(ordinal));
    let first_unhealthy = by_use
        .iter()
        .find(|(_, pod)| pod.is_terminating() || !observed.is_available(pod))
        .map(|(ordinal, _)| **ordinal);
    for (ordinal, pod) in condemned {
        if !observed.is_ordered() {
            if !pod.is_terminating() {
                actions.push(Action::Delete(pod.clone()));
            }
            continue;
        }
        // An unavailable pod is deleted only if it is the first unhealthy one.
        if !pod.is_terminating() && (observed.is_available(pod) || first_unhealthy == Some(*ordinal)) {
            actions.push(Action::Delete(pod.clone()));
        }
        return None;
    }
    Some(())
}

/// Replaces outdated pods from the highest number down to the partition: at once those that are down anyway, and others
/// while fewer than `maxUnavailable` of all pods are down. Upstream: `updateStatefulSetAfterInvariantEstablished`.
fn update_within_budget(observed: &Observed<'_>, actions: &mut Vec<Action>) {
    let range = observed.range();
    let partition_start = range.start.saturating_add(observed.partition().unwrap_or(0));
    let active =
        || observed.pods.iter().filter(|(ordinal, pod)| range.contains(ordinal) && pods::is_active(pod));
    let available = active().filter(|(_, pod)| observed.is_available(pod)).count();
    let mut budget = observed.max_unavailable().saturating_sub(range.len().saturating_sub(available));

    for (ordinal, pod) in active().rev() {
        let cost = usize::from(observed.is_available(pod));
        if *ordinal >= partition_start && identity::revision(pod) != observed.update.name() && cost <= budget
        {
            budget -= cost;
            actions.push(Action::Delete(pod.clone()));
        }
    }
}

/// One pod at a time, from the highest number down to the partition. While one of these is missing or unavailable, no
/// available one is taken; an outdated pod that is down anyway is replaced, so that a rollback repairs it.
fn update_one_by_one(observed: &Observed<'_>, actions: &mut Vec<Action>) {
    let partition_start = observed.start().saturating_add(observed.partition().unwrap_or(0));
    let active = |ordinal: i32| observed.pods.get(&ordinal).filter(|pod| pods::is_active(pod));
    let outdated =
        |ordinal: i32| active(ordinal).filter(|pod| identity::revision(pod) != observed.update.name());
    let ordinals = || (partition_start..observed.range().end).rev();
    let down = ordinals().find(|ordinal| active(*ordinal).is_none_or(|pod| !observed.is_available(pod)));
    let next = match down {
        Some(ordinal) => outdated(ordinal),
        None => ordinals().find_map(outdated),
    };
    actions.extend(next.cloned().map(Action::Delete));
}

/// The status that follows from the pods as they are.
pub(super) fn status(observed: &Observed<'_>, collisions: i32) -> StatefulSetStatus {
    let count = |fits: &dyn Fn(&Pod) -> bool| {
        i32::try_from(observed.pods.values().filter(|pod| fits(pod)).count()).unwrap_or(i32::MAX)
    };
    let of = |revision: &ControllerRevision| {
        count(&|pod| !pod.is_terminating() && identity::revision(pod) == revision.name())
    };
    let (replicas, ready) =
        (count(&|_| true), count(&|pod| pods::phase(pod) == "Running" && pods::is_ready(pod)));
    let updated = of(observed.update);
    let desired = observed.replicas();
    let is_complete = updated == desired && ready == desired && replicas == desired;
    let current = if is_complete { observed.update } else { observed.current };
    let nonzero = |count: i32| (count > 0).then_some(count);
    StatefulSetStatus {
        observed_generation: observed.set.metadata.generation,
        replicas,
        ready_replicas: nonzero(ready),
        available_replicas: Some(count(&|pod| observed.is_available(pod))),
        current_replicas: nonzero(if is_complete { updated } else { of(observed.current) }),
        updated_replicas: nonzero(updated),
        current_revision: Some(current.name().to_owned()),
        update_revision: Some(observed.update.name().to_owned()),
        collision_count: Some(collisions),
        conditions: observed.set.status.as_ref().and_then(|status| status.conditions.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    struct Fixture {
        set: StatefulSet,
        pods: BTreeMap<i32, Arc<Pod>>,
        has_max_unavailable: bool,
    }

    impl Fixture {
        fn new(spec: Value) -> Self {
            let mut whole = json!({"replicas": 3, "selector": {}, "template": {"spec": {"containers": []}}, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {}}});
            whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
            let set = serde_json::from_value(json!({"metadata": {"name": "s", "uid": "s"}, "spec": whole}))
                .unwrap();
            Self { set, pods: BTreeMap::new(), has_max_unavailable: false }
        }

        /// One round: plans, carries out, and makes every pod but `broken` ready.
        fn round(&mut self, update: &str, broken: &str) -> String {
            let revision = |name: &str| {
                serde_json::from_value::<ControllerRevision>(
                    json!({"metadata": {"name": name, "uid": name}, "revision": 1}),
                )
                .unwrap()
            };
            let (current, update) = (revision("old"), revision(update));
            let pods = self.pods.clone();
            let observed = Observed {
                set: &self.set,
                current: &current,
                update: &update,
                pods,
                has_max_unavailable: self.has_max_unavailable,
                now: Timestamp::UNIX_EPOCH,
            };
            let mut steps = Vec::new();
            for action in plan(&observed) {
                match action {
                    Action::Create(ordinal) => {
                        let mut pod = Box::new(observed.new_pod(ordinal));
                        steps.push(format!("+{ordinal}:{}", identity::revision(&Pod::from(&*pod))));
                        let ready = if pod.name() == broken { "False" } else { "True" };
                        let status =
                            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});
                        pod.status = Some(serde_json::from_value(status).unwrap());
                        self.pods.insert(ordinal, Arc::new(Pod::from(&*pod)));
                    }
                    Action::Delete(pod) => {
                        let ordinal = identity::ordinal(&self.set, &pod).unwrap();
                        steps.push(format!("-{ordinal}"));
                        self.pods.remove(&ordinal);
                    }
                    Action::Claims(..) | Action::Update(..) => {}
                }
            }
            steps.join(" ")
        }

        fn rounds(&mut self, update: &str, broken: &str) -> Vec<String> {
            std::iter::from_fn(|| Some(self.round(update, broken)).filter(|steps| !steps.is_empty()))
                .take(20)
                .collect()
        }
    }

    #[test]
    fn pods_are_created_in_order_and_deleted_in_reverse() {
        let mut fixture = Fixture::new(json!({}));
        assert_eq!(fixture.rounds("old", ""), ["+0:old", "+1:old", "+2:old"]);
        assert_eq!(fixture.rounds("new", ""), ["-2", "+2:new", "-1", "+1:new", "-0", "+0:new"]);
        fixture.set.spec.as_mut().unwrap().replicas = Some(1);
        assert_eq!(fixture.rounds("new", ""), ["-2", "-1"]);
    }

    #[test]
    fn an_unready_pod_blocks_the_rest_unless_parallel() {
        assert_eq!(Fixture::new(json!({})).rounds("old", "s-1"), ["+0:old", "+1:old"]);
        let mut fixture = Fixture::new(json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}}));
        assert_eq!(fixture.rounds("old", "s-6"), ["+5:old +6:old +7:old"]);
        fixture.set.spec.as_mut().unwrap().replicas = Some(0);
        assert_eq!(fixture.rounds("old", ""), ["-7 -6 -5"]);
    }

    #[test]
    fn the_largest_parallel_set_is_created_a_part_at_a_time() {
        let claims = vec![json!({"metadata": {"name": "v"}}); 9];
        let spec =
            json!({"podManagementPolicy": "Parallel", "replicas": i32::MAX, "volumeClaimTemplates": claims});
        let mut fixture = Fixture::new(spec);
        assert!(
            fixture.round("old", "").ends_with(" +49:old") && fixture.round("old", "").ends_with(" +99:old")
        );
        assert_eq!(fixture.pods.len(), 100);
    }

    #[test]
    fn a_partition_keeps_the_lower_pods_at_the_old_revision() {
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}});
        let mut fixture = Fixture::new(json!({"updateStrategy": rolling}));
        fixture.rounds("old", "");
        assert_eq!(fixture.rounds("new", ""), ["-2", "+2:new"]);
        fixture.pods.remove(&0);
        assert_eq!(fixture.rounds("new", ""), ["+0:old"]);
    }

    #[test]
    fn an_unready_pod_below_the_partition_does_not_block_a_parallel_rollout() {
        let rolling = json!({"rollingUpdate": {"partition": 1}});
        let mut fixture = Fixture::new(json!({"podManagementPolicy": "Parallel", "updateStrategy": rolling}));
        fixture.rounds("old", "s-0");
        assert_eq!(fixture.rounds("new", ""), ["-2", "+2:new", "-1", "+1:new"]);
    }

    #[test]
    fn a_parallel_rollout_and_its_undo_take_one_pod_down_at_a_time() {
        let mut fixture = Fixture::new(json!({"podManagementPolicy": "Parallel"}));
        fixture.rounds("old", "");
        assert_eq!(fixture.rounds("new", "s-1"), ["-2", "+2:new", "-1", "+1:new"]);
        assert_eq!(fixture.rounds("old", ""), ["-1", "+1:old", "-2", "+2:old"]);
    }

    fn with_max_unavailable(policy: &str, rolling: Value) -> Fixture {
        let spec = json!({"replicas": 5, "podManagementPolicy": policy, "updateStrategy": {"rollingUpdate": rolling}});
        Fixture { has_max_unavailable: true, ..Fixture::new(spec) }
    }

    #[test]
    fn max_unavailable_pods_are_replaced_together() {
        for (policy, rolling, expected) in [
            ("Parallel", json!({"maxUnavailable": 2, "partition": 2}), "-4 -3, +3:new +4:new, -2, +2:new"),
            (
                "Parallel",
                json!({"maxUnavailable": "59%", "partition": 2}),
                "-4 -3, +3:new +4:new, -2, +2:new",
            ),
            ("Parallel", json!({"maxUnavailable": "1%", "partition": 3}), "-4, +4:new, -3, +3:new"),
            ("Parallel", json!({"partition": 3}), "-4, +4:new, -3, +3:new"),
            (
                "OrderedReady",
                json!({"maxUnavailable": 2, "partition": 2}),
                "-4 -3, +3:new, +4:new, -2, +2:new",
            ),
        ] {
            let mut fixture = with_max_unavailable(policy, rolling.clone());
            fixture.rounds("old", "");
            assert_eq!(fixture.rounds("new", "").join(", "), expected, "{policy} {rolling}");
        }
    }

    #[test]
    fn an_unavailable_pod_uses_up_the_budget_but_is_replaced_if_outdated() {
        let mut fixture = with_max_unavailable("Parallel", json!({}));
        fixture.rounds("old", "s-1");
        assert_eq!(fixture.rounds("new", "s-1"), ["-1", "+1:new"]);

        let mut fixture = with_max_unavailable("Parallel", json!({"maxUnavailable": 2}));
        fixture.rounds("old", "s-1");
        assert_eq!(fixture.round("new", ""), "-4 -1");
    }

    #[test]
    fn on_delete_advances_the_current_revision_once_all_pods_are_replaced() {
        let [current, update] =
            ["old", "new"].map(|name| serde_json::from_value(json!({"metadata": {"name": name}})).unwrap());
        let mut fixture = Fixture::new(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}));
        fixture.rounds("old", "");

        for (ordinal, expected) in [(0, "old"), (1, "new")] {
            fixture.pods.remove(&ordinal);
            fixture.rounds("new", "");
            let observed = Observed {
                set: &fixture.set,
                current: &current,
                update: &update,
                pods: fixture.pods.clone(),
                has_max_unavailable: false,
                now: Timestamp::UNIX_EPOCH,
            };
            assert_eq!(status(&observed, 0).current_revision.as_deref(), Some(expected));
        }
    }

    #[test]
    fn the_update_becomes_the_current_revision_when_all_its_pods_are_ready() {
        let [current, update] =
            ["old", "new"].map(|name| serde_json::from_value(json!({"metadata": {"name": name}})).unwrap());
        for (broken, expected) in [("s-2", json!(["old", 2, 1, 2])), ("", json!(["new", 3, 3, 3]))] {
            let mut fixture = Fixture::new(json!({}));
            fixture.rounds("old", "");
            fixture.rounds("new", broken);
            let (set, pods, now) = (&fixture.set, fixture.pods, Timestamp::UNIX_EPOCH);
            let it = status(
                &Observed { set, current: &current, update: &update, pods, has_max_unavailable: false, now },
                0,
            );
            let found =
                json!([it.current_revision, it.current_replicas, it.updated_replicas, it.ready_replicas]);
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_failed_pod_that_is_still_marked_ready_is_not_available() {
        let pod = json!({"metadata": {}, "status": {"phase": "Failed", "conditions": [{"type": "Ready", "status": "True"}]}});
        let pods = [(0, Arc::new(serde_json::from_value(pod).unwrap()))].into();
        let set = &Fixture::new(json!({})).set;
        let current = &ControllerRevision::default();

        let status = status(
            &Observed {
                set,
                current,
                update: current,
                pods,
                has_max_unavailable: false,
                now: Timestamp::UNIX_EPOCH,
            },
            0,
        );
        assert_eq!((status.ready_replicas, status.available_replicas), (None, Some(0)));
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn statuses_are_those_of_the_recording() {
            let recording = Recording::read("statefulset-ordered");
            let revision = &recording.versions::<ControllerRevision>()[0].1;
            let mut seen = 0;
            for (at, set) in recording.versions::<StatefulSet>() {
                let recorded = set.status.clone().unwrap();
                if recorded.observed_generation.is_none() {
                    continue;
                }
                let fits = recording.states::<Pod>(at, 4).into_iter().any(|pods| {
                    let pods =
                        pods.into_iter().map(|pod| (identity::ordinal(&set, &pod).unwrap(), pod)).collect();
                    let observed = Observed {
                        set: &set,
                        current: revision,
                        update: revision,
                        pods,
                        has_max_unavailable: false,
                        now: Timestamp::now(),
                    };
                    status(&observed, 0) == recorded
                });
                assert!(fits, "no state of the pods explains {recorded:?}");
                seen += 1;
            }
            assert!(seen > 5);
        }
    }
}
