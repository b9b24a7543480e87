//! Metrics under upstream's names.

use std::sync::LazyLock;

use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets,
    histogram_opts, register_histogram, register_histogram_vec, register_int_counter,
    register_int_counter_vec, register_int_gauge, register_int_gauge_vec,
};

/// From half a millisecond to four minutes.
fn buckets() -> Vec<f64> {
    exponential_buckets(0.000_5, 2.0, 19).expect("the buckets grow")
}

/// One line a metric: name in the code, kind, name, help, labels.
macro_rules! metrics {
    ($($(#[$doc:meta])+ $name:ident: $kind:ty = $make:expr;)+) => {
        $($(#[$doc])+ pub(crate) static $name: LazyLock<$kind> = LazyLock::new(|| $make.expect("the name is free"));)+
    };
}

metrics! {
    /// Calls to the runtime by name.
    OPERATIONS: IntCounterVec =
        register_int_counter_vec!("kubelet_runtime_operations_total", "Calls to the runtime.", &["operation_type"]);
    /// Those that failed.
    OPERATION_ERRORS: IntCounterVec =
        register_int_counter_vec!("kubelet_runtime_operations_errors_total", "Failed calls to the runtime.", &["operation_type"]);
    /// How long they took.
    OPERATION_SECONDS: HistogramVec = register_histogram_vec!(
        "kubelet_runtime_operations_duration_seconds", "Duration of calls to the runtime.", &["operation_type"], buckets());
    /// Looks at all sandboxes and containers.
    RELIST_SECONDS: Histogram = register_histogram!(histogram_opts!(
        "kubelet_pleg_relist_duration_seconds", "Duration of a look at all that runs.", buckets()));
    /// Pods with a sandbox that runs.
    RUNNING_PODS: IntGauge = register_int_gauge!("kubelet_running_pods", "Pods that have a running sandbox.");
    /// Containers by state.
    CONTAINERS: IntGaugeVec =
        register_int_gauge_vec!("kubelet_running_containers", "Containers by state.", &["container_state"]);
    /// Sandboxes made.
    STARTED_PODS: IntCounter = register_int_counter!("kubelet_started_pods_total", "Pods for which a sandbox was made.");
    /// Sandboxes that could not be made.
    STARTED_PODS_ERRORS: IntCounter =
        register_int_counter!("kubelet_started_pods_errors_total", "Sandboxes that could not be made.");
    /// Containers started.
    STARTED: IntCounterVec =
        register_int_counter_vec!("kubelet_started_containers_total", "Containers started.", &["container_type"]);
    /// Containers that could not be.
    STARTED_ERRORS: IntCounterVec = register_int_counter_vec!(
        "kubelet_started_containers_errors_total", "Containers that could not be started.", &["container_type", "code"]);
    /// Containers that ended.
    TERMINATED: IntCounterVec = register_int_counter_vec!(
        "kubelet_terminated_containers_total", "Containers that terminated.", &["container_type", "exit_code", "reason"]);
    /// Pods evicted, by signal or limit.
    EVICTIONS: IntCounterVec = register_int_counter_vec!("kubelet_evictions", "Pods evicted.", &["eviction_signal"]);
    /// From the first sight of a pod to its running.
    POD_START_SECONDS: Histogram = register_histogram!(histogram_opts!(
        "kubelet_pod_start_duration_seconds", "Time from the first sight of a pod to its running.", buckets()));
    /// This node, as a label.
    NODE_NAME: IntGaugeVec = register_int_gauge_vec!("kubelet_node_name", "The node's name. The count is always 1.", &["node"]);
    /// Probes by result.
    PROBES: IntCounterVec = register_int_counter_vec!(
        "prober_probe_total", "Probes of containers by result.", &["probe_type", "result", "container", "pod", "namespace", "pod_uid"]);
}
