//! The leader's loop, which writes statuses, events, records of problems and hosts, copies of Secrets and the LoadBalancer Services.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::leader::{self, LeaseOptions};
use client::{Client, EventType, Key, ListOptions, Recorder, Target};
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use parking_lot::Mutex;
use process::Drain;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use super::RETRY_INTERVAL;
use super::cluster::{Cluster, GatewayApiKind};
use super::objects::gateway::GROUP;
use super::objects::ingress::MANAGER;
use super::options::Role;
use super::plan::{Classes, Impact, ObjectId, Ports, Report, Scope, Warning};
use super::publish::problems::{Problems, Warnings};
use super::publish::{self, copies, exposure, gateway_services, hosts, problems, status};
use super::state::{Shared, State, Unpublished};

/// The pause between two passes, which batches a burst of changes.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Events expire after an hour, so those that still hold are repeated.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The most events in one pass; the recorder drops what it cannot queue.
const MAX_EVENTS_PER_PASS: usize = 100;

#[derive(Clone)]
pub(super) struct Leader {
    pub shared: Arc<Shared>,
    pub ports: Ports,
    pub has_load_balancer: bool,
}

impl Leader {
    /// Runs leader election until the drain. Losing the Lease stops the writes, but not the process.
    pub(super) async fn run_election(self, client: Client, lease: Option<LeaseOptions>, drain: Drain) {
        let recorder = Recorder::new(&client, MANAGER, "", &drain);
        loop {
            let (term, own, recorder) = (drain.child(), self.clone(), recorder.clone());
            let _election =
                leader::start(client.clone(), lease.clone(), &term, |client| own.lead(client, recorder));
            term.draining().await;
            sleep(RETRY_INTERVAL).await;
            warn!("lost the leader election Lease; rejoining the election");
        }
    }

    async fn lead(self, client: Client, recorder: Recorder) {
        // Another leader may have written anything.
        self.shared.state.lock().unpublished = Unpublished::default();

        let problems = Mutex::default();
        tokio::join!(self.watch_records(&client, &problems), self.publish(&client, &recorder, &problems));
    }

    /// Keeps the cache of the problems' records current.
    async fn watch_records(&self, client: &Client, problems: &Mutex<Problems>) {
        let target = Target::of::<ConfigMap>().in_namespace(exposure::NAME);
        let options = ListOptions { labels: problems::LABEL.to_owned(), ..ListOptions::default() };
        client::list_and_watch(client, &target, &options, |event| {
            problems.lock().apply(&event);
            self.shared.changed.send_replace(());
        })
        .await;
    }

    async fn publish(&self, client: &Client, recorder: &Recorder, problems: &Mutex<Problems>) {
        let mut changed = self.shared.changed.subscribe();
        let mut repeat_at = Instant::now() + EVENT_REPEAT_INTERVAL;
        loop {
            if Instant::now() >= repeat_at {
                problems.lock().repeat_events();
                repeat_at = Instant::now() + EVENT_REPEAT_INTERVAL;
            }

            changed.mark_unchanged();
            let writes = self.pass(&mut self.shared.state.lock(), &mut problems.lock(), Instant::now());
            let has_recorded_all = record_events(&mut problems.lock(), recorder);
            let has_written_all = publish::send(client, writes).await;
            if !has_written_all {
                self.shared.state.lock().unpublished = Unpublished::default();
            }

            let is_done = has_written_all && has_recorded_all;
            sleep(if is_done { BATCH_DELAY } else { RETRY_INTERVAL }).await;
            if is_done {
                let due = problems.lock().next_write().unwrap_or(repeat_at);
                let _ = timeout_at(due, changed.changed()).await;
            }
        }
    }

    /// The writes for what has changed since the last pass.
    pub(super) fn pass(
        &self,
        state: &mut State,
        problems: &mut Problems,
        now: Instant,
    ) -> Vec<publish::Write> {
        if !state.is_served {
            return Vec::new();
        }
        let mut unpublished = state.unpublished.take();
        let State { cluster, plan, is_complete, .. } = &*state;
        let report = &plan.report;
        let scope = &unpublished.objects;

        let mut writes = Vec::new();
        let has_copies = cluster.role == Role::Controller;
        if let Scope::Only(ids) = scope {
            unpublished.host_records.extend(ids.iter().map(|(key, _)| hosts::key_of(&key.namespace)));
            writes.extend(
                unpublished
                    .host_records
                    .iter()
                    .filter_map(|key| hosts::record(cluster, &report.holdings, key)),
            );

            let named = plan.report_for_copies(&unpublished.copies);
            writes.extend(has_copies.then(|| copies::updates(cluster, &named)).into_iter().flatten());
            if *is_complete {
                writes.extend(copies::deletions_among(cluster, &named, unpublished.copies.iter()));
            }
        } else {
            writes.extend(hosts::records(cluster, &report.holdings));

            writes.extend(has_copies.then(|| copies::updates(cluster, report)).into_iter().flatten());
            if *is_complete {
                writes.extend(copies::deletions(cluster, report));
            }
        }

        writes.extend(exposure::lost_replicas(cluster));
        let shared_ports =
            Vec::from_iter(report.ports.iter().copied().filter(|port| !self.ports.is_dedicated(*port)));
        writes.extend(exposure::service(cluster, &shared_ports).filter(|_| self.has_load_balancer));
        writes.extend(gateway_services::updates(cluster, &report.gateway, scope));
        if *is_complete {
            writes.extend(gateway_services::deletions(cluster, &report.gateway));
        }

        let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        writes.extend(status::gateway_api(cluster, &report.gateway, self.has_load_balancer, &time, scope));
        let addresses =
            exposure::addresses(cluster, self.has_load_balancer, &[self.ports.http, self.ports.https]);
        writes.extend(status::ingresses(cluster, &addresses, scope));

        problems.update(scope, self.warnings(cluster, report, scope));
        writes.extend(problems.writes(cluster, now));
        writes
    }

    /// The present warnings about the objects in `scope`.
    fn warnings(&self, cluster: &Cluster, report: &Report, scope: &Scope) -> BTreeMap<ObjectId, Warnings> {
        let mut warnings = match scope {
            Scope::All => report.warnings.clone(),
            Scope::Only(ids) => ids.iter().flat_map(|id| report.warnings_of(id)).cloned().collect(),
        };

        let classes = Classes::of(cluster);
        let problem = |port| {
            let unavailable = exposure::bind_error(cluster, port).map(|message| ("PortUnavailable", message));
            unavailable.or_else(|| Some(("PortShared", exposure::shared_port(cluster, port)?)))
        };
        for (reason, message) in [self.ports.http, self.ports.https].into_iter().filter_map(problem) {
            let served = scope
                .select(None, &cluster.ingresses)
                .into_iter()
                .filter(|(_, entry)| classes.select(&entry.body).is_some());
            let warning = |key: &Key| Warning {
                kind: None,
                key: key.clone(),
                reason,
                impact: Impact::Deviation,
                message: message.clone(),
            };
            warnings.extend(served.map(|(key, _)| warning(key)));
        }

        let with_uid = |warning: Warning| {
            let uid = match warning.kind {
                None => &cluster.ingresses.get(&warning.key)?.uid,
                Some(GatewayApiKind::Gateway) => &cluster.gateways.get(&warning.key)?.uid,
                Some(kind) => &cluster.route(kind, &warning.key)?.uid,
            };
            Some((uid.clone(), warning))
        };
        let mut by_object = BTreeMap::<ObjectId, Warnings>::new();
        for (uid, warning) in warnings.into_iter().filter_map(with_uid) {
            by_object.entry((warning.key.clone(), warning.kind)).or_default().insert((uid, warning));
        }
        by_object
    }
}

/// Records the events that are due. Returns whether none is left.
fn record_events(problems: &mut Problems, recorder: &Recorder) -> bool {
    for (uid, warning) in std::iter::from_fn(|| problems.next_event()).take(MAX_EVENTS_PER_PASS) {
        let object = ObjectReference {
            api_version: Some(format!("{}/v1", warning.kind.map_or("networking.k8s.io", |_| GROUP))),
            kind: Some(warning.kind.map_or("Ingress", GatewayApiKind::name).to_owned()),
            namespace: Some(warning.key.namespace.clone()),
            name: Some(warning.key.name.clone()),
            uid: Some(uid.to_string()),
            ..ObjectReference::default()
        };
        recorder.event(object, EventType::Warning, warning.reason, &warning.message);
    }
    !problems.has_events()
}
