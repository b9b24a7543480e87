//! Metrics under etcd's names, so that its dashboards and alerts work.

use std::sync::LazyLock;
use std::time::Instant;

use process::series::{counters, exponential, histograms};
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, register_int_counter, register_int_gauge_vec,
};

/// The process's counters and histograms.
pub(crate) static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

/// Counters and histograms of this process.
pub(crate) struct Metrics {
    pub(crate) wal_write: Histogram,
    pub(crate) wal_sync: Histogram,
    pub(crate) commit: Histogram,
    pub(crate) apply: Histogram,
    pub(crate) checkpoint: Histogram,
    pub(crate) leader_changes: IntCounter,
    pub(crate) proposals_failed: IntCounter,
    pub(crate) reads_failed: IntCounter,
    pub(crate) messages_dropped: IntCounter,
    pub(crate) puts: IntCounter,
    pub(crate) deletes: IntCounter,
    pub(crate) txns: IntCounter,
    pub(crate) ranges: IntCounter,
    pub(crate) events: IntCounter,
    pub(crate) freed: IntCounter,
    pub(crate) leases_granted: IntCounter,
    pub(crate) leases_renewed: IntCounter,
    pub(crate) leases_revoked: IntCounter,
    pub(crate) leases_expired: IntCounter,
    pub(crate) peer_bytes: IntCounterVec,
    pub(crate) peer_received: IntCounterVec,
    pub(crate) peer_failures: IntCounterVec,
    pub(crate) peer_round_trip: HistogramVec,
    pub(crate) calls_started: IntCounterVec,
    pub(crate) calls_handled: IntCounterVec,
    pub(crate) call_seconds: HistogramVec,
    pub(crate) client_received: IntCounter,
    pub(crate) client_sent: IntCounter,
}

/// Registration fails only for a name used twice, which the first test to touch it would show.
pub(crate) const UNIQUE: &str = "metric names are unique";

fn counter(name: &str, help: &str) -> IntCounter {
    register_int_counter!(name, help).expect(UNIQUE)
}

/// Registers a histogram with etcd's buckets, and three more below a millisecond for faster disks.
fn seconds_by(name: &str, help: &str, labels: &[&str]) -> HistogramVec {
    let mut buckets = vec![0.000_125, 0.000_25, 0.000_5];
    buckets.extend(exponential(0.001, 2.0, 14));
    histograms(name, help, labels, &buckets)
}

fn seconds(name: &str, help: &str) -> Histogram {
    seconds_by(name, help, &[]).with_label_values::<&str>(&[])
}

impl Metrics {
    /// Drops the series of a removed member. IDs are never reused.
    pub(crate) fn remove_peer(&self, member: u64) {
        let label = [format!("{member:x}")];
        for counters in [&self.peer_bytes, &self.peer_received, &self.peer_failures] {
            let _ = counters.remove_label_values(&label);
        }
        let _ = self.peer_round_trip.remove_label_values(&label);
    }

    fn new() -> Self {
        let grpc = ["grpc_type", "grpc_service", "grpc_method"];
        Self {
            wal_write: seconds(
                "etcd_disk_wal_write_duration_seconds",
                "Duration of a write to the WAL, without the fsync.",
            ),
            wal_sync: seconds("etcd_disk_wal_fsync_duration_seconds", "Duration of an fsync of the WAL."),
            commit: seconds(
                "etcd_disk_backend_commit_duration_seconds",
                "Duration of writing and syncing one batch to the WAL.",
            ),
            apply: seconds("etcd_server_apply_duration_seconds", "Duration of applying one raft entry."),
            checkpoint: seconds(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Duration of writing a checkpoint.",
            ),
            leader_changes: counter(
                "etcd_server_leader_changes_seen_total",
                "Leader changes that this member has seen.",
            ),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "Proposals that failed or timed out.",
            ),
            reads_failed: counter(
                "etcd_server_read_indexes_failed_total",
                "ReadIndex requests that timed out.",
            ),
            messages_dropped: counter(
                "etcd_server_heartbeat_send_failures_total",
                "Raft messages dropped because a peer's queue was full.",
            ),
            puts: counter("etcd_mvcc_put_total", "Puts applied."),
            deletes: counter("etcd_mvcc_delete_total", "Deletions applied."),
            txns: counter("etcd_mvcc_txn_total", "Transactions applied."),
            ranges: counter("etcd_mvcc_range_total", "Range requests served."),
            events: counter("etcd_debugging_mvcc_events_total", "Events sent to watchers."),
            freed: counter("etcd_debugging_mvcc_db_compaction_keys_total", "Changes freed after compaction."),
            leases_granted: counter("etcd_debugging_lease_granted_total", "Leases granted."),
            leases_renewed: counter(
                "etcd_debugging_lease_renewed_total",
                "Lease renewals that this member handled as the leader.",
            ),
            leases_revoked: counter("etcd_debugging_lease_revoked_total", "Leases revoked by clients."),
            leases_expired: counter(
                "etcd_debugging_server_lease_expired_total",
                "Leases this leader found expired.",
            ),
            peer_bytes: counters("etcd_network_peer_sent_bytes_total", "Bytes sent to a member.", &["To"]),
            peer_received: counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from a member.",
                &["From"],
            ),
            peer_failures: counters(
                "etcd_network_peer_sent_failures_total",
                "Failures to send to a member.",
                &["To"],
            ),
            peer_round_trip: seconds_by(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-trip time of a probe of a member.",
                &["To"],
            ),
            call_seconds: seconds_by("grpc_server_handling_seconds", "Duration of a gRPC call.", &grpc),
            client_received: counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
            ),
            client_sent: counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients."),
            calls_started: counters("grpc_server_started_total", "gRPC calls started.", &grpc),
            calls_handled: counters(
                "grpc_server_handled_total",
                "gRPC calls completed, by status code.",
                &["grpc_type", "grpc_service", "grpc_method", "grpc_code"],
            ),
        }
    }
}

/// Runs `work`, and records its duration.
pub(crate) fn time<T>(histogram: &Histogram, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = work();
    histogram.observe(began.elapsed().as_secs_f64());
    done
}

/// Registers the gauges that carry the member's ID and version as labels.
pub(crate) fn register_identity(member: u64, version: &str) {
    let labelled = |name: &str, label: &str, value: &str| {
        // Several members in one process share the names; each sets its own label.
        if let Ok(gauge) = register_int_gauge_vec!(name, "Always 1; the label holds the value.", &[label]) {
            gauge.with_label_values(&[value]).set(1);
        }
    };
    labelled("etcd_server_id", "server_id", &format!("{member:x}"));
    labelled("etcd_server_version", "server_version", version);
    labelled(
        "etcd_cluster_version",
        "cluster_version",
        version.rsplit_once('.').map_or(version, |(minor, _)| minor),
    );
}
