//! What users do while the faults are on. Each scenario is small, so that many seeds reach its races.

mod capacity;
mod churn;
mod collection;
mod election;
mod federation;
pub(crate) mod manifests;
mod rejection;
mod rollout;

use futures_util::future::LocalBoxFuture;

use crate::cluster::Cluster;
use crate::random::{pause, pick};

type ScenarioFn = fn(&Cluster) -> LocalBoxFuture<'_, ()>;

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// The number of nodes. With none, no scheduler runs and pods stay pending.
    pub(crate) nodes: u32,
    /// The controllers to run, as `--controllers` names them without the suffix `-controller`.
    pub(crate) controllers: &'static [&'static str],
    /// Whether each daemon has two replicas, which elect a leader.
    pub(crate) elects: bool,
    pub(crate) play: ScenarioFn,
}

const GC: &str = "garbage-collector";
const BINDER: &str = "persistentvolume-binder";
const PROTECTION: &str = "persistentvolumeclaim-protection";
const POD_GC: &str = "pod-garbage-collector";
const HUB: &[&str] = &["federation", "deployment", "replicaset", "statefulset", GC];

pub(crate) const ALL: &[Scenario] = &[
    scenario("statefulset-rollout", 1, &["statefulset"], |it| Box::pin(rollout::stateful_set(it))),
    scenario("deployment-rollout", 1, &["deployment", "replicaset"], |it| Box::pin(rollout::deployment(it))),
    scenario("daemonset-rollout", 3, &["daemonset"], |it| Box::pin(rollout::daemon_set(it))),
    scenario("statefulset", 1, &["statefulset", GC, BINDER, PROTECTION], |it| {
        Box::pin(churn::stateful_set(it))
    }),
    scenario("deployment", 1, &["deployment", "replicaset", "endpointslice", GC], |it| {
        Box::pin(churn::deployment(it))
    }),
    scenario("daemonset", 2, &["daemonset", "taint-eviction", POD_GC, GC], |it| {
        Box::pin(churn::daemon_set(it))
    }),
    scenario("job", 1, &["job", POD_GC, GC], |it| Box::pin(churn::job(it))),
    scenario("rejection", 1, &["statefulset", "daemonset", "deployment", "replicaset", BINDER], |it| {
        Box::pin(rejection::workloads(it))
    }),
    scenario("quota", 0, &["resourcequota", "replicaset"], |it| Box::pin(capacity::quota(it))),
    scenario("scheduling", 2, &[POD_GC], |it| Box::pin(capacity::scheduling(it))),
    scenario("owners", 0, &[GC], |it| Box::pin(collection::owners(it))),
    scenario("namespace", 0, &["namespace", "job", POD_GC, PROTECTION, GC], |it| {
        Box::pin(collection::namespace(it))
    }),
    scenario("volumes", 1, &[BINDER, PROTECTION, "ephemeral-volume", GC], |it| {
        Box::pin(collection::volumes(it))
    }),
    Scenario {
        elects: true,
        ..scenario("election", 1, &["replicaset"], |it| Box::pin(election::failover(it)))
    },
    scenario("federation", 0, HUB, |it| Box::pin(federation::churn(it))),
    Scenario {
        elects: true,
        ..scenario("federation-failover", 0, HUB, |it| Box::pin(federation::failover(it)))
    },
];

/// The scenario of a seed. Seeds take the scenarios in turn.
pub(crate) fn of(seed: u64) -> &'static Scenario {
    &ALL[(seed % ALL.len() as u64) as usize]
}

const fn scenario(
    name: &'static str,
    nodes: u32,
    controllers: &'static [&'static str],
    play: ScenarioFn,
) -> Scenario {
    Scenario { name, nodes, controllers, elects: false, play }
}

/// Waits between two actions: for about one request, one reconcile, or the start of a pod.
async fn think() {
    pause(0..pick(&[20, 1000, 5000])).await;
}

fn any_policy() -> &'static str {
    pick(&["Background", "Foreground", "Orphan"])
}
