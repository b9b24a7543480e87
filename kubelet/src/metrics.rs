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

/// Declares lazily registered metrics.
macro_rules! metrics {
    ($($(#[$doc:meta])* $name:ident: $kind:ty = $make:expr;)+) => {
        $($(#[$doc])* pub(crate) static $name: LazyLock<$kind> = LazyLock::new(|| $make.expect("the name is free"));)+
    };
}

metrics! {
    OPERATIONS: IntCounterVec =
        register_int_counter_vec!("kubelet_runtime_operations_total", "CRI calls, by operation.", &["operation_type"]);
    OPERATION_ERRORS: IntCounterVec =
        register_int_counter_vec!("kubelet_runtime_operations_errors_total", "Failed CRI calls, by operation.", &["operation_type"]);
    OPERATION_SECONDS: HistogramVec = register_histogram_vec!(
        "kubelet_runtime_operations_duration_seconds", "Duration of CRI calls, by operation.", &["operation_type"], buckets());
    RELIST_SECONDS: Histogram = register_histogram!(histogram_opts!(
        "kubelet_pleg_relist_duration_seconds", "Duration of a PLEG relist.", buckets()));
    RUNNING_PODS: IntGauge = register_int_gauge!("kubelet_running_pods", "Pods that have a running sandbox.");
    CONTAINERS: IntGaugeVec =
        register_int_gauge_vec!("kubelet_running_containers", "Containers by state.", &["container_state"]);
    STARTED_PODS: IntCounter = register_int_counter!("kubelet_started_pods_total", "Attempts to create a pod sandbox.");
    STARTED_PODS_ERRORS: IntCounter =
        register_int_counter!("kubelet_started_pods_errors_total", "Failed attempts to create a pod sandbox.");
    STARTED_USER_NAMESPACED_PODS: IntCounter =
        register_int_counter!("kubelet_started_user_namespaced_pods_total", "Attempts to start a pod in a user namespace.");
    STARTED_USER_NAMESPACED_PODS_ERRORS: IntCounter = register_int_counter!(
        "kubelet_started_user_namespaced_pods_errors_total", "Failed attempts to start a pod in a user namespace.");
    STARTED: IntCounterVec =
        register_int_counter_vec!("kubelet_started_containers_total", "Attempts to start a container.", &["container_type"]);
    STARTED_ERRORS: IntCounterVec = register_int_counter_vec!(
        "kubelet_started_containers_errors_total", "Containers that could not be started.", &["container_type", "code"]);
    TERMINATED: IntCounterVec = register_int_counter_vec!(
        "kubelet_terminated_containers_total", "Containers that terminated.", &["container_type", "exit_code", "reason"]);
    EVICTIONS: IntCounterVec = register_int_counter_vec!("kubelet_evictions", "Pods evicted.", &["eviction_signal"]);
    POD_START_SECONDS: Histogram = register_histogram!(histogram_opts!(
        "kubelet_pod_start_duration_seconds", "Time from the kubelet first seeing a pod until its phase is Running.", buckets()));
    NODE_NAME: IntGaugeVec = register_int_gauge_vec!("kubelet_node_name", "The node's name. The count is always 1.", &["node"]);
    PROBES: IntCounterVec = register_int_counter_vec!(
        "prober_probe_total", "Probes of containers by result.", &["probe_type", "result", "container", "pod", "namespace", "pod_uid"]);
    /// Not registered: only `/metrics/probes` has it.
    PROBE_SECONDS: HistogramVec = HistogramVec::new(
        histogram_opts!("prober_probe_duration_seconds", "Duration of probes of containers."), &["probe_type", "container", "pod", "namespace"]);
    RELIST_INTERVAL: Histogram = register_histogram!("kubelet_pleg_relist_interval_seconds", "Interval between PLEG relists.");
    /// `operation_type` is `create` for the first sync of a pod, then `sync`, or `kill` for its removal.
    POD_WORKER_SECONDS: HistogramVec =
        register_histogram_vec!("kubelet_pod_worker_duration_seconds", "Duration of one sync of a pod.", &["operation_type"]);
    CGROUP_SECONDS: HistogramVec = register_histogram_vec!(
        "kubelet_cgroup_manager_duration_seconds", "Duration of creating, updating and destroying pod cgroups.", &["operation_type"]);
    STORAGE_SECONDS: HistogramVec = register_histogram_vec!(
        "storage_operation_duration_seconds", "Duration of operations on volumes.", &["migrated", "operation_name", "status", "volume_plugin"],
        vec![0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0]);
    RESIZE_MILLISECONDS: HistogramVec = register_histogram_vec!(
        "kubelet_pod_resize_duration_milliseconds", "Time to apply the resize of a pod.", &["success"],
        vec![10.0, 50.0, 100.0, 500.0, 1e3, 2e3, 5e3, 1e4, 2e4, 3e4, 6e4, 12e4, 3e5, 6e5]);
    DEVICE_PLUGINS: IntCounterVec =
        register_int_counter_vec!("kubelet_device_plugin_registration_total", "Registrations of device plugins.", &["resource_name"]);
    DEVICE_ALLOCATION_SECONDS: HistogramVec = register_histogram_vec!(
        "kubelet_device_plugin_alloc_duration_seconds", "Duration of Allocate calls to device plugins.", &["resource_name"]);
    /// Exported only if the kubelet requests its own certificate.
    CERTIFICATE_TTL: IntGauge =
        register_int_gauge!("kubelet_certificate_manager_client_ttl_seconds", "Time until the client certificate expires.");
    CERTIFICATE_ERRORS: IntCounter = register_int_counter!(
        "kubelet_certificate_manager_client_expiration_renew_errors", "Failed renewals of the client certificate.");
}

/// Exports the counters of pod starts at zero, so that their first increase can be measured.
pub(crate) fn register_start_counters() {
    for counter in [
        &STARTED_PODS,
        &STARTED_PODS_ERRORS,
        &STARTED_USER_NAMESPACED_PODS,
        &STARTED_USER_NAMESPACED_PODS_ERRORS,
    ] {
        LazyLock::force(counter);
    }
}
