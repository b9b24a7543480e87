//! Prometheus metrics. Their labels come from the configuration, never from a request.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::StatusCode;
use parking_lot::RwLock;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

use crate::table::{Source, Table};

/// The most objects with series of their own: the first that get a request. The others are counted together.
const MAX_SOURCES: usize = 1000;
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
const SECONDS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

/// The counters by status class. A series is created when it is first counted.
type ByClass = [OnceLock<IntCounter>; CLASSES.len()];

#[derive(Debug)]
pub(super) struct Metrics {
    pub(super) errors: IntCounterVec,
    pub(super) retries: IntCounter,
    pub(super) connections: IntGauge,
    pub(super) handshake_errors: IntCounter,
    pub(super) listening: IntGaugeVec,
    pub(super) dropped_lines: IntCounter,
    expiries: IntGaugeVec,
    duration: Histogram,
    requests: IntCounterVec,
    by_source: RwLock<HashMap<Arc<Source>, ByClass>>,
    other: ByClass,
    unrouted: ByClass,
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> prometheus::Result<Self> {
        fn add<C: Collector + Clone + 'static>(
            to: &Registry,
            new: prometheus::Result<C>,
        ) -> prometheus::Result<C> {
            new.and_then(|collector| to.register(Box::new(collector.clone())).map(|()| collector))
        }
        let opts = |name: &str, help: &str| Opts::new(name, help).namespace("windlass_ingress");
        let counter = |name, help| add(registry, IntCounter::with_opts(opts(name, help)));
        let counters =
            |name, help, labels: &[&str]| add(registry, IntCounterVec::new(opts(name, help), labels));
        let duration =
            opts("request_duration_seconds", "Time from a request's headers to the end of its response.");
        let listening =
            opts("port_listening", "Whether a port of the routing table is bound (1) or not (0).");
        let expiry = opts("certificate_expiry_timestamp_seconds", "When a served certificate expires.");
        let by_object = ["kind", "namespace", "name", "code"];
        let duration = HistogramOpts::from(duration).buckets(SECONDS.into());
        let errors = "Requests that the proxy itself failed or rejected.";
        let handshakes = "TLS handshakes that failed or timed out.";
        let dropped = "Access log lines that could not be written.";
        Ok(Self {
            errors: counters("errors_total", errors, &["reason"])?,
            retries: counter("retries_total", "Retries of requests to backends.")?,
            connections: add(registry, IntGauge::with_opts(opts("connections", "Open client connections.")))?,
            handshake_errors: counter("tls_handshake_errors_total", handshakes)?,
            listening: add(registry, IntGaugeVec::new(listening, &["port"]))?,
            dropped_lines: counter("access_log_dropped_total", dropped)?,
            duration: add(registry, Histogram::with_opts(duration))?,
            requests: counters("requests_total", "Requests by routing object and status class.", &by_object)?,
            expiries: add(registry, IntGaugeVec::new(expiry, &["namespace", "secret"]))?,
            by_source: RwLock::default(),
            other: ByClass::default(),
            unrouted: ByClass::default(),
        })
    }

    /// Counts a finished request.
    pub(super) fn observe(&self, source: Option<&Arc<Source>>, status: StatusCode, duration: Duration) {
        self.duration.observe(duration.as_secs_f64());
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1;
        let count = |series: &ByClass, [kind, namespace, name]: [&str; 3]| {
            let create = || self.requests.with_label_values(&[kind, namespace, name, CLASSES[class]]);
            series[class].get_or_init(create).inc();
        };
        let Some(source) = source else { return count(&self.unrouted, ["none", "", ""]) };
        let known = self.by_source.read();
        if let Some(series) = known.get(source) {
            return count(series, labels(source));
        }
        if known.len() < MAX_SOURCES {
            drop(known);
            let mut known = self.by_source.write();
            if known.len() < MAX_SOURCES {
                return count(known.entry(source.clone()).or_default(), labels(source));
            }
        }
        count(&self.other, ["other", "", ""]);
    }

    /// Sets or removes the series of a certificate, given its Secret's namespace and name.
    pub(super) fn set_expiry(&self, labels: &[String; 2], expiry: Option<i64>) {
        match expiry {
            Some(time) => self.expiries.with_label_values(labels).set(time),
            None => _ = self.expiries.remove_label_values(labels),
        }
    }

    /// Removes the series of objects that are not in `table`.
    pub(super) fn retain(&self, table: &Table) {
        let mut removed: HashSet<Arc<Source>> = self.by_source.read().keys().cloned().collect();
        let mut rules = table.listeners.values().flat_map(|listener| listener.routes.rules());
        while let (false, Some(rule)) = (removed.is_empty(), rules.next()) {
            removed.remove(&rule.source);
        }
        self.remove(&removed);
    }

    /// Removes the series of these objects.
    pub(super) fn remove(&self, removed: &HashSet<Arc<Source>>) {
        let mut known = self.by_source.write();
        for source in removed.iter().filter(|source| known.remove(*source).is_some()) {
            let [kind, namespace, name] = labels(source);
            for class in CLASSES {
                // Fails for a class that was never counted.
                let _ = self.requests.remove_label_values(&[kind, namespace, name, class]);
            }
        }
    }
}

fn labels(source: &Source) -> [&str; 3] {
    [source.kind, &source.namespace, &source.name]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificates_series_follows_its_secret() {
        let metrics = Metrics::register(&Registry::new()).unwrap();
        let labels = |name| ["app", name].map(str::to_owned);
        for (name, expiry) in
            [("renewed", Some(1)), ("removed", Some(1)), ("renewed", Some(2)), ("removed", None)]
        {
            metrics.set_expiry(&labels(name), expiry);
        }
        assert_eq!(metrics.expiries.with_label_values(&labels("renewed")).get(), 2);
        assert_eq!(metrics.expiries.collect()[0].get_metric().len(), 1);
    }

    #[test]
    fn series_are_bounded_and_removed_with_their_objects() {
        let metrics = Metrics::register(&Registry::new()).unwrap();
        for number in 0..MAX_SOURCES + 5 {
            let source = Arc::new(Source { name: number.to_string(), ..Source::default() });
            metrics.observe(Some(&source), StatusCode::OK, Duration::ZERO);
        }
        let series = || metrics.requests.collect()[0].get_metric().len();
        assert_eq!(series(), MAX_SOURCES + 1);
        assert_eq!(metrics.requests.with_label_values(&["other", "", "", "2xx"]).get(), 5);
        metrics.retain(&Table::default());
        assert_eq!(series(), 1);
    }
}
