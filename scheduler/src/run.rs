//! The shell around the decisions: feeds them from watches, carries out what they say.

mod bind;
mod bind_volumes;
mod refuse;
mod shared;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use client::{Api, Change, Client, Informer, Object, Recorder};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use parking_lot::Mutex;
use process::{Drain, Health};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tracing::info;

use self::shared::Shared;
use crate::cache::{ClusterState, Snapshot, Volumes};
use crate::framework::{Decision, Event, Plugin, decide};
use crate::metrics;
use crate::node::PodInfo;
use crate::plugins::{default_profile, volumes};
use crate::queue::Queue;

/// The scheduler that pods ask for when they name none.
const NAME: &str = "default-scheduler";
/// Pods whose fate we tell the API server of at once.
const CALLS: usize = 256;

struct Scheduler {
    client: Client,
    pods: Api<Pod>,
    volumes: Volumes,
    budgets: client::Cache<PodDisruptionBudget>,
    recorder: Recorder,
    shared: Arc<Shared>,
    plugins: Vec<Box<dyn Plugin>>,
    calls: Semaphore,
    drain: Drain,
}

/// Follows the cluster and places pods until the drain begins.
pub(crate) async fn run(client: Client, health: &Health, drain: &Drain) {
    let synced = health.check("informers");
    let plugins = default_profile();
    let shared = Arc::new_cyclic(|weak: &std::sync::Weak<Shared>| {
        let claims =
            follow::<PersistentVolumeClaim>(&client, weak, drain, |shared, _| shared.wake(Event::Volume));
        let volumes =
            follow::<PersistentVolume>(&client, weak, drain, |shared, _| shared.wake(Event::Volume));
        let classes = follow::<StorageClass>(&client, weak, drain, |shared, _| shared.wake(Event::Volume));
        Shared {
            cluster: Mutex::new(ClusterState::new(Volumes { claims, volumes, classes })),
            queue: Mutex::new(Queue::new(&plugins)),
            news: Notify::new(),
        }
    });
    let weak = Arc::downgrade(&shared);
    let namespaces = follow::<Namespace>(&client, &weak, drain, Shared::namespace_changed);
    let nodes = follow::<Node>(&client, &weak, drain, |shared, change| shared.node_changed(change));
    let budgets = Informer::new(&client).start(drain);
    // Nodes before pods: the first pods must not be told that there are no nodes.
    nodes.synced().await;
    namespaces.synced().await;
    let pods = follow::<Pod>(&client, &weak, drain, |shared, change| shared.pod_changed(change));
    let Volumes { claims, volumes, classes } = shared.cluster.lock().volumes().clone();
    claims.synced().await;
    volumes.synced().await;
    classes.synced().await;
    budgets.synced().await;
    pods.synced().await;
    synced.pass();
    info!(nodes = nodes.list().len(), "scheduling");
    let scheduler = Scheduler {
        pods: client.api(),
        recorder: Recorder::new(&client, NAME, "", drain),
        client,
        volumes: Volumes { claims, volumes, classes },
        drain: drain.clone(),
        budgets,
        shared,
        plugins,
        calls: Semaphore::new(CALLS),
    };
    Arc::new(scheduler).place_pods(drain).await;
}

fn follow<K: Object>(
    client: &Client,
    shared: &std::sync::Weak<Shared>,
    drain: &Drain,
    react: fn(&Shared, &Change<K>),
) -> client::Cache<K> {
    let shared = shared.clone();
    let informer = Informer::<K>::new(client).on_change(move |change| {
        if let Some(shared) = shared.upgrade() {
            react(&shared, change);
        }
    });
    informer.start(drain)
}

impl Scheduler {
    fn assume_and_bind(self: &Arc<Self>, pod: Arc<PodInfo>, node: String, snapshot: Snapshot) {
        let chosen = self.shared.cluster.lock().node(&node);
        let Some(volumes) = chosen.and_then(|node| volumes::reserve(&pod, &snapshot, &node)) else {
            return self.shared.queue.lock().refused(&pod, Vec::new(), Instant::now());
        };
        // While somebody holds the snapshot, a change copies the whole cluster.
        drop(snapshot);
        let assume = |cluster: &mut ClusterState| cluster.assume(&node, &pod, &volumes);
        let Some(frees_room) = self.shared.while_taken(&pod, assume) else { return };
        if frees_room {
            self.shared.wake(Event::PodGone);
        }
        let scheduler = self.clone();
        self.drain.spawn("bind", async move { scheduler.bind(&pod, &node, &volumes).await });
    }

    async fn place_pods(self: Arc<Self>, drain: &Drain) {
        let (mut start, mut ticket) = (0, 0_u64);
        loop {
            let next = self.shared.queue.lock().take(Instant::now());
            let pod = match next {
                Ok(pod) => pod,
                Err(wait) => {
                    metrics::PENDING.set(i64::try_from(self.shared.queue.lock().len()).unwrap_or(i64::MAX));
                    tokio::select! {
                        biased;
                        () = drain.begun() => return,
                        () = self.shared.news.notified() => {}
                        () = tokio::time::sleep(wait.unwrap_or(Duration::from_secs(60))) => {}
                    }
                    continue;
                }
            };
            if drain.has_begun() {
                return;
            }
            let begun = Instant::now();
            let snapshot = self.shared.cluster.lock().snapshot(&pod);
            ticket = ticket.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let decision = decide(&self.plugins, &pod, &snapshot, start, ticket >> 32);
            let result =
                if matches!(decision, Decision::Place { .. }) { "scheduled" } else { "unschedulable" };
            metrics::ATTEMPTS.with_label_values(&[result, NAME]).inc();
            metrics::DURATION.with_label_values(&[result, NAME]).observe(begun.elapsed().as_secs_f64());
            // The API server is told in the background: a slow answer about one pod holds up no other.
            match decision {
                Decision::Place { node, next } => {
                    start = next;
                    self.assume_and_bind(pod, node, snapshot);
                }
                Decision::Unfit(diagnosis) => {
                    let refusal = self.turn_down(&pod, &snapshot, diagnosis);
                    let teller = self.clone();
                    drain.spawn("refuse", async move { teller.refuse(&pod, refusal).await });
                }
            }
            // That work may need the thread that we run on.
            tokio::task::yield_now().await;
        }
    }
}
