//! The loop that builds the routing table and hands it to the server.

use std::collections::HashSet;
use std::time::Duration;

use client::Key;
use process::health::Check;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::cluster::Cluster;
use super::fetch::Fetchers;
use super::options::Role;
use super::plan::{Changes, Plan, Ports};
use super::state::State;
use super::{Controller, RETRY_INTERVAL, publish};

/// How long the first table waits for its referents and for the node's pods.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a starting proxy waits for the API server before it serves from `--cache-dir`.
const RESTORE_DELAY: Duration = Duration::from_secs(1);
/// How long a proxy's table waits for the controller to copy a Secret that a route has begun to name.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);
/// After a build of fewer objects, the next change is built at once.
const MIN_PACED_OBJECTS: usize = 100;
/// The pause after a larger build, which batches changes as kube-proxy's `--min-sync-period` does.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(500);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Builder {
    controller: Controller,
    ports: Ports,
    fetchers: Fetchers,
    /// Until then the first table is not served while a referent is unread.
    startup_deadline: Option<Instant>,
    copies: AwaitedCopies,
    /// Since the last table that was served.
    changes: Changes,
}

impl Builder {
    pub(super) fn new(controller: Controller, ports: Ports) -> Self {
        let (fetchers, startup_deadline, copies, changes) = Default::default();
        Self { controller, ports, fetchers, startup_deadline, copies, changes }
    }

    /// Builds a table after each change. `synced` passes with the first.
    pub(super) async fn run(mut self, synced: Check) {
        let (shared, mut is_first) = (self.controller.shared.clone(), true);
        let launched = Instant::now();
        loop {
            let started = Instant::now();
            let Some(pause) = self.try_build() else {
                if is_first && launched.elapsed() >= RESTORE_DELAY && shared.state.lock().restore() {
                    continue;
                }
                sleep(started.elapsed()).await;
                let _ = timeout(RETRY_INTERVAL, shared.stale.notified()).await;
                continue;
            };
            let took = started.elapsed();
            self.startup_deadline = Some(started);
            if std::mem::take(&mut is_first) {
                self.copy_secrets().await;
                synced.pass();
            }
            shared.changed.send_replace(());
            // A stream of changes takes at most half of the thread. Endpoints change without a build.
            sleep(took.max(pause)).await;
            shared.stale.notified().await;
        }
    }

    /// Writes the copies once without the Lease, whose holder may still have `--role=all` and make none.
    async fn copy_secrets(&self) {
        let writes = match &*self.controller.shared.state.lock() {
            State { cluster, plan, is_served: true, .. } if cluster.role == Role::Controller => {
                publish::copies::updates(cluster, &plan.report)
            }
            _ => return,
        };
        publish::send(&self.controller.client, writes).await;
    }

    /// Returns the pause before the next build; `None` if the table cannot be served yet.
    fn try_build(&mut self) -> Option<Duration> {
        let Controller { shared, client, server, drain, occupancy } = &self.controller;
        let (started, mut state) = (Instant::now(), shared.state.lock());
        state.is_served = false;
        if !shared.watch(&mut state, client, drain) {
            state.served_ports = None;
            return None;
        }

        let State { cluster, cache, plan, .. } = &mut *state;
        plan.update(cluster, &self.ports, shared.is_exclusive, cache, &mut self.changes);
        let is_fetching = self.fetchers.reconcile(&self.changes.referents, &mut state, shared, client, drain);

        let may_wait = started < *self.startup_deadline.get_or_insert(started + FIRST_FETCH_TIMEOUT);
        let awaits_referents = may_wait && self.fetchers.are_pending(&state);
        let State { cluster, plan, is_served, served_ports, unpublished, .. } = &mut *state;
        let awaits_pods = may_wait
            && cluster.role != Role::Controller
            && !plan.report.ports.is_empty()
            && occupancy.lock().is_unknown(cluster);
        if awaits_referents || awaits_pods || self.copies.are_due(cluster, plan, &self.changes, started) {
            return None;
        }

        let changes = std::mem::take(&mut self.changes);
        // Routes are closed until their new referents are read, so the next build must not wait.
        let pause = if is_fetching { Duration::ZERO } else { pause_after(plan.count_built(&changes)) };
        if cluster.role != Role::Controller {
            self.controller.yield_ports(cluster);
            match changes.is_whole {
                true => server.replace(plan.table.clone()),
                false => server.update(plan.table.clone(), &changes.removed),
            }
        }
        unpublished.add_changes(cluster.role, &changes);
        for Key { namespace, name } in changes.secrets {
            let secret = [namespace, name];
            server.report_certificate(&secret, plan.report.expiries.get(&secret).copied());
        }
        debug!(ports = ?plan.report.ports, is_whole = changes.is_whole, took = ?started.elapsed(), "replaced the routing table");
        *is_served = true;
        *served_ports = Some(plan.report.ports.clone());
        Some(pause)
    }
}

fn pause_after(built: usize) -> Duration {
    if built < MIN_PACED_OBJECTS {
        return Duration::ZERO;
    }
    PAUSE_PER_OBJECT.saturating_mul(built.try_into().unwrap_or(u32::MAX)).min(MAX_PAUSE)
}

/// Holds a table back for a moment, so that a route can move to another Secret without a failed handshake.
#[derive(Default)]
pub(super) struct AwaitedCopies {
    /// The copies that the served table names, whether they exist or not; `None` before the first.
    known: Option<HashSet<Key>>,
    deadline: Option<Instant>,
}

impl AwaitedCopies {
    /// Whether the plan's table should wait. If not, it counts as served.
    pub(super) fn are_due(
        &mut self,
        cluster: &Cluster,
        plan: &Plan,
        changes: &Changes,
        now: Instant,
    ) -> bool {
        if cluster.role != Role::Proxy {
            return false;
        }

        let (named, unnamed): (Vec<_>, Vec<_>) = changes.copies().partition(|key| plan.names_copy(key));
        let is_missing = self
            .known
            .as_ref()
            .is_some_and(|known| named.iter().any(|key| !known.contains(key) && cluster.copy(key).is_none()));
        if is_missing && now < *self.deadline.get_or_insert(now + COPY_TIMEOUT) {
            return true;
        }

        let known = self.known.get_or_insert_default();
        known.extend(named);
        for key in &unnamed {
            known.remove(key);
        }
        self.deadline = None;
        false
    }
}
