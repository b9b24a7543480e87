//! One entry of `spec.metrics`: its source, its target, and its names in status and events.

use std::collections::BTreeMap;
use std::time::Duration;

use api::quantity::{Notation, Quantity};
use api::selector::SelectorError;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, CrossVersionObjectReference, ExternalMetricStatus, MetricIdentifier,
    MetricSpec, MetricStatus, MetricValueStatus, ObjectMetricStatus, PodsMetricStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use thiserror::Error;

/// Why a metric gives no replica count. The messages are upstream's.
#[derive(Debug, Error)]
pub(super) enum MetricError {
    #[error("unable to fetch metrics from {0} metrics API")]
    Fetch(&'static str, #[source] client::Error),
    #[error("no metrics returned from {0} metrics API")]
    Empty(&'static str),
    #[error("invalid metric selector")]
    Selector(#[source] SelectorError),
    #[error("unknown metric source type {0:?}")]
    UnknownType(String),
    #[error("invalid metric source: it has no target that suits its type")]
    NoTarget,
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoSamples,
    #[error("no metrics returned matched known pods")]
    NothingRequested,
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    NoRequest { resource: String, container: String, pod: String },
    #[error("missing pod-level request for {resource} in Pod {pod}")]
    NoPodRequest { resource: String, pod: String },
    #[error("container {container} not found in Pod {pod}")]
    NoContainer { container: String, pod: String },
}

/// What a metrics API returned. Values here and in [`TargetValue`] are in thousandths.
#[derive(Debug, PartialEq)]
pub(super) enum Reading {
    /// Samples by pod name.
    PerPod(BTreeMap<String, Sample>),
    Total(i64),
}

/// The value of one pod, measured over the `window` that ended at `taken`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    pub(super) value: i64,
    pub(super) taken: Timestamp,
    pub(super) window: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Source<'a> {
    /// A resource of whole pods, or of one container in each.
    Resource {
        name: &'a str,
        container: Option<&'a str>,
    },
    Pods(&'a MetricIdentifier),
    Object(&'a MetricIdentifier, &'a CrossVersionObjectReference),
    External(&'a MetricIdentifier),
}

/// The target of a metric; always positive.
#[derive(Clone, Copy, Debug)]
pub(super) enum TargetValue {
    /// Percent of the pods' requests.
    Utilization(i64),
    AverageValue(i64),
    Value(i64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Metric<'a> {
    pub(super) source: Source<'a>,
    pub(super) goal: Option<TargetValue>,
}

impl<'a> Metric<'a> {
    /// `None` if the type is unknown or its source is absent.
    pub(super) fn parse(spec: &'a MetricSpec) -> Option<Self> {
        let (source, target) = match spec.type_.as_str() {
            "Resource" => {
                let it = spec.resource.as_ref()?;
                (Source::Resource { name: &it.name, container: None }, &it.target)
            }
            "ContainerResource" => {
                let it = spec.container_resource.as_ref()?;
                (Source::Resource { name: &it.name, container: Some(&it.container) }, &it.target)
            }
            "Pods" => spec.pods.as_ref().map(|it| (Source::Pods(&it.metric), &it.target))?,
            "Object" => {
                let it = spec.object.as_ref()?;
                (Source::Object(&it.metric, &it.described_object), &it.target)
            }
            "External" => spec.external.as_ref().map(|it| (Source::External(&it.metric), &it.target))?,
            _ => return None,
        };
        let positive = |text: &Option<Text>| milli(text.as_ref()?).filter(|amount| *amount > 0);
        let average = positive(&target.average_value).map(TargetValue::AverageValue);
        let value = positive(&target.value).map(TargetValue::Value);
        let percent = target.average_utilization.filter(|percent| *percent > 0).map(i64::from);
        let goal = match (source, target.type_.as_str()) {
            (Source::Resource { .. }, _) => average.or(percent.map(TargetValue::Utilization)),
            (Source::External(_), _) => average.or(value),
            (Source::Pods(_), _) | (Source::Object(..), "AverageValue") => average,
            (Source::Object(..), "Value") => value,
            (Source::Object(..), _) => None,
        };
        Some(Self { source, goal })
    }

    /// The metric's name in events, such as "SuccessfulRescale: ... above target".
    pub(super) fn name(&self) -> String {
        match (self.source, self.goal) {
            (Source::Resource { name, container }, Some(TargetValue::Utilization(_))) => {
                let scope = if container.is_some() { " container" } else { "" };
                format!("{name}{scope} resource utilization (percentage of request)")
            }
            (Source::Resource { name, .. }, _) => format!("{name} resource"),
            (Source::Pods(metric), _) => format!("pods metric {}", metric.name),
            (Source::Object(metric, object), Some(TargetValue::Value(_))) => {
                format!("{} metric {}", object.kind, metric.name)
            }
            (Source::Object(metric, _) | Source::External(metric), _) => {
                format!("external metric {}({})", metric.name, go_syntax(metric.selector.as_ref()))
            }
        }
    }

    /// The reason of the condition and the event when it fails, and what the summary of all failures calls it.
    pub(super) fn failure(&self) -> (&'static str, String) {
        match self.source {
            Source::Resource { name, container: None } => {
                ("FailedGetResourceMetric", format!("{name} resource"))
            }
            Source::Resource { container: Some(container), .. } => {
                ("FailedGetContainerResourceMetric", format!("{container} container"))
            }
            Source::Pods(_) => ("FailedGetPodsMetric", "pods".to_owned()),
            Source::Object(..) => ("FailedGetObjectMetric", "object".to_owned()),
            Source::External(metric) => ("FailedGetExternalMetric", format!("{} external", metric.name)),
        }
    }

    /// The message of the condition and event for a failed metric.
    pub(super) fn explain(&self, error: &MetricError, namespace: &str) -> String {
        let cause = process::error_chain(error);
        let unread = matches!(error, MetricError::Fetch(..) | MetricError::Empty(_));
        let cause = match self.source {
            _ if !unread => cause,
            Source::Resource { name, .. } => format!("unable to get metrics for resource {name}: {cause}"),
            Source::Pods(metric) => format!("unable to get metric {}: {cause}", metric.name),
            Source::Object(MetricIdentifier { name, .. }, object) => {
                format!("unable to get metric {name} on {} {namespace}/{}: {cause}", object.kind, object.name)
            }
            Source::External(MetricIdentifier { name, selector }) => {
                let selector = go_syntax(selector.as_ref());
                format!("unable to get external metric {namespace}/{name}/{selector}: {cause}")
            }
        };
        match (self.source, self.goal) {
            (Source::Resource { name, .. }, Some(TargetValue::Utilization(_))) => {
                format!("failed to get {name} utilization: {cause}")
            }
            (Source::Resource { name, .. }, _) => format!("failed to get {name} usage: {cause}"),
            _ => cause,
        }
    }

    /// The metric's entry in `status.currentMetrics`.
    pub(super) fn status(&self, value: i64, utilization: Option<i32>) -> MetricStatus {
        let is_memory = matches!(self.source, Source::Resource { name: "memory", .. });
        let notation = if is_memory { Notation::Binary } else { Notation::Decimal };
        let amount = Some(Text(Quantity::from_milli(value).text(notation)));
        let current = match self.goal {
            Some(TargetValue::Value(_)) => MetricValueStatus { value: amount, ..Default::default() },
            _ => MetricValueStatus { average_value: amount, average_utilization: utilization, value: None },
        };
        let mut status = MetricStatus::default();
        let kind = match self.source {
            Source::Resource { name, container: None } => {
                status.resource = Some(ResourceMetricStatus { name: name.to_owned(), current });
                "Resource"
            }
            Source::Resource { name, container: Some(container) } => {
                let (name, container) = (name.to_owned(), container.to_owned());
                status.container_resource = Some(ContainerResourceMetricStatus { name, container, current });
                "ContainerResource"
            }
            Source::Pods(metric) => {
                status.pods = Some(PodsMetricStatus { metric: metric.clone(), current });
                "Pods"
            }
            Source::Object(metric, object) => {
                let (metric, described_object) = (metric.clone(), object.clone());
                status.object = Some(ObjectMetricStatus { metric, described_object, current });
                "Object"
            }
            Source::External(metric) => {
                status.external = Some(ExternalMetricStatus { metric: metric.clone(), current });
                "External"
            }
        };
        MetricStatus { type_: kind.to_owned(), ..status }
    }
}

/// A quantity in thousandths; `None` if it is malformed.
pub(super) fn milli(text: &Text) -> Option<i64> {
    Quantity::parse(&text.0).ok().map(Quantity::milli)
}

/// A selector as upstream's messages show it.
fn go_syntax(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels = selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},"));
    let expressions = selector.match_expressions.iter().flatten().map(|one| {
        let values = one.values.as_deref().unwrap_or_default().join(" ");
        format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", one.key, one.operator)
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        expressions.collect::<String>()
    )
}
