//! A template's own status, made from those of its copies so that kubectl, Helm (kstatus) and Argo CD judge it as
//! they would judge the copies. Pure functions. Karmada's counterpart is `AggregateStatus`.

mod batch;
mod mirror;
mod resources;
#[cfg(test)]
mod tests;
mod workloads;

use api::json::JsonExt;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::copy::MemberCopy;
use super::decision::Decision;
use super::status::is_sent;
use crate::kinds::{BUDGET, CLAIM, CRON_JOB, DAEMON_SET, INGRESS, JOB, Kind, POD, SERVICE, SERVICE_EXPORT};
use crate::resources::State;

/// The merge patch for the template's status; `None` if it is up to date, or a member has not been read yet. The
/// patch has unchanged fields too, so that a stale cache cannot pair a new generation with old counts.
pub(super) fn patch(kind: &Kind, decision: &Decision, now: Timestamp) -> Option<Value> {
    if kind.runs_once() && decision.template.has_ended() || !decision.slots.values().all(|slot| slot.is_known)
    {
        return None;
    }
    let members = Members::new(kind, decision, now);
    let mut status = match kind {
        _ if kind.is_divisible() => workloads::replicated(kind, &members),
        DAEMON_SET => workloads::daemon_set(&members),
        JOB => batch::job(&members),
        CRON_JOB => batch::cron_job(&members),
        POD => batch::pod(&members)?,
        SERVICE => resources::service(&members),
        INGRESS => resources::ingress(&members),
        CLAIM => resources::claim(&members)?,
        BUDGET => resources::budget(&members),
        _ if is_mirrored(kind) => return mirror::patch(&members),
        _ => return None,
    };
    if (kind.has_rollout() || kind == BUDGET) && members.have_observed() {
        status["observedGeneration"] = decision.template.generation.into();
    }
    differs(members.old(), &status).then_some(status)
}

/// Whether the template shows one member's status whole. The hub's admission and scheduler would act on that of a
/// quota or a ResourceClaim.
pub(super) fn is_mirrored(kind: &Kind) -> bool {
    kind == SERVICE_EXPORT || kind.is_discovered && !["", "resource.k8s.io"].contains(&kind.group)
}

/// What the members say of one template.
struct Members<'a> {
    decision: &'a Decision,
    /// One for each member that the template is placed in and that is not lost.
    reports: Vec<Report<'a>>,
    now: String,
}

struct Report<'a> {
    member: &'a str,
    copy: Option<&'a MemberCopy>,
    /// Null without a copy.
    status: Value,
    /// Whether the copy is of the current template.
    is_sent: bool,
    /// Whether the member does not take the current template.
    is_rejected: bool,
}

impl Report<'_> {
    fn count(&self, field: &str) -> u64 {
        // Such a copy's pods are updated only to an earlier template.
        if self.is_rejected && field.starts_with("updated") { 0 } else { count(&self.status, field) }
    }

    fn condition(&self, name: &str) -> &Value {
        condition(&self.status, name)
    }

    fn holds(&self, name: &str) -> bool {
        self.condition(name)["status"] == "True"
    }

    /// Whether the status is about the current template.
    fn has_observed(&self) -> bool {
        self.is_sent
            && self.copy.is_some_and(|copy| self.status["observedGeneration"].as_i64() >= copy.generation)
    }
}

impl<'a> Members<'a> {
    fn new(kind: &Kind, decision: &'a Decision, now: Timestamp) -> Self {
        // A hook that is created again has not run just because its predecessor has.
        let is_own = |copy: &&MemberCopy| !kind.runs_once() || copy.template_uid == decision.template.uid;
        let reachable = decision.slots.iter().filter(|(_, slot)| slot.progress.0 != State::Lost);
        let reports = reachable.map(|(member, slot)| {
            let copy = slot.copy.as_deref().filter(is_own);
            let status = copy.and_then(|copy| serde_json::from_str(&copy.status).ok()).unwrap_or_default();
            let is_rejected = matches!(slot.progress.0, State::Conflict | State::Failed);
            Report { member, copy, status, is_sent: is_sent(slot), is_rejected }
        });
        Self { decision, reports: reports.collect(), now: now.strftime("%FT%TZ").to_string() }
    }

    fn old(&self) -> &Value {
        &self.decision.template.status
    }

    /// Whether there are reachable members, and all pass the test.
    fn all(&self, test: impl Fn(&Report<'a>) -> bool) -> bool {
        !self.reports.is_empty() && self.reports.iter().all(test)
    }

    fn any_lost(&self) -> bool {
        self.reports.len() < self.decision.slots.len()
    }

    fn have_observed(&self) -> bool {
        self.all(Report::has_observed)
    }

    fn counts(&self, field: &str) -> impl Iterator<Item = u64> {
        self.reports.iter().map(move |report| report.count(field))
    }

    fn sums(&self, fields: &[&str]) -> Value {
        fields.iter().map(|field| (*field, self.counts(field).sum::<u64>().min(MAX_COUNT))).collect()
    }

    /// A condition, which keeps its transition time while its status stays the same.
    fn condition(&self, name: &str, status: &str, reason: &str, message: &str) -> Value {
        let old = condition(self.old(), name);
        let since =
            old["lastTransitionTime"].as_str().filter(|_| old["status"] == status).unwrap_or(&self.now);
        json!({"type": name, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
    }

    /// A member's condition, with the member's name before the message.
    fn quote(&self, report: &Report<'_>, name: &str) -> Value {
        let [status, reason, message] =
            ["status", "reason", "message"].map(|field| report.condition(name)[field].str());
        self.condition(name, status, reason, &format!("{}: {message}", report.member))
    }
}

/// The API's counts have 32 bits.
const MAX_COUNT: u64 = i32::MAX as u64;

fn count(status: &Value, field: &str) -> u64 {
    status[field].as_u64().unwrap_or(0).min(MAX_COUNT)
}

fn condition<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["conditions"].items().iter().find(|one| one["type"] == name).unwrap_or(&Value::Null)
}

/// Whether a patch changes the status of a built-in kind, from which the API server omits zero values.
fn differs(old: &Value, patch: &Value) -> bool {
    match patch {
        Value::Object(fields) => fields.iter().any(|(key, value)| differs(&old[key], value)),
        Value::Array(items) => {
            let mut pairs = old.items().iter().zip(items);
            items.len() != old.items().len() || pairs.any(|(old, new)| differs(old, new) || differs(new, old))
        }
        _ => old != patch && !(old.is_null() && (*patch == 0 || *patch == "")),
    }
}
