//! Measures a federation's template in the members that run it. Karmada's counterpart is `FederatedHPA`.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, ListOptions};
use federation::Locations;
use futures_util::future::join_all;
use k8s_openapi::api::autoscaling::v2::MetricSpec;

use super::metric::Reading;
use super::metrics_api::MetricsApi;
use super::plan::Readings;
use crate::live;
use crate::pods::Pod;

/// How long one member may take for its pods and all their metrics.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The pods that `spec.replicas` counts, and their metrics. Pods are named `member/name`, since a StatefulSet's have
/// the same names everywhere.
pub(super) struct Pool {
    pub(super) pods: Vec<Arc<Pod>>,
    pub(super) readings: Readings,
}

/// Returns one pool for divided replicas and one per member for duplicated ones, and why a member's load is unknown
/// if one's is. `hub` gives the namespace and the selector.
pub(super) async fn measure(
    hub: &MetricsApi<'_>,
    locations: &Locations,
    metrics: &[MetricSpec],
) -> (Vec<Pool>, Option<String>) {
    let mut reads = Vec::new();
    for (name, client) in &locations.members {
        reads.push(tokio::time::timeout(TIMEOUT, read(hub, name, client, metrics)));
    }
    let mut gap = locations.missing.first().map(|name| format!("member {name} is lost or has no copy"));
    let mut pools = Vec::<Pool>::new();
    for (result, (name, _)) in join_all(reads).await.into_iter().zip(&locations.members) {
        match result.unwrap_or_else(|_| Err(format!("no response in {TIMEOUT:?}"))) {
            Err(why) => gap = Some(format!("member {name}: {why}")),
            Ok(pool) if pool.pods.is_empty() => {}
            Ok(pool) => {
                if let Some(error) = pool.readings.iter().find_map(|reading| reading.as_ref().err()) {
                    gap = Some(format!("member {name}: {}", process::error_chain(error)));
                }
                match pools.first_mut().filter(|_| locations.is_divided) {
                    Some(all) => all.merge(pool, metrics),
                    None => pools.push(pool),
                }
            }
        }
    }
    (pools, gap)
}

async fn read(
    hub: &MetricsApi<'_>,
    member: &str,
    client: &Client,
    metrics: &[MetricSpec],
) -> Result<Pool, String> {
    let options = ListOptions { labels: hub.selector.to_owned(), ..ListOptions::default() };
    let pods = live::list::<Pod>(client, hub.namespace, options, |_| true)
        .await
        .map_err(|error| error.to_string())?;
    let (api, mut readings) = (MetricsApi { client, ..*hub }, Vec::new());
    let qualified = |pod: &str| format!("{member}/{pod}");
    for spec in metrics {
        readings.push(api.read(spec).await.map(|reading| match reading {
            Reading::PerPod(samples) => {
                Reading::PerPod(samples.into_iter().map(|(pod, sample)| (qualified(&pod), sample)).collect())
            }
            total => total,
        }));
    }
    Ok(Pool { pods: pods.iter().map(|pod| Arc::new(pod.renamed(qualified(pod.name())))).collect(), readings })
}

impl Pool {
    /// Object metrics add up, since each member has its own object. An external metric is one value that all see.
    fn merge(&mut self, other: Self, metrics: &[MetricSpec]) {
        self.pods.extend(other.pods);
        for ((all, more), spec) in self.readings.iter_mut().zip(other.readings).zip(metrics) {
            match (all, more) {
                (Ok(Reading::PerPod(all)), Ok(Reading::PerPod(more))) => all.extend(more),
                (Ok(Reading::Total(all)), Ok(Reading::Total(more))) => {
                    *all = if spec.type_ == "External" { more.max(*all) } else { more.saturating_add(*all) };
                }
                (Ok(_), _) => {}
                (failed, more) => *failed = more,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::metric::MetricError;
    use super::*;

    #[test]
    fn object_metrics_add_up_and_external_ones_do_not() {
        let metrics = ["Object", "External", "Object", "Object"]
            .map(|name| MetricSpec { type_: name.to_owned(), ..MetricSpec::default() });
        let pool = |values: [Option<i64>; 4]| Pool {
            pods: Vec::new(),
            readings: values.map(|value| value.map(Reading::Total).ok_or(MetricError::NoPods)).into(),
        };
        let mut all = pool([Some(3), Some(3), None, Some(3)]);
        all.merge(pool([Some(4), Some(4), Some(4), None]), &metrics);
        assert_eq!(Vec::from_iter(all.readings.into_iter().flatten()), [7, 4, 4, 3].map(Reading::Total));
    }
}
