//! One seed from beginning to end, and what a scenario can do to the cluster as its user.

mod federation;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client::PatchKind;
use client::transport::Write;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

use crate::daemon::{self, Component};
use crate::invariants::{Violation, convergence};
use crate::network::{Faults, MAX_LAG};
use crate::object::Fields;
use crate::random::{pause, pick};
use crate::report::Report;
use crate::scenarios::{Scenario, manifests};
use crate::server::{Actor, Server, target_of};
use crate::{clock, host, kubelet};

/// How long a converged cluster must stay unchanged: longer than any watch lags.
const QUIET: Duration = Duration::from_millis(2 * MAX_LAG as u64);
/// How long a cluster without faults may take to converge, in time and in writes.
const CONVERGENCE_TIME: Duration = Duration::from_secs(10 * 60);
const CONVERGENCE_WRITES: u64 = 2000;
/// The maximum time between two rounds of clock steps, in milliseconds.
const MAX_STEP_INTERVAL: u32 = 10_000;

#[derive(Default)]
struct Shared {
    server: Mutex<Server>,
    faults: Mutex<Option<Faults>>,
    processes: AtomicU32,
    federation: federation::State,
}

#[derive(Clone, Default)]
pub(crate) struct Cluster(Arc<Shared>);

/// Plays a scenario under faults, ends the faults and waits for convergence.
pub(crate) async fn run(scenario: &'static Scenario, traces: bool) -> Report {
    let cluster = Cluster::default();
    cluster.server().report.traces = traces;
    cluster.server().invariants.leaders.are_elected = scenario.elects;
    cluster.server().report.trace(format_args!("scenario {}", scenario.name));
    cluster.create(&manifests::namespace(manifests::NAMESPACE));
    cluster.boot(scenario);
    tokio::spawn(cluster.clone().keep_stepping_clocks());
    // The first processes start without faults, or many scenarios would be over before any cache is filled.
    pause(100..200).await;
    cluster.start_faults();
    (scenario.play)(&cluster).await;
    pause(0..10_000).await;
    cluster.converge().await;
    let mut report = std::mem::take(&mut cluster.server().report);
    for member in cluster.members() {
        report.absorb(std::mem::take(&mut member.server().report));
    }
    report
}

impl Cluster {
    fn boot(&self, scenario: &'static Scenario) {
        let clock_of = |host: &str| self.server().clock_of(host);
        let clock = clock_of("API server");
        self.server().clock = clock;
        self.create(&manifests::namespace("kube-system"));
        for node in (0..scenario.nodes).map(manifests::node) {
            // The clock has to exist for the first round of steps.
            clock_of(node.name());
            self.create(&node);
        }

        tokio::spawn(kubelet::run(self.clone()));
        let (replicas, max_fault_interval) =
            if scenario.elects { (2, 20_000) } else { (1, pick(&[15_000, 60_000, 600_000])) };
        let supervise = |component: Component, replica: u32| {
            let clock = clock_of(&format!("{} {replica}", component.lease()));
            tokio::spawn(daemon::supervise(self.clone(), scenario, component, clock, max_fault_interval));
        };
        for replica in 0..replicas {
            supervise(Component::Controllers, replica);
            if scenario.nodes > 0 {
                supervise(Component::Scheduler, replica);
            }
        }
    }

    /// Steps clocks while the faults are on, those of a federation's members too.
    async fn keep_stepping_clocks(self) {
        loop {
            pause(0..MAX_STEP_INTERVAL).await;
            self.step_clocks();
        }
    }

    fn step_clocks(&self) {
        clock::step(self.faults().clock_step, &mut self.server().report);
    }

    pub(crate) fn server(&self) -> MutexGuard<'_, Server> {
        self.0.server.try_lock().expect("there is one thread, and nobody waits while holding the server")
    }

    pub(crate) fn faults(&self) -> Faults {
        self.0.faults.lock().unwrap_or_default()
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.0.faults.lock().is_some()
    }

    pub(crate) fn start_faults(&self) {
        *self.0.faults.lock() = Some(Faults::random());
        self.step_clocks();
    }

    pub(crate) fn next_process(&self) -> u32 {
        self.0.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Ends the faults and waits until every object is as it should be and stays so.
    pub(crate) async fn converge(&self) {
        self.converge_to(|| self.with_federation(convergence::check_all)).await;
    }

    /// Ends the faults and waits until the writes have stopped and `check` passes.
    pub(crate) async fn converge_to(&self, check: impl Fn() -> Result<(), Violation>) {
        *self.0.faults.lock() = None;
        clock::correct();
        self.server().report.trace("faults end");
        let clusters: Vec<_> = std::iter::once(self.clone()).chain(self.members()).collect();
        let count = || clusters.iter().map(|one| one.server().report.writes).sum::<u64>();
        let (started_at, writes) = (host::elapsed(), count());
        let mut deadline = started_at + CONVERGENCE_TIME;
        loop {
            tokio::time::sleep(QUIET / 2).await;
            let now = host::elapsed();
            let changed_at =
                clusters.iter().map(|one| one.server().store.changed_at).fold(started_at, Duration::max);
            let result = if now - changed_at < QUIET {
                Err(("convergence", "the writes do not stop".to_owned()))
            } else {
                check()
            };
            let Err((invariant, detail)) = result else { return };

            // As upstream, `minReadySeconds` count from the Ready condition's time, also if a fast clock wrote it.
            let wait =
                clusters.iter().filter_map(|one| convergence::min_ready_wait(&one.server().store)).max();
            if let Some(wait) = wait {
                deadline = deadline.max(now + wait + CONVERGENCE_TIME);
            }
            if now > deadline || count() - writes > CONVERGENCE_WRITES {
                return self.server().report.violation(invariant, detail);
            }
        }
    }

    /// Returns whether the object was created: its name may be taken, its namespace gone or its quota used up.
    pub(crate) fn create(&self, object: &Value) -> bool {
        self.write(object, &Write::Create(object.to_string().into()))
    }

    /// Merges a patch into the object of this kind and name, if there is one.
    pub(crate) fn patch(&self, object: &Value, patch: &Value) {
        self.write(object, &Write::Patch(PatchKind::Merge, patch.to_string().into()));
    }

    /// Deletes the object of this kind and name, if there is one that is not terminating.
    pub(crate) fn delete(&self, object: &Value, policy: &str) {
        if self.get(object).is_some_and(|object| !object.is_terminating()) {
            let options = DeleteOptions { propagation_policy: Some(policy.to_owned()), ..Default::default() };
            self.write(object, &Write::Delete(client::DeleteRequest { options: Some(options) }));
        }
    }

    /// Deletes an object and creates it again as soon as its name is free, if that is within some seconds.
    pub(crate) async fn recreate(&self, object: &Value, policy: &str) {
        self.delete(object, policy);
        let mut history = self.server().store.history(object.kind());
        let gone = async { while self.get(object).is_some() && history.changed().await.is_ok() {} };
        if tokio::time::timeout(QUIET, gone).await.is_ok() && self.create(object) {
            self.server().report.fault("recreation", object.title());
        }
    }

    /// The stored object of this kind and name.
    pub(crate) fn get(&self, object: &Value) -> Option<Value> {
        self.server().store.get(object.kind(), object.namespace(), object.name()).cloned()
    }

    /// A random object of a kind.
    pub(crate) fn any(&self, kind: &str) -> Option<Value> {
        let server = self.server();
        let all: Vec<_> = server.store.all(kind).collect();
        (!all.is_empty()).then(|| pick(&all).clone())
    }

    pub(crate) fn delete_any(&self, kind: &str, policy: &str) {
        if let Some(object) = self.any(kind) {
            self.delete(&object, policy);
        }
    }

    fn write(&self, object: &Value, write: &Write) -> bool {
        match self.server().write(Actor::User, &target_of(object), write, "") {
            Err(error) if error.code() == Some(422) => panic!("the scenario is invalid: {error}"),
            result => result.is_ok(),
        }
    }
}
