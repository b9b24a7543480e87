//! Metrics, under kube-proxy's names where it has them.

use std::time::Duration;

use jiff::Timestamp;
use process::series::{counters, exponential, gauges, histograms};
use prometheus::{Gauge, GaugeVec, Histogram, IntCounter, IntGaugeVec, Opts, register};

const SYNC: &str = "kubeproxy_sync_proxy_rules";

/// The proxy's metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// The latency from an endpoint change to its rules in the kernel.
    pub programming: Histogram,
    sync: Histogram,
    full: Histogram,
    partial: Histogram,
    last_sync: Gauge,
    last_queued: Gauge,
    /// The number of EndpointSlice changes.
    pub endpoint_changes: IntCounter,
    /// The number of Service changes.
    pub service_changes: IntCounter,
    /// The number of nftables transactions that failed.
    pub failures: IntCounter,
    /// The number of stale conntrack entries that were deleted.
    pub forgotten: IntCounter,
    rejected: IntGaugeVec,
}

impl Metrics {
    /// Registers the metrics. Call it once in a process.
    pub fn register() -> Self {
        let (family, buckets) = (&["ip_family"], exponential(0.0001, 2.0, 18));
        let seconds = |name: &str, what: &str| {
            let (name, help) = (format!("kubeproxy_{name}_duration_seconds"), format!("{what}, in seconds"));
            histograms(&name, &help, family, &buckets).with_label_values(&["IPv4"])
        };
        let timestamp = |name: &str, event: &str| {
            let opts =
                Opts::new(format!("{SYNC}_{name}_timestamp_seconds"), format!("Unix time at which {event}"));
            registered(GaugeVec::new(opts, family)).with_label_values(&["IPv4"])
        };
        let total =
            |name: &str, help: &str| registered(IntCounter::new(format!("{SYNC}_{name}_total"), help));
        let by_family = |name: &str, help: &str| counters(name, help, family).with_label_values(&["IPv4"]);
        let failures = format!("{SYNC}_nftables_sync_failures_total");
        let deleted = "kubeproxy_conntrack_reconciler_deleted_entries_total";
        let rejected = "Objects that this node rejects in whole or in part, by kind";
        Self {
            programming: seconds("network_programming", "Latency from an endpoint change to its rules"),
            sync: seconds("sync_proxy_rules", "Duration of a sync of the proxy rules"),
            full: seconds("sync_full_proxy_rules", "Duration of a full sync of the proxy rules"),
            partial: seconds("sync_partial_proxy_rules", "Duration of a partial sync of the proxy rules"),
            last_sync: timestamp("last", "the proxy rules were last synced"),
            last_queued: timestamp("last_queued", "a sync of the proxy rules was last queued"),
            endpoint_changes: total("endpoint_changes", "EndpointSlice changes processed"),
            service_changes: total("service_changes", "Service changes processed"),
            failures: by_family(&failures, "Failed nftables transactions"),
            forgotten: by_family(deleted, "Stale conntrack entries deleted"),
            rejected: gauges("windlass_proxy_rejected_objects", rejected, &["kind"]),
        }
    }

    pub(crate) fn set_rejected(&self, kind: &str, count: usize) {
        self.rejected.with_label_values(&[kind]).set(count.try_into().unwrap_or(i64::MAX));
    }

    /// Records a finished sync; `everything` is true for a full one.
    pub(crate) fn synced(&self, took: Duration, everything: bool) {
        self.sync.observe(took.as_secs_f64());
        if everything { &self.full } else { &self.partial }.observe(took.as_secs_f64());
        self.last_sync.set(Timestamp::now().as_duration().as_secs_f64());
    }

    /// When the last sync finished; the Unix epoch before the first.
    pub(crate) fn last_sync_time(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH + Duration::try_from_secs_f64(self.last_sync.get()).unwrap_or_default()
    }

    /// Records that a sync was requested.
    pub(crate) fn queued(&self) {
        self.last_queued.set(Timestamp::now().as_duration().as_secs_f64());
    }
}

fn registered<M: prometheus::core::Collector + Clone + 'static>(metric: prometheus::Result<M>) -> M {
    let metric = metric.expect("the options are constants");
    register(Box::new(metric.clone())).expect("each name is registered once");
    metric
}
