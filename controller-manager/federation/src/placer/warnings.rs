//! Warning events on templates that are placed nowhere, or that a member does not take or keeps without a policy.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{EventType, Next, Recorder};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::decision::Decision;
use crate::kinds::Id;
use crate::names::HUB_ONLY_ANNOTATION;
use crate::resources::State;
use crate::template::hash;
use crate::{events, policy};

/// A template's policy, or the workload that refers to it, may be applied this much later without a warning.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// A lasting warning is repeated before its event expires.
const REPEAT_PERIOD: Duration = Duration::from_secs(30 * 60);

/// For each template with a warning, the warning's hash and when it is next due.
#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeMap<Id, (u64, Instant)>>);

impl Warnings {
    /// Records the template's warning if it is due. `decision` is `None` if the template is gone.
    pub(super) fn record(&self, recorder: &Recorder, id: &Id, decision: Option<&Decision>) -> Next {
        let (mut all, now) = (self.0.lock(), Instant::now());
        let before = all.remove(id);
        let Some((uid, (reason, message))) =
            decision.and_then(|it| Some((&it.template.uid, warning(id, it)?)))
        else {
            return Next::Wait;
        };
        let key = hash(&(uid, &message));
        let mut due = before.filter(|(known, _)| *known == key).map_or(now + GRACE_PERIOD, |(_, due)| due);
        if due <= now {
            recorder.event(events::reference(id, Some(uid.clone())), EventType::Warning, reason, message);
            due = now + REPEAT_PERIOD;
        }
        all.insert(id.clone(), (key, due));
        // The periodic resync brings the repetitions.
        if due <= now + GRACE_PERIOD { Next::After(due - now) } else { Next::Wait }
    }
}

fn warning(id: &Id, decision: &Decision) -> Option<(&'static str, String)> {
    if decision.slots.is_empty() && !policy::is_helm_release(id) {
        let message = match decision.policy {
            Some(_) => "its PlacementPolicy selects no member".to_owned(),
            None => format!(
                "no PlacementPolicy selects it, so it is sent to no member: add {{kind: {}}} to a policy's \
                 resources, or annotate it with {HUB_ONLY_ANNOTATION}=true",
                id.kind().name
            ),
        };
        return Some(("NotPlaced", message));
    }
    let retained = decision.slots.iter().find_map(|(name, slot)| match &slot.notice {
        Some((State::Applied, Some(why))) => Some(("CopyRetained", format!("{name}: {why}"))),
        _ => None,
    });
    let skipped =
        decision.slots.iter().filter(|(_, slot)| slot.is_update_skipped).find_map(|(name, slot)| {
            let why = slot.progress.1.as_ref()?;
            Some(("UpdateSkipped", format!("{name}: {why}")))
        });
    rejection(decision).map(|message| ("FailedPlacement", message)).or(skipped).or(retained)
}

/// The first member that does not take the template, and why.
pub(super) fn rejection(decision: &Decision) -> Option<String> {
    decision.slots.iter().find_map(|(name, slot)| match &slot.progress {
        (State::Conflict | State::Failed, Some(why)) => Some(format!("{name}: {why}")),
        _ => None,
    })
}
