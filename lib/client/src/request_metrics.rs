//! Counts and times the requests to the API server, over either protocol, under client-go's names.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use process::series::{counters, histograms};
use prometheus::{HistogramVec, IntCounterVec};

const LATENCIES: &[f64] = &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

static REQUESTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Requests to the API server, by status code.";
    counters("rest_client_requests_total", help, &["code", "host", "method"])
});

static DURATIONS: LazyLock<HistogramVec> = LazyLock::new(|| {
    let help = "Time until the API server's response began.";
    histograms("rest_client_request_duration_seconds", help, &["host", "verb"], LATENCIES)
});

/// The metrics of the requests to one server.
#[derive(Clone, Debug)]
pub(crate) struct RequestMetrics {
    host: Arc<str>,
}

impl RequestMetrics {
    /// `server` is a URL.
    pub(crate) fn new(server: &str) -> Self {
        let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
        let authority = rest.split('/').next().unwrap_or_default();
        Self { host: authority.rsplit('@').next().unwrap_or_default().into() }
    }

    /// Records a request; `code` is `None` if it got no response.
    pub(crate) fn observe(&self, method: &str, started: Instant, code: Option<u16>) {
        let code = code.and_then(|code| http::StatusCode::from_u16(code).ok());
        let code = code.as_ref().map_or("<error>", http::StatusCode::as_str);
        REQUESTS.with_label_values(&[code, &*self.host, method]).inc();
        DURATIONS.with_label_values(&[&*self.host, method]).observe(started.elapsed().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_by_code_and_host() {
        let metrics = RequestMetrics::new("https://user:secret@counted.test:6443/prefix");
        for code in [Some(200), Some(200), None] {
            metrics.observe("GET", Instant::now(), code);
        }
        let count = |code| REQUESTS.with_label_values(&[code, "counted.test:6443", "GET"]).get();
        assert_eq!((count("200"), count("<error>")), (2, 1));
        assert_eq!(DURATIONS.with_label_values(&["counted.test:6443", "GET"]).get_sample_count(), 3);
    }
}
