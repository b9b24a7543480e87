//! The status of a template's Placement. Pure functions.

use client::Object;

use super::decision::{Decision, Slot};
use crate::kinds::{Id, Kind};
use crate::resources::{ClusterStatus, Condition, PlacementStatus, State, Subject};

/// The Placement's status, without a transition time. `None` for an unplaced object that is no workload.
pub(super) fn placement(id: &Id, decision: &Decision) -> Option<PlacementStatus> {
    let (kind, slots) = (id.kind(), &decision.slots);
    let policy = decision.policy.as_ref().or(slots.values().next().and_then(|slot| slot.policy.as_ref()));
    if policy.is_none() && slots.is_empty() && kind.pod_spec.is_none() {
        return None;
    }
    let clusters: Vec<_> = slots.iter().map(|(name, slot)| cluster(kind, name, slot)).collect();
    let count =
        |of: fn(&ClusterStatus) -> Option<u32>| clusters.iter().filter_map(of).map(u64::from).sum::<u64>();
    let (ready, wanted) = match decision.template.content.replicas {
        Some(total) if decision.is_divided || slots.is_empty() => {
            (count(|one| one.ready_replicas), total.into())
        }
        _ if kind.has_rollout() => (count(|one| one.ready_replicas), count(|one| one.replicas)),
        _ => (count(|one| Some((one.state == State::Applied).into())), slots.len() as u64),
    };
    let summary = clusters.iter().map(|one| match (one.state, one.ready_replicas.zip(one.replicas)) {
        (State::Applied | State::Surplus, Some((ready, wanted))) => format!("{}={ready}/{wanted}", one.name),
        (State::Applied, None) => one.name.clone(),
        (state, _) => format!("{}={state:?}", one.name),
    });
    let (reason, message) = match policy {
        None if slots.is_empty() => {
            ("NoPolicy", "no PlacementPolicy selects it, so it runs nowhere".to_owned())
        }
        _ => policy
            .and_then(|policy| policy.error.clone())
            .map_or_else(|| ready_reason(decision, &clusters), |why| ("InvalidPolicy", why)),
    };
    Some(PlacementStatus {
        resource: Subject {
            kind: kind.to_string(),
            name: id.name.clone(),
            generation: decision.template.generation,
        },
        policy: policy.map(|policy| policy.object.name().to_owned()),
        summary: summary.collect::<Vec<_>>().join(","),
        ready: format!("{ready}/{wanted}"),
        divided: decision.is_divided,
        conditions: vec![Condition::new("Ready", Some(reason == "Ready"), reason, message)],
        clusters,
    })
}

fn cluster(kind: &Kind, name: &str, slot: &Slot) -> ClusterStatus {
    let running = slot.copy.as_ref().filter(|_| kind.has_rollout()).map(|copy| copy.running);
    let (state, message) = match slot.copy.as_ref().and_then(|copy| copy.succeeded) {
        Some(false) if is_sent(slot) => (State::Failed, Some(format!("the {kind} has failed"))),
        _ => slot.progress.clone(),
    };
    let replicas = if kind.is_divisible() { slot.share } else { running.map(|running| running.wanted) };
    ClusterStatus {
        name: name.to_owned(),
        replicas,
        ready_replicas: running.map(|it| it.ready),
        state,
        message,
    }
}

/// The reason and the message of the condition `Ready`. A lost member that has given up its share is no concern.
fn ready_reason(decision: &Decision, clusters: &[ClusterStatus]) -> (&'static str, String) {
    if decision.slots.values().all(|slot| slot.is_surplus && slot.share == Some(0)) {
        return ("NoClusters", "the policy selects no member".to_owned());
    }
    let problems = [
        (State::Conflict, "Conflict"),
        (State::Failed, "Failed"),
        (State::Lost, "Lost"),
        (State::Pending, "Pending"),
    ];
    for (state, reason) in problems {
        let concerns =
            |one: &&ClusterStatus| one.state == state && (state != State::Lost || one.replicas != Some(0));
        if let Some(one) = clusters.iter().find(concerns) {
            return (
                reason,
                format!("{}: {}", one.name, one.message.clone().unwrap_or_else(|| reason.to_lowercase())),
            );
        }
    }
    let is_behind = |(one, slot): &(&ClusterStatus, &Slot)| {
        let is_short = one.ready_replicas < one.replicas;
        slot.copy.as_ref().is_some_and(|copy| is_short || !copy.running.is_current)
    };
    match clusters.iter().zip(decision.slots.values()).find(is_behind) {
        Some((one, _)) => ("Progressing", format!("{}: not all replicas are ready", one.name)),
        None => ("Ready", String::new()),
    }
}

pub(super) fn is_sent(slot: &Slot) -> bool {
    matches!(slot.progress.0, State::Applied | State::Surplus)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jiff::Timestamp;
    use serde_json::json;

    use super::super::aggregate;
    use super::super::copy::MemberCopy;
    use super::super::decision::tests::decided;
    use super::*;
    use crate::kinds::{CONFIG_MAP, DEPLOYMENT};
    use crate::replicas::Running;

    /// 4 replicas over `a` and `b`, each given as state, share and ready replicas.
    fn divided(members: [(State, u32, u32); 2]) -> Decision {
        let policy = json!({"replicas": {"strategy": "Weighted"}, "clusters": {"names": ["a", "b"]}});
        let mut decision = decided(DEPLOYMENT, Some(policy), None);
        for (slot, (state, share, ready)) in decision.slots.values_mut().zip(members) {
            let running = Running { wanted: share, ready, is_current: true };
            let copy = MemberCopy {
                running,
                status: json!({"readyReplicas": ready}).to_string().into(),
                ..MemberCopy::default()
            };
            slot.copy = (state != State::Lost).then(|| Arc::new(copy));
            (slot.progress.0, slot.share, slot.is_surplus, slot.is_known) = (state, Some(share), false, true);
        }
        decision
    }

    #[test]
    fn a_placement_names_the_worst_state_and_the_template_sums_reachable_members() {
        use State::{Applied, Conflict, Lost, Pending};
        for (members, expected, observed) in [
            ([(Applied, 2, 2), (Applied, 2, 2)], "a=2/2,b=2/2 4/4 Ready", true),
            ([(Applied, 2, 2), (Applied, 2, 1)], "a=2/2,b=1/2 3/4 Progressing", true),
            ([(Applied, 2, 2), (Lost, 2, 0)], "a=2/2,b=Lost 2/4 Lost", true),
            ([(Applied, 4, 4), (Lost, 0, 0)], "a=4/4,b=Lost 4/4 Ready", true),
            ([(Pending, 2, 1), (Conflict, 2, 0)], "a=Pending,b=Conflict 1/4 Conflict", false),
        ] {
            let decision = divided(members);
            let status = placement(&Id::new(DEPLOYMENT, "n", "x"), &decision).unwrap();
            assert_eq!(
                format!("{} {} {}", status.summary, status.ready, status.conditions[0].reason),
                expected
            );
            let changes = aggregate::patch(DEPLOYMENT, &decision, Timestamp::UNIX_EPOCH).unwrap();
            assert_eq!(changes["readyReplicas"], members[0].2 + members[1].2, "{expected}");
            assert_eq!(changes.get("observedGeneration"), observed.then_some(&json!(7)), "{expected}");
        }
    }

    #[test]
    fn only_a_workload_says_that_no_policy_selects_it() {
        let reason = |kind| {
            Some(
                placement(&Id::new(kind, "n", "x"), &decided(kind, None, None))?.conditions[0].reason.clone(),
            )
        };
        assert_eq!([reason(DEPLOYMENT), reason(CONFIG_MAP)], [Some("NoPolicy".to_owned()), None]);
    }
}
