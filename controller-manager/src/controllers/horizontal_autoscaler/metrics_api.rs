//! Reads `metrics.k8s.io`, `custom.metrics.k8s.io` and `external.metrics.k8s.io` through the API server.

use std::collections::BTreeMap;
use std::time::Duration;

use api::selector::Labels;
use client::rest::escape;
use client::{Client, Error};
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier, MetricSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Status, Time};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::metric::{Metric, MetricError, Reading, Sample, Source, milli};
use super::scales::{self, group_version};
use crate::discovery::RestMapper;

/// How long an adapter that does not respond can keep a worker from the other autoscalers.
const TIMEOUT: Duration = Duration::from_secs(15);
const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
/// The supported versions of the custom metrics API, which agree in all fields that are read here.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];

/// The metrics of one namespace and, where they are per pod, of the pods that `selector` selects.
pub(super) struct MetricsApi<'a> {
    pub(super) client: &'a Client,
    pub(super) mapper: &'a RestMapper,
    pub(super) namespace: &'a str,
    pub(super) selector: &'a str,
}

impl MetricsApi<'_> {
    pub(super) async fn read(&self, spec: &MetricSpec) -> Result<Reading, MetricError> {
        let metric = Metric::parse(spec).ok_or_else(|| MetricError::UnknownType(spec.type_.clone()))?;
        let (namespace, pods) = (self.namespace, escape(self.selector));
        match metric.source {
            Source::Resource { name, container } => {
                let path =
                    format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods?labelSelector={pods}");
                Ok(resource_usage(items("resource", self.get(&path).await)?, name, container))
            }
            Source::Pods(metric) => {
                let (name, series) = (escape(&metric.name), series(metric)?);
                let rest = format!("pods/*/{name}?labelSelector={pods}&metricLabelSelector={series}");
                let values = values("custom", self.custom(&rest).await)?.into_iter();
                Ok(Reading::PerPod(
                    values.map(|(pod, value)| (pod, Sample { value, ..Sample::default() })).collect(),
                ))
            }
            Source::Object(metric, object) => {
                let (name, series) = (escape(&metric.name), series(metric)?);
                let object =
                    self.locate(object).await.map_err(|error| MetricError::Fetch("custom", error))?;
                let rest = format!("{object}/{name}?metricLabelSelector={series}");
                match &values("custom", self.custom(&rest).await)?[..] {
                    [(_, value)] => Ok(Reading::Total(*value)),
                    all => {
                        let why = format!("{} results when we asked for exactly one", all.len());
                        Err(MetricError::Fetch("custom", Error::Protocol(why)))
                    }
                }
            }
            Source::External(metric) => {
                let (name, series) = (escape(&metric.name), series(metric)?);
                let path = format!(
                    "/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}?labelSelector={series}"
                );
                let values = values("external", self.get(&path).await)?;
                Ok(Reading::Total(values.iter().fold(0, |sum, (_, value)| value.saturating_add(sum))))
            }
        }
    }

    /// The path of an object within the namespace. A Namespace is always the autoscaler's own.
    async fn locate(&self, object: &CrossVersionObjectReference) -> Result<String, Error> {
        if object.kind == "Namespace" && group_version(object).0.is_empty() {
            return Ok("metrics".to_owned());
        }
        let target = scales::resource(self.mapper, object).await?.target;
        let dot = if target.group.is_empty() { "" } else { "." };
        Ok(format!("{}{dot}{}/{}", target.resource, target.group, escape(&object.name)))
    }

    async fn custom(&self, rest: &str) -> Result<List<MetricValue>, Error> {
        let served = match self.get::<Group>(&format!("/apis/{CUSTOM_GROUP}")).await {
            Err(error) if error.is_not_found() => Vec::new(),
            group => group?.versions,
        };
        let version = served.iter().map(|one| one.version.as_str()).find(|one| CUSTOM_VERSIONS.contains(one));
        let version = version
            .ok_or_else(|| Error::Config(format!("no custom metrics API ({CUSTOM_GROUP}) registered")))?;
        self.get(&format!("/apis/{CUSTOM_GROUP}/{version}/namespaces/{}/{rest}", self.namespace)).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let response = tokio::time::timeout(TIMEOUT, self.client.document(path, "application/json")).await;
        let json = match response
            .map_err(|_| Error::Unreachable(format!("timed out after {TIMEOUT:?}").into()))?
        {
            Err(error @ Error::Protocol(_)) if error.is_not_found_or_unserved() => {
                let message = Some("the server could not find the requested resource".to_owned());
                return Err(Error::Api(Box::new(Status { code: Some(404), message, ..Status::default() })));
            }
            json => json?,
        };
        client::decode(&json)
    }
}

/// The metric's own selector, as a query parameter.
fn series(metric: &MetricIdentifier) -> Result<String, MetricError> {
    let selector =
        metric.selector.as_ref().map(Labels::from_object).transpose().map_err(MetricError::Selector)?;
    Ok(escape(&selector.unwrap_or_default().to_string()))
}

fn items<T>(api: &'static str, list: Result<List<T>, Error>) -> Result<Vec<T>, MetricError> {
    let list = list.map_err(|error| MetricError::Fetch(api, error))?;
    list.items.filter(|items| !items.is_empty()).ok_or(MetricError::Empty(api))
}

/// The name of the described object, if any, and the value of each item.
fn values(
    api: &'static str,
    list: Result<List<MetricValue>, Error>,
) -> Result<Vec<(String, i64)>, MetricError> {
    let parse = |item: MetricValue| match milli(&item.value) {
        Some(value) => Ok((item.described_object.name, value)),
        None => {
            Err(MetricError::Fetch(api, Error::Protocol(format!("{:?} is not a quantity", item.value.0))))
        }
    };
    items(api, list)?.into_iter().map(parse).collect()
}

/// A pod with an unmeasured container has no sample: a partial sum would pass for low usage.
pub(super) fn resource_usage(pods: Vec<PodMetrics>, resource: &str, container: Option<&str>) -> Reading {
    let sample = |pod: PodMetrics| {
        let mut containers = pod.containers?;
        containers.retain(|one| container.is_none_or(|name| one.name == name));
        let usages = containers.iter().map(|one| milli(one.usage.as_ref()?.get(resource)?));
        let value = usages.collect::<Option<Vec<_>>>()?.into_iter().reduce(i64::saturating_add)?;
        let taken = pod.timestamp.map(|time| time.0).unwrap_or_default();
        let window = api::duration::parse_unsigned(&pod.window).unwrap_or_default();
        Some((pod.metadata.name, Sample { value, taken, window }))
    };
    Reading::PerPod(pods.into_iter().filter_map(sample).collect())
}

#[derive(Deserialize)]
struct List<T> {
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
struct Named {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
pub(super) struct PodMetrics {
    metadata: Named,
    timestamp: Option<Time>,
    #[serde(default)]
    window: String,
    containers: Option<Vec<ContainerMetrics>>,
}

#[derive(Deserialize)]
struct ContainerMetrics {
    name: String,
    usage: Option<BTreeMap<String, Text>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetricValue {
    #[serde(default)]
    described_object: Named,
    value: Text,
}

/// An APIGroup, whose versions are in order of preference.
#[derive(Deserialize)]
struct Group {
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct Version {
    version: String,
}
