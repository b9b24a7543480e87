//! Extreme autoscalers meet extreme readings.

use clap::Parser;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec};

use super::super::metric::Reading;
use super::super::plan::{Observed, plan, resume};
use super::{at, pods};
use crate::flags::Flags;
use crate::tests::fixtures::parse;

#[test]
fn extreme_autoscalers_are_planned() {
    let flags = Flags::parse_from(["test", "--kubeconfig=none"]).horizontal_autoscaler;
    extremes::check(&["HorizontalPodAutoscaler"], |object| {
        let autoscaler: HorizontalPodAutoscaler = client::decode(object.to_string().as_bytes()).unwrap();
        for (replicas, value) in [(1, i64::MAX), (autoscaler.spec.max_replicas, 0), (2, i64::MIN)] {
            let words = format!("{value} {value} pending missing");
            let read = |metric: &MetricSpec| match metric.type_.as_str() {
                "Object" | "External" => Ok(Reading::Total(value)),
                _ => Ok(pods(&words).1),
            };
            let readings = Ok(autoscaler.spec.metrics.iter().flatten().map(read).collect());
            let pods: Vec<_> = pods(&words).0.iter().map(parse).collect();
            let (spec_replicas, status_replicas, now) = (replicas, replicas, at(0));
            let instant = tokio::time::Instant::now();
            let observed = Observed {
                autoscaler: &autoscaler,
                spec_replicas,
                status_replicas,
                allows_zero: true,
                pods: &pods,
                readings: &readings,
                now,
                instant,
            };
            plan(&observed, &resume(&autoscaler, replicas, now, instant), &flags);
        }
    });
}
