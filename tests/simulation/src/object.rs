//! Accessors for JSON objects. The invariants share no predicate with the controllers that they check.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::clock::Clock;

/// Accessors for an object's fields. Absent fields read as empty or zero.
pub(crate) trait Fields {
    fn value(&self) -> &Value;

    fn text(&self) -> &str {
        self.value().as_str().unwrap_or_default()
    }

    fn number(&self) -> usize {
        self.value().as_u64().unwrap_or_default() as usize
    }

    fn items(&self) -> &[Value] {
        self.value().as_array().map_or(&[], Vec::as_slice)
    }

    fn meta(&self, field: &str) -> &Value {
        &self.value()["metadata"][field]
    }

    fn spec(&self, field: &str) -> &Value {
        &self.value()["spec"][field]
    }

    fn status(&self, field: &str) -> &Value {
        &self.value()["status"][field]
    }

    fn kind(&self) -> &str {
        self.value()["kind"].text()
    }

    fn name(&self) -> &str {
        self.meta("name").text()
    }

    fn namespace(&self) -> &str {
        self.meta("namespace").text()
    }

    fn uid(&self) -> &str {
        self.meta("uid").text()
    }

    fn label(&self, name: &str) -> &str {
        self.meta("labels")[name].text()
    }

    /// Names the object, as in `Pod web-0`.
    fn title(&self) -> String {
        format!("{} {}", self.kind(), self.name())
    }

    fn owners(&self) -> &[Value] {
        self.meta("ownerReferences").items()
    }

    fn is_owned_by(&self, owner: &Value) -> bool {
        self.owners().iter().any(|reference| reference["uid"] == owner.uid())
    }

    fn has_finalizer(&self, finalizer: &str) -> bool {
        self.meta("finalizers").items().iter().any(|one| one == finalizer)
    }

    fn is_terminating(&self) -> bool {
        !self.meta("deletionTimestamp").is_null()
    }

    /// The condition of this type, if it is true.
    fn condition(&self, kind: &str) -> Option<&Value> {
        self.status("conditions").items().iter().find(|one| one["type"] == kind && one["status"] == "True")
    }

    /// Whether a pod has reached a terminal phase.
    fn is_finished(&self) -> bool {
        matches!(self.status("phase").text(), "Succeeded" | "Failed")
    }

    /// Whether a pod has been ready for `min_ready_seconds`.
    fn is_available(&self, min_ready_seconds: usize) -> bool {
        self.available_in(min_ready_seconds).is_some_and(|wait| wait.is_zero())
    }

    /// The true time until a pod has been ready for `min_ready_seconds`, by its condition; `None` if it is not ready.
    fn available_in(&self, min_ready_seconds: usize) -> Option<Duration> {
        let ready = self.condition("Ready").filter(|_| !self.is_terminating())?;
        if min_ready_seconds == 0 {
            return Some(Duration::ZERO);
        }

        let since: Timestamp =
            ready["lastTransitionTime"].text().parse().expect("the server stores valid times");
        let end = since + SignedDuration::from_secs(min_ready_seconds as i64);
        Some(end.duration_since(Clock::default().now()).try_into().unwrap_or_default())
    }

    /// The first image of a pod or a pod template.
    fn image(&self) -> &str {
        self.spec("containers")[0]["image"].text()
    }
}

impl Fields for Value {
    fn value(&self) -> &Value {
        self
    }
}

/// The time `seconds` from now, in the format of object metadata.
pub(crate) fn time_in(seconds: i64) -> Value {
    let time = Timestamp::from_second(Timestamp::now().as_second() + seconds);
    time.expect("a grace period is short").to_string().into()
}

/// Sets a field of a map; null or an empty list removes it, as decoding would.
pub(crate) fn set(map: &mut Value, field: &str, value: Value) {
    if !value.is_null() && !value.as_array().is_some_and(Vec::is_empty) {
        map[field] = value;
    } else if let Some(map) = map.as_object_mut() {
        map.remove(field);
    }
}

/// Replaces a pod's condition of this type.
pub(crate) fn set_condition(pod: &mut Value, kind: &str, status: &str, clock: Clock) {
    let mut conditions = pod.status("conditions").items().to_vec();
    conditions.retain(|condition| condition["type"] != kind);
    conditions.push(serde_json::json!({
        "type": kind, "status": status, "lastProbeTime": null, "lastTransitionTime": clock.time_in(0),
    }));
    pod["status"]["conditions"] = conditions.into();
}
