//! The status and the events of one sync, with upstream's reasons and messages.

use client::EventType;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::behavior::Limit;

const ABLE: &str = "AbleToScale";
const ACTIVE: &str = "ScalingActive";
const LIMITED: &str = "ScalingLimited";
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Whether the status says that the autoscaler itself removed the last replica.
pub(super) fn is_scaled_to_zero(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let mut conditions = autoscaler.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|one| one.type_ == SCALED_TO_ZERO && one.status == "True")
}

/// A change of the target's size.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rescale {
    pub(super) replicas: i32,
    pub(super) reason: String,
}

/// The status and events that a sync has produced so far.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) status: HorizontalPodAutoscalerStatus,
    /// Type, reason and message.
    pub(super) events: Vec<(EventType, &'static str, String)>,
    /// The conditions before this sync, for their transition times.
    before: Vec<HorizontalPodAutoscalerCondition>,
    now: Timestamp,
}

impl Report {
    pub(super) fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let status = autoscaler.status.clone().unwrap_or_default();
        Self { before: status.conditions.clone().unwrap_or_default(), status, events: Vec::new(), now }
    }

    pub(super) fn warn(&mut self, reason: &'static str, message: String) {
        self.events.push((EventType::Warning, reason, message));
    }

    pub(super) fn has_warnings(&self) -> bool {
        self.events.iter().any(|(kind, ..)| *kind == EventType::Warning)
    }

    pub(super) fn got_scale(&mut self, replicas: i32) {
        let message = "the HPA controller was able to get the target's current scale";
        self.set(ABLE, true, "SucceededGetScale", message);
        self.status.current_replicas = (replicas != 0).then_some(replicas);
        self.status.current_metrics = None;
    }

    pub(super) fn failed_get_scale(&mut self, error: &str) {
        let message = format!("the HPA controller was unable to get the target's current scale: {error}");
        self.set(ABLE, false, "FailedGetScale", &message);
        self.warn("FailedGetScale", error.to_owned());
    }

    pub(super) fn active(&mut self, metric: &str) {
        let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
        self.set(ACTIVE, true, "ValidMetricFound", &message);
    }

    pub(super) fn inactive(&mut self, reason: &str, message: &str) {
        self.set(ACTIVE, false, reason, message);
    }

    pub(super) fn stabilized(&mut self, recommended: i32, stabilized: i32) {
        let (reason, message) = match stabilized.cmp(&recommended) {
            std::cmp::Ordering::Equal => ("ReadyForNewScale", "recommended size matches current size"),
            std::cmp::Ordering::Greater => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
            std::cmp::Ordering::Less => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
        };
        self.set(ABLE, true, reason, message);
    }

    pub(super) fn limited(&mut self, limit: Option<Limit>) {
        let (reason, what) = match limit {
            None => ("DesiredWithinRange", "count is within the acceptable range"),
            Some(Limit::TooFewReplicas) => {
                ("TooFewReplicas", "replica count is less than the minimum replica count")
            }
            Some(Limit::TooManyReplicas) => {
                ("TooManyReplicas", "replica count is more than the maximum replica count")
            }
            Some(Limit::ScaleUpRate) => {
                ("ScaleUpLimit", "replica count is increasing faster than the maximum scale rate")
            }
            Some(Limit::ScaleDownRate) => {
                ("ScaleDownLimit", "replica count is decreasing faster than the maximum scale rate")
            }
        };
        self.set(LIMITED, limit.is_some(), reason, &format!("the desired {what}"));
    }

    pub(super) fn scaled_to_zero(&mut self, holds: bool) {
        let (reason, verb) =
            if holds { ("ScaledToZero", "scaled") } else { ("NotScaledToZero", "did not scale") };
        self.set(SCALED_TO_ZERO, holds, reason, &format!("the HPA controller {verb} the workload to zero"));
    }

    pub(super) fn remove_scaled_to_zero(&mut self) {
        self.status.conditions.get_or_insert_default().retain(|one| one.type_ != SCALED_TO_ZERO);
    }

    pub(super) fn rescaled(&mut self, Rescale { replicas, reason }: &Rescale, allows_zero: bool) {
        if allows_zero {
            self.scaled_to_zero(*replicas == 0);
        }
        let message = format!("the HPA controller was able to update the target scale to {replicas}");
        self.set(ABLE, true, "SucceededRescale", &message);
        self.status.desired_replicas = *replicas;
        self.status.last_scale_time = Some(Time(self.now));
        let message = format!("New size: {replicas}; reason: {reason}");
        self.events.push((EventType::Normal, "SuccessfulRescale", message));
    }

    pub(super) fn failed_rescale(&mut self, Rescale { replicas, reason }: &Rescale, error: &str) {
        let message = format!("the HPA controller was unable to update the target scale: {error}");
        self.set(ABLE, false, "FailedUpdateScale", &message);
        self.warn("FailedRescale", format!("New size: {replicas}; reason: {reason}; error: {error}"));
    }

    fn set(&mut self, kind: &str, holds: bool, reason: &str, message: &str) {
        let status = if holds { "True" } else { "False" };
        let unchanged = self.before.iter().find(|one| one.type_ == kind && one.status == status);
        let new = HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: unchanged
                .map_or(Some(Time(self.now)), |one| one.last_transition_time.clone()),
        };
        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|one| one.type_ == kind) {
            Some(known) => *known = new,
            None => conditions.push(new),
        }
    }
}
