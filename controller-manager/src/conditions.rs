//! Lists of `metav1.Condition`. Upstream: `meta.SetStatusCondition`.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

pub(crate) fn new(kind: &str, holds: bool, reason: &str, message: &str, now: Timestamp) -> Condition {
    Condition {
        type_: kind.to_owned(),
        status: if holds { "True" } else { "False" }.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: None,
        last_transition_time: now.into(),
    }
}

pub(crate) fn find<'a>(conditions: &'a Option<Vec<Condition>>, kind: &str) -> Option<&'a Condition> {
    conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// Adds or replaces a condition. Its transition time changes only with its status.
pub(crate) fn set(conditions: &mut Option<Vec<Condition>>, mut new: Condition) {
    let conditions = conditions.get_or_insert_default();
    let Some(known) = conditions.iter_mut().find(|known| known.type_ == new.type_) else {
        return conditions.push(new);
    };

    if known.status == new.status {
        new.last_transition_time = known.last_transition_time.clone();
    }
    *known = new;
}
