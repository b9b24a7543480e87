//! Holds back a new copy until its namespace's ResourceQuotas and LimitRanges are in force in the member. They act only
//! at admission, so whatever came before them would escape them.

use super::decision::{Decision, Progress, Slot};
use super::hub::Hub;
use super::index::DecisionIndex;
use super::pending;
use crate::kinds::{Id, LIMITS};
use crate::resources::State;

/// Why a template's copy cannot be created in a member yet, if so.
pub(super) fn blocker(hub: &Hub, index: &DecisionIndex, id: &Id, member: &str) -> Option<Progress> {
    if id.kind().is_limit() {
        return None;
    }
    let Some(limits) = list(hub, &id.namespace) else {
        return Some(pending("the hub has not listed its ResourceQuotas and LimitRanges"));
    };
    limits.iter().find_map(|limit| {
        let decision = index.decisions.get(limit);
        let slot = decision.and_then(|decision| decision.slots.get(member));
        let copy = slot.and_then(|slot| slot.copy.as_ref());
        if copy.is_some_and(|copy| !copy.is_uncounted) || decision.is_some_and(|it| is_optional(it, member)) {
            return None;
        }
        let (state, why) =
            slot.filter(|slot| is_rejected(slot)).map(|slot| slot.progress.clone()).unwrap_or_default();
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        Some((state, Some(format!("waits for {} {}{why}", limit.kind(), limit.name))))
    })
}

fn list(hub: &Hub, namespace: &str) -> Option<Vec<Id>> {
    let mut limits = Vec::new();
    for name in LIMITS {
        for kind in hub.catalog.matching(name, Some(""))? {
            limits.extend(hub.templates.list(kind, namespace)?);
        }
    }
    Some(limits)
}

/// Whether a limit's author leaves it to policies, which omit the member; or it is the hub's alone, since no policy
/// selects it and no member takes it.
fn is_optional(limit: &Decision, member: &str) -> bool {
    if !limit.slots.contains_key(member) {
        return limit.template.allows_overrides;
    }
    limit.policy.is_none() && limit.slots.values().all(is_rejected)
}

fn is_rejected(slot: &Slot) -> bool {
    slot.copy.is_none() && matches!(slot.progress.0, State::Failed | State::Conflict)
}
