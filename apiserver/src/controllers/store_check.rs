//! The readiness check of each store. Its reads also make an idle server notice that its member hangs.
//!
//! It outlasts an election, and a store that is only slow: all servers would fail together, and leave a load balancer
//! nowhere to go.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use process::health::Check;
use process::{Drain, Health};
use tokio::time::{Instant, sleep};

use crate::storage::{Cacher, Caches, sleep_ignoring_pauses};

/// The time between reads. With a single member there is no failover to hurry for.
const INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL_SINGLE: Duration = Duration::from_secs(1);
/// After this long without a consistent read the member is asked whether it has a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout and the interval of the leader check.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the member may report a leader while reads still fail.
const MAX_LEADER_CHECKS: usize = 5;
/// The store serves reads while the caches lag, but watches and authorization depend on them.
const MAX_CACHE_LAG: Duration = Duration::from_secs(120);

/// Keeps the checks `etcd` and `etcd-override-N` up to date until shutdown.
pub(super) fn spawn(drain: &Drain, caches: &Caches, health: &Health) {
    for (index, cacher) in caches.cachers().iter().enumerate() {
        let name = if index == 0 { "etcd" } else { format!("etcd-override-{}", index - 1).leak() };
        drain.spawn_until_drain("store check", run(cacher.clone(), health.check(name)));
    }
}

async fn run(cacher: Arc<Cacher>, check: Check) {
    let interval = if cacher.kv.members > 1 { INTERVAL } else { INTERVAL_SINGLE };
    // A revision of the store that the caches have yet to reach, and when it was read.
    let mut awaited = None;
    loop {
        let read = async {
            loop {
                match cacher.revision().await {
                    Ok(revision) => return revision,
                    Err(_) => sleep(INTERVAL).await,
                }
            }
        };
        let newest = tokio::select! {
            biased;
            newest = read => newest,
            never = diagnose_delay(&cacher, &check) => match never {},
        };
        let (revision, since) = *awaited.get_or_insert((newest, Instant::now()));
        // A restore lowers the revision.
        if cacher.wait_for_revision(revision.min(newest), INTERVAL).await {
            awaited = None;
        }
        if awaited.is_some() && since.elapsed() > MAX_CACHE_LAG {
            check.fail(format!("the watch caches have not reached revision {revision} in {MAX_CACHE_LAG:?}"));
        } else {
            check.pass();
        }
        sleep(interval).await;
    }
}

async fn diagnose_delay(cacher: &Cacher, check: &Check) -> Infallible {
    sleep_ignoring_pauses(ELECTION_TIMEOUT).await;
    let mut leader_checks = 0;
    loop {
        tokio::select! {
            biased;
            leader = cacher.kv.check_leader() => match leader {
                Ok(()) if leader_checks < MAX_LEADER_CHECKS => leader_checks += 1,
                Ok(()) => check.fail("the store has a leader, but no consistent read succeeds"),
                Err(error) => check.fail(error.to_string()),
            },
            () = sleep_ignoring_pauses(LEADER_CHECK_TIMEOUT) => check.fail("the store does not respond"),
        }
        sleep_ignoring_pauses(LEADER_CHECK_TIMEOUT).await;
    }
}
