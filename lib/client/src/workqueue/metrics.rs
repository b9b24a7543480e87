//! The work queues' metrics, under client-go's names.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use process::series::{counters, exponential, gauges, histograms};
use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    register_gauge_vec,
};
use tokio::time::Instant;

/// How often the gauges of unfinished work are updated.
const TICK: Duration = Duration::from_secs(1);

struct Families {
    adds: IntCounterVec,
    depth: IntGaugeVec,
    retries: IntCounterVec,
    queue_duration: HistogramVec,
    work_duration: HistogramVec,
    unfinished: GaugeVec,
    longest: GaugeVec,
}

static FAMILIES: LazyLock<Families> = LazyLock::new(|| {
    let labels = &["name"];
    let duration = |name, help| histograms(name, help, labels, &exponential(1e-8, 10.0, 10));
    let seconds = |name: &str, help: &str| {
        register_gauge_vec!(name, help, labels).expect("the name is registered once")
    };
    Families {
        adds: counters("workqueue_adds_total", "Keys added to the work queue", labels),
        depth: gauges("workqueue_depth", "Keys waiting in the work queue", labels),
        retries: counters("workqueue_retries_total", "Retries of failed keys", labels),
        queue_duration: duration("workqueue_queue_duration_seconds", "How long a key waited in the queue"),
        work_duration: duration("workqueue_work_duration_seconds", "How long processing a key took"),
        unfinished: seconds(
            "workqueue_unfinished_work_seconds",
            "Seconds of work in progress; a growing value means stuck workers",
        ),
        longest: seconds(
            "workqueue_longest_running_processor_seconds",
            "How long the longest running reconcile has been running",
        ),
    }
});

/// The metrics of one queue. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct QueueMetrics {
    pub(crate) adds: IntCounter,
    pub(crate) depth: IntGauge,
    pub(crate) retries: IntCounter,
    pub(crate) queue_duration: Histogram,
    work_duration: Histogram,
    unfinished: Gauge,
    longest: Gauge,
}

impl QueueMetrics {
    pub(crate) fn new(name: &str) -> Self {
        let (families, labels) = (&*FAMILIES, &[name]);
        Self {
            adds: families.adds.with_label_values(labels),
            depth: families.depth.with_label_values(labels),
            retries: families.retries.with_label_values(labels),
            queue_duration: families.queue_duration.with_label_values(labels),
            work_duration: families.work_duration.with_label_values(labels),
            unfinished: families.unfinished.with_label_values(labels),
            longest: families.longest.with_label_values(labels),
        }
    }

    /// Runs `work` and records its duration, also in the gauges of unfinished work while it runs.
    pub(crate) async fn time<F: Future>(&self, work: F) -> F::Output {
        let (start, mut recorded) = (Instant::now(), 0.0);
        let mut work = std::pin::pin!(work);
        let output = loop {
            if let Ok(output) = tokio::time::timeout(TICK, &mut work).await {
                break output;
            }
            let elapsed = start.elapsed().as_secs_f64();
            self.unfinished.add(elapsed - recorded);
            self.longest.set(self.longest.get().max(elapsed));
            recorded = elapsed;
        };
        if recorded > 0.0 {
            self.unfinished.sub(recorded);
            // Other running reconciles set it again at their next tick.
            self.longest.set(0.0);
        }
        self.work_duration.observe(start.elapsed().as_secs_f64());
        output
    }
}
