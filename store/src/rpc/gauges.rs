//! Gauges that are read from the member's state at each scrape.

use std::sync::LazyLock;

use prometheus::{IntGauge, register_int_gauge};

use crate::metrics::{METRICS, UNIQUE};
use crate::raft::Role;
use crate::shared::Shared;

/// Name, help, and where the figure comes from.
type Row = (&'static str, &'static str, fn(&Shared) -> i64);

/// What is looked up when somebody asks.
const GAUGES: [Row; 17] = [
    ("etcd_server_has_leader", "Whether there is a leader.", |shared| {
        (shared.standing.borrow().leader != 0).into()
    }),
    ("etcd_server_is_leader", "Whether this member leads.", |shared| {
        (shared.standing.borrow().role == Role::Leader).into()
    }),
    ("etcd_server_is_learner", "Whether this member only listens.", |shared| {
        shared.state.read().configuration.learners.contains(&shared.identity.member).into()
    }),
    ("etcd_server_proposals_committed_total", "Last entry agreed on.", |shared| {
        shared.standing.borrow().committed as i64
    }),
    ("etcd_server_proposals_applied_total", "Last entry applied.", |shared| {
        shared.state.read().applied.index as i64
    }),
    ("etcd_server_proposals_pending", "Commands on their way.", |shared| shared.in_flight() as i64),
    ("etcd_server_quota_backend_bytes", "Bytes of keys and values allowed.", |shared| shared.quota as i64),
    ("etcd_mvcc_db_total_size_in_bytes", "Bytes of keys and values.", |shared| {
        shared.state.read().kv.size() as i64
    }),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: nothing unused is kept.", |shared| {
        shared.state.read().kv.size() as i64
    }),
    ("etcd_debugging_mvcc_keys_total", "Keys.", |shared| shared.state.read().kv.key_count() as i64),
    ("etcd_debugging_mvcc_current_revision", "Newest revision.", |shared| shared.state.read().kv.revision()),
    ("etcd_debugging_mvcc_compact_revision", "Oldest revision to be read.", |shared| {
        shared.state.read().kv.compacted()
    }),
    ("etcd_debugging_mvcc_watcher_total", "Watched ranges.", |shared| shared.watchers.count() as i64),
    ("etcd_debugging_store_watchers", "Watched ranges.", |shared| shared.watchers.count() as i64),
    ("windlass_store_leases", "Leases.", |shared| shared.state.read().kv.leases().count() as i64),
    ("windlass_store_members", "Members of the cluster.", |shared| shared.state.read().members.len() as i64),
    ("windlass_store_alarms", "Alarms raised.", |shared| shared.state.read().alarms.len() as i64),
];

static REGISTERED: LazyLock<Vec<IntGauge>> = LazyLock::new(|| {
    GAUGES.iter().map(|(name, help, _)| register_int_gauge!(*name, *help).expect(UNIQUE)).collect()
});

/// Looks the gauges up, for a report that is about to be made.
pub(crate) fn refresh(shared: &Shared) {
    LazyLock::force(&METRICS);
    for (gauge, (_, _, value)) in REGISTERED.iter().zip(GAUGES) {
        gauge.set(value(shared));
    }
}
