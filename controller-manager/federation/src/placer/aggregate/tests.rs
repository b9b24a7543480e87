//! Two members' statuses in, the template's out. What counts as done is from kstatus and `kubectl rollout status`.

use std::sync::Arc;

use super::*;
use crate::kinds::{DEPLOYMENT, Id, REPLICA_SET, REPLICATION_CONTROLLER, STATEFUL_SET};
use crate::names::{TEMPLATE_ANNOTATION, TEMPLATE_UID_ANNOTATION};
use crate::placer::decision::tests::decided;
use crate::store::Item;

/// A duplicated template of generation 7 with 4 replicas. Each copy has generation 2, its replicas and its status.
fn duplicated(kind: &'static Kind, template_uid: &str, copies: [(u32, Value); 2]) -> Decision {
    let id = Id::new(kind, "n", "x");
    let mut decision = decided(kind, Some(json!({"clusters": {"names": ["a", "b"]}})), None);
    for (slot, (replicas, status)) in decision.slots.values_mut().zip(copies) {
        let annotations = json!({TEMPLATE_ANNOTATION: id.to_string(), TEMPLATE_UID_ANNOTATION: template_uid});
        let metadata =
            json!({"uid": "c", "resourceVersion": "2", "generation": 2, "annotations": annotations});
        let copy = json!({"metadata": metadata, "spec": {"replicas": replicas}, "status": status});
        slot.copy = MemberCopy::read(&id, &copy.to_string().into()).map(Arc::new);
        (slot.progress.0, slot.is_known) = (State::Applied, true);
    }
    decision
}

/// The template's status. Checks that writing it leaves nothing more to write.
fn status(kind: &'static Kind, copies: [(u32, Value); 2]) -> Value {
    let mut decision = duplicated(kind, "u", copies);
    let status = api::patch::merge(&json!({}), &patch(kind, &decision, Timestamp::UNIX_EPOCH).unwrap());
    Arc::get_mut(&mut decision.template).unwrap().status = status.clone();
    assert_eq!(patch(kind, &decision, Timestamp::MAX), None);
    status
}

fn with(name: &str, holds: &str, reason: &str) -> Value {
    json!({"observedGeneration": 2, "conditions": [{"type": name, "status": holds, "reason": reason, "message": "why"}]})
}

#[test]
fn duplicated_replicas_are_done_only_when_every_member_is() {
    let pods = |[all, updated, available]: [u32; 3]| json!({"observedGeneration": 2, "replicas": all, "updatedReplicas": updated, "availableReplicas": available});
    for (other, expected, reason) in [
        ((4, pods([4, 4, 4])), [4, 4, 4], "NewReplicaSetAvailable"),
        ((4, pods([5, 1, 4])), [5, 1, 4], "ReplicaSetUpdated"),
        ((1, pods([1, 1, 1])), [4, 4, 4], "NewReplicaSetAvailable"),
        ((9, pods([9, 9, 8])), [4, 4, 3], "ReplicaSetUpdated"),
        ((0, pods([0, 0, 0])), [4, 4, 4], "NewReplicaSetAvailable"),
        (
            (4, with("Progressing", "False", "ProgressDeadlineExceeded")),
            [4, 0, 0],
            "ProgressDeadlineExceeded",
        ),
    ] {
        let status = status(DEPLOYMENT, [(4, pods([4, 4, 4])), other]);
        assert_eq!(
            ["replicas", "updatedReplicas", "availableReplicas"].map(|it| count(&status, it)),
            expected
        );
        assert_eq!(condition(&status, "Progressing")["reason"], reason);
    }
}

#[test]
fn one_members_success_hides_nothing_of_the_other() {
    let phase = |phase: &str| json!({"phase": phase});
    let (complete, ready) = (with("Complete", "True", ""), with("Ready", "True", ""));
    let last = |time: &str| json!({"lastSuccessfulTime": time});
    let address = |ip: &str| json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
    let running = json!({"phase": "Running", "conditions": ready["conditions"]});
    let route = |holds| json!({"parents": [with("Accepted", holds, "")]});
    for (kind, a, b, pointer, expected) in [
        (SERVICE_EXPORT, route("True"), route("False"), "/parents/0/conditions/0/status", json!("False")),
        (JOB, complete.clone(), json!({"active": 1}), "/conditions", json!([])),
        (JOB, json!({"succeeded": 1}), json!({"active": 1}), "/succeeded", json!(0)),
        (JOB, complete.clone(), with("Failed", "True", ""), "/conditions/1/message", json!("b: why")),
        (JOB, complete.clone(), complete, "/conditions/1/type", json!("Complete")),
        (POD, phase("Failed"), phase("Running"), "/phase", json!("Running")),
        (POD, phase("Failed"), running, "/conditions/0/status", json!("False")),
        (POD, phase("Succeeded"), phase("Failed"), "/phase", json!("Failed")),
        (CRON_JOB, last("2002"), last("2001"), "/lastSuccessfulTime", json!("2001")),
        (CLAIM, phase("Pending"), phase("Bound"), "/phase", json!("Bound")),
        (CLAIM, phase("Bound"), phase("Lost"), "/phase", json!("Lost")),
        (BUDGET, json!({"expectedPods": 1}), json!({"expectedPods": 2}), "/expectedPods", json!(3)),
        (INGRESS, address("::1"), address("::2"), "/loadBalancer/ingress/1", json!({"ip": "::2"})),
        (SERVICE, address("::1"), json!({}), "/loadBalancer/ingress/0/ipMode", json!("Proxy")),
        (SERVICE_EXPORT, ready.clone(), with("Ready", "False", ""), "/conditions/0/status", json!("False")),
        (SERVICE_EXPORT, ready.clone(), json!({"observedGeneration": 1}), "/observedGeneration", json!(6)),
        (SERVICE_EXPORT, ready.clone(), ready, "/observedGeneration", json!(7)),
    ] {
        assert_eq!(status(kind, [(0, a), (0, b)]).pointer(pointer), Some(&expected), "{kind} {pointer}");
    }
}

#[test]
fn a_hook_does_not_inherit_its_predecessors_result() {
    let decision = duplicated(JOB, "earlier", [0, 0].map(|none| (none, with("Complete", "True", ""))));
    assert_eq!(patch(JOB, &decision, Timestamp::UNIX_EPOCH), None);
}

#[test]
fn lost_members_do_not_count_as_done() {
    for (kind, lost, field, expected) in
        [(JOB, 1, "succeeded", 1), (DAEMON_SET, 2, "desiredNumberScheduled", 3)]
    {
        let mut decision =
            duplicated(kind, "u", [0, 0].map(|none| (none, json!({"succeeded": 2, "active": 1}))));
        Arc::get_mut(&mut decision.template).unwrap().status = json!({field: expected});
        decision.slots.values_mut().take(lost).for_each(|slot| slot.progress.0 = State::Lost);
        assert_eq!(patch(kind, &decision, Timestamp::UNIX_EPOCH).unwrap()[field], expected, "{kind}");
    }
}

#[test]
fn a_rejected_update_ends_readiness_and_a_pending_one_changes_nothing() {
    let mut decision = duplicated(SERVICE_EXPORT, "u", [0, 0].map(|none| (none, with("Ready", "True", ""))));
    let unready =
        json!({"type": "Ready", "status": "False", "reason": "FailedPlacement", "message": "b: no"});
    let rejected = json!({"observedGeneration": 6, "conditions": [unready]});
    for (state, expected) in [(State::Pending, None), (State::Failed, Some(rejected))] {
        decision.slots.get_mut("b").unwrap().progress = (state, Some("no".into()));
        assert_eq!(patch(SERVICE_EXPORT, &decision, Timestamp::UNIX_EPOCH), expected);
    }
}

#[test]
fn a_rejection_withholds_the_first_address_and_the_binding() {
    let address = json!({"loadBalancer": {"ingress": [{"ip": "::1"}]}});
    for (kind, old, reported) in [
        (INGRESS, json!({"loadBalancer": {"ingress": []}}), address),
        (CLAIM, json!({"phase": "Pending"}), json!({"phase": "Bound"})),
    ] {
        let mut decision = duplicated(kind, "u", [(0, reported), (0, json!({}))]);
        Arc::get_mut(&mut decision.template).unwrap().status = old;
        assert!(patch(kind, &decision, Timestamp::UNIX_EPOCH).is_some());
        decision.slots.get_mut("b").unwrap().progress = (State::Failed, Some("no".into()));
        assert_eq!(patch(kind, &decision, Timestamp::UNIX_EPOCH), None, "{kind}");
    }
}

#[test]
fn a_rejected_generation_is_observed_only_while_a_condition_tells_clients_of_the_failure() {
    let pods = json!({"observedGeneration": 2, "replicas": 4, "updatedReplicas": 4, "availableReplicas": 4});
    for (kind, expected) in [
        (REPLICA_SET, [7, 7, 7, 6, 7]),
        (REPLICATION_CONTROLLER, [7, 7, 7, 6, 7]),
        (DEPLOYMENT, [0, 0, 7, 6, 7]),
        (STATEFUL_SET, [0, 0, 0, 0, 7]),
    ] {
        let mut decision = duplicated(kind, "u", [4, 4].map(|replicas| (replicas, pods.clone())));
        Arc::get_mut(&mut decision.template).unwrap().progress_deadline = Some(600);
        let steps = [
            (0, State::Failed),
            (599, State::Failed),
            (600, State::Failed),
            (601, State::Pending),
            (602, State::Applied),
        ];
        let statuses = steps.map(|(second, state)| {
            decision.slots.get_mut("b").unwrap().progress = (state, Some("no".into()));
            let change = patch(kind, &decision, Timestamp::from_second(second).unwrap());
            let status = &mut Arc::get_mut(&mut decision.template).unwrap().status;
            *status = api::patch::merge(status, &change.unwrap_or(json!({})));
            status.clone()
        });
        assert_eq!(statuses.each_ref().map(|it| count(it, "observedGeneration")), expected, "{kind}");
        let overdue = &statuses[2];
        assert_eq!(condition(overdue, "ReplicaFailure")["message"], "b: no");
        assert_eq!(
            condition(overdue, "Progressing")["reason"] == "ProgressDeadlineExceeded",
            kind == DEPLOYMENT
        );
        assert_eq!(count(overdue, "updatedReplicas"), 0);
    }
}

#[test]
fn a_duplicate_with_other_replicas_is_done_when_it_reaches_the_partition() {
    let add =
        r#"[{"op": "add", "path": "/spec/updateStrategy", "value": {"rollingUpdate": {"partition": 2}}}]"#;
    for (other, is_done) in [((3, 0), false), ((3, 1), true), ((8, 5), false), ((8, 6), true)] {
        let copies = [(4, 2), other]
            .map(|(replicas, updated)| (replicas, json!({"updatedReplicas": updated, "replicas": replicas})));
        let mut decision = duplicated(STATEFUL_SET, "u", copies);
        let content = &mut Arc::get_mut(&mut decision.template).unwrap().content;
        *content = content.patched(&Id::new(STATEFUL_SET, "n", "x"), &[(0, add)], None).result.unwrap();
        let status = patch(STATEFUL_SET, &decision, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(count(&status, "updatedReplicas") >= 2, is_done, "{other:?}");
    }
}
