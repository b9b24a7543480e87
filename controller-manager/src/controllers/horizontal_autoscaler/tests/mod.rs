//! Tables for the plan. The expected sizes are worked out from the algorithm in the Kubernetes documentation
//! ("Horizontal Pod Autoscaling"); the comments give the arithmetic.

mod behavior;
mod extreme;
mod replicas;
mod reports;
mod zero;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::behavior::History;
use super::metric::{MetricError, Reading, Sample};
use super::plan::{Observed, Plan, Readings, plan};
use super::selector::SelectionError;
use crate::flags::Flags;
use crate::pods::Pod;
use crate::tests::fixtures::{parse, with};

fn at(seconds: i64) -> Timestamp {
    "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_secs(seconds)
}

/// An autoscaler whose behavior holds nothing back.
fn autoscaler(metrics: &[Value]) -> Value {
    let free = json!({"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 1000, "periodSeconds": 1}]});
    json!({"metadata": {"name": "h", "namespace": "ns"}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        "maxReplicas": 100, "metrics": metrics, "behavior": {"scaleUp": free, "scaleDown": free}}})
}

fn resource(name: &str, target: Value) -> Value {
    json!({"type": "Resource", "resource": {"name": name, "target": target}})
}

fn cpu(percent: i32) -> Value {
    resource("cpu", json!({"type": "Utilization", "averageUtilization": percent}))
}

fn average(amount: &str) -> Value {
    json!({"type": "AverageValue", "averageValue": amount})
}

fn external(target: Value) -> Value {
    json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": target}})
}

/// A pod that requests 100m of CPU, in one of the states that tables name.
fn pod(name: &str, state: &str) -> Value {
    let (started, ready, since) = match state {
        "starting" => (-60, "False", -60),
        "just-ready" => (-60, "True", -10),
        "never-ready" => (-600, "False", -590),
        "once-ready" => (-600, "False", -60),
        _ => (-600, "True", -590),
    };
    let pod = json!({"metadata": {"name": name, "labels": {"app": "d"}},
        "spec": {"containers": [{"name": "app", "resources": {"requests": {"cpu": "100m"}}}]},
        "status": {"phase": "Running", "startTime": at(started).to_string(),
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": at(since).to_string()}]}});
    match state {
        "pending" => with(&pod, "status", json!({"phase": "Pending"})),
        "failed" => with(&pod, "status", json!({"phase": "Failed"})),
        "terminating" => with(&pod, "metadata.deletionTimestamp", json!(at(0).to_string())),
        _ => pod,
    }
}

/// Pods and their samples from words as `80`, `starting:80` or `pending`. A sample is in thousandths, and covers
/// the last 30 seconds. A `gone` pod has only its sample.
fn pods(words: &str) -> (Vec<Value>, Reading) {
    let (mut pods, mut samples) = (Vec::new(), BTreeMap::new());
    for (place, word) in words.split_whitespace().enumerate() {
        let (name, (state, value)) = (format!("p{place}"), word.split_once(':').unwrap_or((word, word)));
        pods.extend((state != "gone").then(|| pod(&name, state)));
        if let Ok(value) = value.parse() {
            samples.insert(name, Sample { value, taken: at(0), window: Duration::from_secs(30) });
        }
    }
    (pods, Reading::PerPod(samples))
}

fn unavailable(api: &'static str) -> Result<Reading, MetricError> {
    Err(MetricError::Fetch(api, client::Error::Config("down".to_owned())))
}

/// An autoscaler, its target and its history, from one sync to the next.
struct Fixture {
    autoscaler: HorizontalPodAutoscaler,
    replicas: i32,
    pods: Vec<Arc<Pod>>,
    history: History,
    allows_zero: bool,
    start: Instant,
    /// Seconds by which the wall clock is ahead.
    skew: i64,
}

impl Fixture {
    fn new(autoscaler: &Value, replicas: i32, pods: &[Value]) -> Self {
        let pods = pods.iter().map(|pod| Arc::new(parse(pod))).collect();
        Self {
            autoscaler: parse(autoscaler),
            replicas,
            pods,
            history: History::default(),
            allows_zero: false,
            start: Instant::now(),
            skew: 0,
        }
    }

    fn instant(&self, second: i64) -> Instant {
        self.start + Duration::from_secs(second.try_into().unwrap())
    }

    /// Plans, and carries the plan out.
    fn sync(&mut self, second: i64, readings: Result<Readings, SelectionError>) -> Plan {
        let observed = Observed {
            autoscaler: &self.autoscaler,
            spec_replicas: self.replicas,
            status_replicas: self.replicas,
            allows_zero: self.allows_zero,
            pods: &self.pods,
            readings: &readings,
            now: at(second + self.skew),
            instant: self.instant(second),
        };
        let flags = Flags::parse_from(["cm", "--kubeconfig=x"]).horizontal_autoscaler;
        let mut plan = plan(&observed, &self.history, &flags);
        self.history = plan.history.clone();
        if let Some(rescale) = &plan.rescale {
            self.history.change(rescale.replicas - self.replicas, self.instant(second));
            self.replicas = rescale.replicas;
            plan.report.rescaled(rescale, self.allows_zero);
        }
        self.autoscaler.status = Some(plan.report.status.clone());
        plan
    }

    /// Status and reason of a condition, as `True ValidMetricFound`.
    fn condition(&self, kind: &str) -> String {
        let mut conditions =
            self.autoscaler.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let found = conditions.find(|one| one.type_ == kind).expect(kind);
        format!("{} {}", found.status, found.reason.as_deref().unwrap())
    }
}

/// The reason and message of each event.
fn events(plan: &Plan) -> Vec<String> {
    plan.report.events.iter().map(|(_, reason, message)| format!("{reason}: {message}")).collect()
}
