//! Decides the size of an autoscaler's target from its metrics and its history.

use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricSpec, MetricStatus,
};
use tokio::time::Instant;

use super::behavior::{Behavior, History, tolerance};
use super::metric::{Metric, MetricError, Reading};
use super::replicas::Workload;
use super::report::{Report, Rescale, is_scaled_to_zero};
use super::selector::SelectionError;
use crate::flags::HorizontalAutoscalerArgs;
use crate::pods::Pod;

/// One for each of `spec.metrics`; none unless [`needs_metrics`].
pub(super) type Readings = Vec<Result<Reading, MetricError>>;

/// What one sync has read.
#[derive(Clone, Copy)]
pub(super) struct Observed<'a> {
    pub(super) autoscaler: &'a HorizontalPodAutoscaler,
    pub(super) spec_replicas: i32,
    pub(super) status_replicas: i32,
    /// Whether the target may be scaled to zero and back.
    pub(super) allows_zero: bool,
    pub(super) pods: &'a [Arc<Pod>],
    pub(super) readings: &'a Result<Readings, SelectionError>,
    pub(super) now: Timestamp,
    /// The monotonic time, which the history uses so that a step of the clock changes no window.
    pub(super) instant: Instant,
}

pub(super) struct Plan {
    pub(super) rescale: Option<Rescale>,
    /// The status and events, without the outcome of `rescale`.
    pub(super) report: Report,
    /// The history, including this sync's recommendation.
    pub(super) history: History,
    /// What each metric asked for; `None` for one that failed.
    pub(super) proposals: Vec<Option<i32>>,
}

/// A target that is out of bounds is brought within them whatever its metrics say.
pub(super) fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, replicas: i32, allows_zero: bool) -> bool {
    let bounds = min_replicas(&autoscaler.spec, allows_zero)..=autoscaler.spec.max_replicas;
    bounds.contains(&replicas) && !is_paused(autoscaler, replicas, allows_zero)
}

/// Rebuilds the history from the status, for an autoscaler that this process has not seen before.
pub(super) fn resume(
    autoscaler: &HorizontalPodAutoscaler,
    replicas: i32,
    now: Timestamp,
    instant: Instant,
) -> History {
    let mut history = History::default();
    if let Some(status) = autoscaler.status.as_ref().filter(|status| status.desired_replicas != 0) {
        // A time ahead of our clock counts as now. Stored times are rounded down to the second.
        let recorded = status.last_scale_time.as_ref().and_then(|time| {
            let age = Duration::try_from(now.duration_since(time.0)).unwrap_or_default();
            (instant + Duration::from_secs(1)).checked_sub(age)
        });
        // The last leader may have ended between scaling and writing the status.
        history.unknown_change = if replicas < status.desired_replicas { Some(instant) } else { recorded };
    }
    history
}

pub(super) fn plan(observed: &Observed<'_>, history: &History, flags: &HorizontalAutoscalerArgs) -> Plan {
    let Observed { autoscaler, spec_replicas: current, allows_zero, now, instant, .. } = *observed;
    let (spec, report) = (&autoscaler.spec, Report::new(autoscaler, now));
    let mut plan = Plan { rescale: None, report, history: history.clone(), proposals: Vec::new() };
    plan.report.got_scale(current);
    let min = min_replicas(spec, allows_zero);
    if spec.min_replicas == Some(0) && !allows_zero {
        let message = "minReplicas: 0 counts as 1: the controller manager's feature gate HPAScaleToZero is off, \
            or the target is a federation's template";
        plan.report.warn("ScaleToZeroUnavailable", message.to_owned());
    }
    if !allows_zero {
        plan.report.remove_scaled_to_zero();
    } else if current != 0 && is_scaled_to_zero(autoscaler) {
        plan.report.scaled_to_zero(false);
    }
    let (replicas, reason) = if is_paused(autoscaler, current, allows_zero) {
        let message = "scaling is disabled since the replica count of the target is zero";
        plan.report.inactive("ScalingDisabled", message);
        (0, String::new())
    } else if current > spec.max_replicas {
        (spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned())
    } else if current < min {
        (min, "Current number of replicas below Spec.MinReplicas".to_owned())
    } else {
        let (recommended, metric) = match recommend(observed, flags, &mut plan) {
            Ok(highest) => highest,
            Err(summary) => {
                plan.report.warn("FailedComputeMetricsReplicas", summary);
                return plan;
            }
        };
        plan.history.recommend(recommended, current, flags.downscale_stabilization, instant);
        let behavior = Behavior { spec, flags, history: &plan.history, current, min, now: instant };
        let stabilized = behavior.stabilize(recommended);
        let (replicas, limit) = behavior.limit(stabilized);
        plan.report.stabilized(recommended, stabilized);
        plan.report.limited(limit);
        let above = format!("{metric} above target");
        (replicas, if replicas > current { above } else { "All metrics below target".to_owned() })
    };
    if replicas == current {
        plan.report.status.desired_replicas = current;
    } else {
        plan.rescale = Some(Rescale { replicas, reason });
    }
    plan
}

/// Zero replicas pause an autoscaler, unless it chose them itself.
fn is_paused(autoscaler: &HorizontalPodAutoscaler, replicas: i32, allows_zero: bool) -> bool {
    replicas == 0 && !(allows_zero && is_scaled_to_zero(autoscaler))
}

fn min_replicas(spec: &HorizontalPodAutoscalerSpec, allows_zero: bool) -> i32 {
    spec.min_replicas.unwrap_or(1).max(i32::from(!allows_zero))
}

/// A metric that gave no replica count.
struct Failure {
    reason: &'static str,
    /// What the summary calls the metric.
    subject: String,
    message: String,
}

/// The highest proposal and the name of its metric, or a summary of why there is none. While a metric fails
/// the others can only hold or raise the size.
fn recommend(
    observed: &Observed<'_>,
    flags: &HorizontalAutoscalerArgs,
    Plan { report, proposals, .. }: &mut Plan,
) -> Result<(i32, String), String> {
    let Observed { autoscaler, spec_replicas, status_replicas, pods, readings, now, .. } = *observed;
    let readings = readings.as_ref().map_err(|error| report_selector(error, report))?;
    let tolerance = tolerance(&autoscaler.spec, flags.tolerance);
    let workload = Workload { pods, spec_replicas, status_replicas, tolerance, flags, now };
    let (mut highest, mut failures, mut statuses) = (None::<(i32, String)>, Vec::new(), Vec::new());
    for (spec, reading) in autoscaler.spec.metrics.iter().flatten().zip(readings) {
        match evaluate(&workload, spec, reading, autoscaler.namespace()) {
            Ok((replicas, name, status)) => {
                if highest.as_ref().is_none_or(|(max, _)| replicas > *max) {
                    highest = Some((replicas, name));
                }
                proposals.push(Some(replicas));
                statuses.push(status);
            }
            Err(failure) => {
                report.warn(failure.reason, failure.message.clone());
                failures.push(failure);
                proposals.push(None);
                // Clients pair the entries with those of the spec by position.
                statuses.push(MetricStatus::default());
            }
        }
    }
    report.status.current_metrics = Some(statuses);
    if let Some(highest) = highest.filter(|(replicas, _)| failures.is_empty() || *replicas >= spec_replicas) {
        report.active(&highest.1);
        return Ok(highest);
    }
    let Some(Failure { reason, subject, message }) = failures.first() else {
        report.inactive("InvalidMetricSourceType", "the HPA has no metrics");
        return Err("the HPA has no metrics".to_owned());
    };
    report.inactive(reason, &format!("the HPA was unable to compute the replica count: {message}"));
    Err(format!(
        "invalid metrics ({} invalid out of {}), first error is: failed to get {subject} metric value: {message}",
        failures.len(),
        readings.len()
    ))
}

/// The replica count that a metric asks for, its name and its status.
fn evaluate(
    workload: &Workload<'_>,
    spec: &MetricSpec,
    reading: &Result<Reading, MetricError>,
    namespace: &str,
) -> Result<(i32, String, MetricStatus), Failure> {
    let metric = Metric::parse(spec).ok_or_else(|| Failure {
        reason: "InvalidMetricSourceType",
        subject: spec.type_.clone(),
        message: MetricError::UnknownType(spec.type_.clone()).to_string(),
    })?;
    let fail = |error: &MetricError| {
        let (reason, subject) = metric.failure();
        Failure { reason, subject, message: metric.explain(error, namespace) }
    };
    let proposal =
        workload.propose(&metric, reading.as_ref().map_err(fail)?).map_err(|error| fail(&error))?;
    Ok((proposal.replicas, metric.name(), metric.status(proposal.value, proposal.utilization)))
}

/// Reports an unusable selector, and returns the message of its event.
fn report_selector(error: &SelectionError, report: &mut Report) -> String {
    let (reason, message) = match error {
        SelectionError::TooManyMetrics => ("TooManyMetrics", error.to_string()),
        SelectionError::NoMembers(_) => ("FailedGetMemberPods", error.to_string()),
        SelectionError::Missing => ("SelectorRequired", error.to_string()),
        SelectionError::Invalid(source) => ("InvalidSelector", format!("{error}: {source}")),
        SelectionError::Ambiguous { .. } => ("AmbiguousSelector", error.to_string()),
    };
    match error {
        SelectionError::Missing => {
            report.inactive("InvalidSelector", "the HPA target's scale is missing a selector")
        }
        _ => report.inactive(reason, &message),
    }
    report.warn(reason, message.clone());
    message
}
