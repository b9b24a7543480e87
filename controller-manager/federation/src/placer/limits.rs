//! Holds back a new copy until its namespace's mandatory limits are in force in the member. Limits act only at
//! admission, so whatever came before them would escape them.

use super::decision::Progress;
use super::hub::Hub;
use super::index::DecisionIndex;
use super::pending;
use crate::kinds::{Id, LIMITS};

/// Why a template's copy cannot be created in a member yet, if so.
pub(super) fn blocker(hub: &Hub, index: &DecisionIndex, id: &Id, member: &str) -> Option<Progress> {
    if id.kind().is_limit() {
        return None;
    }
    let Some(limits) = list(hub, &id.namespace) else {
        return Some(pending("the hub has not listed its ResourceQuotas and LimitRanges"));
    };
    let is_mandatory = |limit: &&Id| hub.template(limit).is_some_and(|template| template.is_mandatory);
    limits.iter().filter(is_mandatory).find_map(|limit| {
        let slot = index.decisions.get(limit).and_then(|decision| decision.slots.get(member));
        if slot.and_then(|slot| slot.copy.as_ref()).is_some_and(|copy| !copy.is_uncounted) {
            return None;
        }
        let (state, why) = slot.map(|slot| slot.progress.clone()).unwrap_or_default();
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
