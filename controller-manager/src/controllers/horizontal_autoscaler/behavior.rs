//! From a recommendation to a replica count: stabilization windows, rate policies, minimum and maximum.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};
use tokio::time::Instant;

use super::metric::milli;
use crate::flags::HorizontalAutoscalerArgs;

/// The longest stabilization window and policy period that the API accepts, which bound a [`History`].
const MAX_WINDOW: Duration = Duration::from_secs(3600);
const MAX_PERIOD: Duration = Duration::from_secs(1800);

/// An autoscaler's recent recommendations and scale events, kept in memory only.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// When each replica count was last recommended.
    recommendations: BTreeMap<i32, Instant>,
    /// Replicas added, or removed if negative.
    changes: Vec<(Instant, i32)>,
    /// The latest change whose size is not known. It may have used up every scale-down policy.
    pub(super) unknown_change: Option<Instant>,
}

impl History {
    /// Records a recommendation. Before the first one, the current size stands in for those of the previous leader,
    /// so that leaving it takes a whole window.
    pub(super) fn recommend(&mut self, replicas: i32, current: i32, default_window: Duration, now: Instant) {
        if self.recommendations.is_empty() {
            self.recommendations.insert(current, now);
        }
        self.recommendations.retain(|_, time| is_within(*time, MAX_WINDOW.max(default_window), now));
        self.recommendations.insert(replicas, now);
    }

    pub(super) fn change(&mut self, by: i32, now: Instant) {
        self.changes.retain(|(time, _)| is_within(*time, MAX_PERIOD, now));
        self.changes.push((now, by));
    }

    /// The lowest and the highest of `newest` and the recommendations within the window.
    fn range(&self, newest: i32, window: Duration, now: Instant) -> (i32, i32) {
        let recent = self.recommendations.iter().filter(|(_, time)| is_within(**time, window, now));
        recent.fold((newest, newest), |(low, high), (replicas, _)| (low.min(*replicas), high.max(*replicas)))
    }

    /// The size at the start of a period that ends now.
    fn size_before(&self, current: i32, period: Duration, now: Instant) -> i64 {
        let recent = self.changes.iter().filter(|(time, _)| is_within(*time, period, now));
        (i64::from(current) - recent.map(|(_, by)| i64::from(*by)).sum::<i64>()).clamp(0, i32::MAX.into())
    }
}

/// What kept a recommendation from being applied in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    TooFewReplicas,
    TooManyReplicas,
    ScaleUpRate,
    ScaleDownRate,
}

/// The rules of one autoscaler at one moment.
pub(super) struct Behavior<'a> {
    pub(super) spec: &'a HorizontalPodAutoscalerSpec,
    pub(super) flags: &'a HorizontalAutoscalerArgs,
    pub(super) history: &'a History,
    /// The current replicas, which are within the minimum and the maximum.
    pub(super) current: i32,
    pub(super) min: i32,
    pub(super) now: Instant,
}

impl Behavior<'_> {
    /// The recommendation, held back by those within the stabilization windows.
    pub(super) fn stabilize(&self, recommended: i32) -> i32 {
        let range = |rules: Option<&HPAScalingRules>, default| {
            let window = rules.and_then(|rules| rules.stabilization_window_seconds).map_or(default, seconds);
            self.history.range(recommended, window, self.now)
        };
        let (down, up) = rules(self.spec);
        let (_, highest) = range(down, self.flags.downscale_stabilization);
        let (lowest, _) = range(up, Duration::ZERO);
        if self.spec.behavior.is_some() { self.current.clamp(lowest, highest) } else { highest }
    }

    /// The replicas nearest to `wanted` that the policies, the minimum and the maximum allow.
    pub(super) fn limit(&self, wanted: i32) -> (i32, Option<Limit>) {
        let (min, max) = (self.min, self.spec.max_replicas);
        let (floor, ceiling) = match self.spec.behavior {
            Some(_) => (self.floor(), self.ceiling()),
            None => (0, self.current.saturating_mul(2).max(4)),
        };
        let floor = if floor > min { (floor, Limit::ScaleDownRate) } else { (min, Limit::TooFewReplicas) };
        let ceiling =
            if ceiling < max { (ceiling, Limit::ScaleUpRate) } else { (max, Limit::TooManyReplicas) };
        if wanted < floor.0 {
            (floor.0, Some(floor.1))
        } else if wanted > ceiling.0 {
            (ceiling.0, Some(ceiling.1))
        } else {
            (wanted, None)
        }
    }

    fn ceiling(&self) -> i32 {
        let defaults = [default_policy("Pods", 4), default_policy("Percent", 100)];
        let allowance = self.allowance(rules(self.spec).1, &defaults, |period, step| {
            let before = self.history.size_before(self.current, period, self.now);
            before + step(before) - i64::from(self.current)
        });
        self.current.saturating_add(allowance)
    }

    fn floor(&self) -> i32 {
        let allowance =
            self.allowance(rules(self.spec).0, &[default_policy("Percent", 100)], |period, step| {
                if self.history.unknown_change.is_some_and(|time| is_within(time, period, self.now)) {
                    return 0;
                }
                let before = self.history.size_before(self.current, period, self.now);
                i64::from(self.current) - (before - step(before))
            });
        self.current - allowance
    }

    /// How many replicas may still be added or removed. `left` computes that for one policy, from its period and the
    /// step that it allows for a given size. Objects written as `autoscaling/v1` may lack policies.
    fn allowance(
        &self,
        rules: Option<&HPAScalingRules>,
        defaults: &[HPAScalingPolicy],
        left: impl Fn(Duration, &dyn Fn(i64) -> i64) -> i64,
    ) -> i32 {
        let policies = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or(defaults);
        let allowances = policies.iter().map(|policy| {
            let (value, is_percent) = (i64::from(policy.value), policy.type_ == "Percent");
            left(seconds(policy.period_seconds), &|size| {
                if is_percent { (size * value + 99) / 100 } else { value }
            })
        });
        let allowance = match rules.and_then(|rules| rules.select_policy.as_deref()) {
            Some("Disabled") => None,
            Some("Min") => allowances.min(),
            _ => allowances.max(),
        };
        allowance.unwrap_or(0).clamp(0, i32::MAX.into()) as i32
    }
}

/// The tolerances for scaling down and up (KEP-4951).
pub(super) fn tolerance(spec: &HorizontalPodAutoscalerSpec, default: f64) -> (f64, f64) {
    let of = |rules: Option<&HPAScalingRules>| {
        let own = rules.and_then(|rules| milli(rules.tolerance.as_ref()?));
        own.map_or(default, |thousandths| thousandths as f64 / 1000.0)
    };
    let (down, up) = rules(spec);
    (of(down), of(up))
}

/// The rules for scaling down and up.
fn rules(spec: &HorizontalPodAutoscalerSpec) -> (Option<&HPAScalingRules>, Option<&HPAScalingRules>) {
    spec.behavior.as_ref().map_or((None, None), |both| (both.scale_down.as_ref(), both.scale_up.as_ref()))
}

fn default_policy(kind: &str, value: i32) -> HPAScalingPolicy {
    HPAScalingPolicy { type_: kind.to_owned(), value, period_seconds: 15 }
}

fn seconds(count: i32) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

fn is_within(time: Instant, span: Duration, now: Instant) -> bool {
    now.duration_since(time) < span
}
