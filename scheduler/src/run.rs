//! The shell around the decisions: feeds them from watches, carries out what they say.

mod bind;
mod bind_devices;
mod bind_volumes;
#[cfg(test)]
mod claim_tests;
mod refuse;
mod release_devices;
mod shared;
#[cfg(test)]
mod tests;
mod watch_devices;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client::{Api, Change, Client, Informer, Object, Recorder};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use parking_lot::Mutex;
use process::{Drain, Health};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tracing::{Instrument, info, info_span};

use self::bind_devices::ClaimLocks;
use self::shared::Shared;
use crate::autoscaler::{self, AutoscalerArgs, View};
use crate::cache::{ClusterState, Snapshot, Volumes};
use crate::devices::Devices;
use crate::framework::{Decision, Event, Plugin, decide};
use crate::metrics;
use crate::node::PodInfo;
use crate::plugins::{default_profile, dynamic_resources, volumes};
use crate::queue::Queue;

/// The scheduler that pods ask for when they name none.
const NAME: &str = "default-scheduler";
/// Pods whose fate we tell the API server of at once.
const CALLS: usize = 256;

struct Scheduler {
    client: Client,
    pods: Api<Pod>,
    volumes: Arc<Volumes>,
    devices: Arc<Devices>,
    claim_locks: ClaimLocks,
    budgets: client::Cache<PodDisruptionBudget>,
    recorder: Recorder,
    shared: Arc<Shared>,
    plugins: Vec<Box<dyn Plugin>>,
    calls: Semaphore,
    drain: Drain,
}

/// Follows the cluster and places pods until the drain begins.
pub(crate) async fn run(client: Client, autoscaling: AutoscalerArgs, health: &Health, drain: &Drain) {
    let synced = health.check("informers");
    let plugins = default_profile();
    let (claims, disks, classes) = (Informer::new(&client), Informer::new(&client), Informer::new(&client));
    let (drivers, csi_nodes, capacities) =
        (Informer::new(&client), Informer::new(&client), Informer::new(&client));
    let (attachments, device_classes) = (Informer::<VolumeAttachment>::new(&client), Informer::new(&client));
    let volumes = Arc::new(Volumes::new(
        claims.cache(),
        disks.cache(),
        classes.cache(),
        drivers.cache(),
        csi_nodes.cache(),
        &attachments.cache(),
        &capacities.cache(),
    ));
    let devices = Arc::new(Devices::new(device_classes.cache()));
    let shared = Arc::new(Shared {
        cluster: Mutex::new(ClusterState::new(volumes.clone(), devices.clone())),
        queue: Mutex::new(Queue::new(&plugins)),
        news: Notify::new(),
        devices: devices.clone(),
    });
    let weak = Arc::downgrade(&shared);
    let on_volume = |shared: &Shared| shared.wake(Event::Volume);
    let lists = [
        follow(claims, &weak, drain, move |shared, _| on_volume(shared)),
        follow(disks, &weak, drain, move |shared, _| on_volume(shared)),
        follow(classes, &weak, drain, move |shared, _| on_volume(shared)),
        follow(drivers, &weak, drain, move |shared, _| on_volume(shared)),
        follow(capacities, &weak, drain, move |shared, _| on_volume(shared)),
        follow(csi_nodes, &weak, drain, |shared, _| shared.wake(Event::Attachment)),
        follow(attachments, &weak, drain, |shared, change| {
            if change.new.is_none() {
                shared.wake(Event::Attachment);
            }
        }),
    ];
    let device_lists = watch_devices::start(&client, device_classes, &weak, drain);
    let namespaces = follow(Informer::<Namespace>::new(&client), &weak, drain, Shared::namespace_changed);
    let nodes = Informer::<Node>::new(&client);
    let known_nodes = nodes.cache();
    let nodes = follow(nodes, &weak, drain, Shared::node_changed);
    let budgets = Informer::new(&client).start(drain);
    // Nodes before pods: the first pods must not be told that there are no nodes.
    nodes.await;
    namespaces.await;
    let pods = Informer::<Pod>::new(&client);
    let known_pods = pods.cache();
    let pods = follow(pods, &weak, drain, Shared::pod_changed);
    for list in lists {
        list.await;
    }
    budgets.synced().await;
    pods.await;
    device_lists.await;
    synced.pass();
    info!(nodes = known_nodes.list().len(), "scheduling");
    let viewed = shared.clone();
    let snapshot = Box::new(move || viewed.cluster.lock().snapshot_keeping(|_| true));
    autoscaler::start(
        autoscaling,
        &client,
        View { snapshot, pods: known_pods, budgets: budgets.clone() },
        drain,
    );
    let scheduler = Scheduler {
        pods: client.api(),
        recorder: Recorder::new(&client, NAME, "", drain),
        client,
        volumes,
        devices,
        claim_locks: ClaimLocks::new(),
        drain: drain.clone(),
        budgets,
        shared,
        plugins,
        calls: Semaphore::new(CALLS),
    };
    Arc::new(scheduler).place_pods(drain).await;
}

/// Starts the informer. The future ends once `react` has been told of the first list.
fn follow<K: Object>(
    informer: Informer<K>,
    shared: &std::sync::Weak<Shared>,
    drain: &Drain,
    react: impl Fn(&Shared, &Change<K>) + Send + Sync + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let shared = shared.clone();
    let informer = informer.on_change(move |change| {
        if let Some(shared) = shared.upgrade() {
            react(&shared, change);
        }
    });
    let cache = informer.start(drain);
    Box::pin(async move { cache.synced().await })
}

impl Scheduler {
    fn assume_and_bind(self: &Arc<Self>, pod: Arc<PodInfo>, node: String, snapshot: Snapshot) {
        let chosen = self.shared.cluster.lock().node(&node);
        let reserved = chosen.and_then(|node| {
            let volumes = volumes::reserve(&pod, &snapshot, &node.node)?;
            Some((volumes, dynamic_resources::reserve(&pod, &self.devices, &node)?))
        });
        let Some((volumes, devices)) = reserved else {
            return self.shared.queue.lock().refused(&pod, Vec::new(), Instant::now());
        };
        // While somebody holds the snapshot, a change copies the whole cluster.
        drop(snapshot);
        let attempts = self.shared.queue.lock().attempts(&pod.key);
        let assume = |cluster: &mut ClusterState| cluster.assume(&node, &pod, &volumes);
        let Some(frees_room) = self.shared.while_taken(&pod, assume) else { return };
        for reservation in &devices.claims {
            if let Some(allocation) = &reservation.allocation {
                self.devices.inventory.write().assume(&reservation.claim.key(), allocation.clone());
            }
        }
        if frees_room {
            self.shared.wake(Event::PodGone);
        }
        let scheduler = self.clone();
        self.drain
            .spawn("bind", async move { scheduler.bind(&pod, &node, &volumes, &devices, attempts).await });
    }

    async fn place_pods(self: Arc<Self>, drain: &Drain) {
        let (mut start, mut ticket) = (0, 0_u64);
        loop {
            let next = self.shared.queue.lock().take(Instant::now());
            let counts = self.shared.queue.lock().counts();
            metrics::pending(counts);
            let pod = match next {
                Ok(pod) => pod,
                Err(wait) => {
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
            let span = info_span!("schedule", pod = %pod.key);
            let decision = span.in_scope(|| decide(&self.plugins, &pod, &snapshot, start, ticket >> 32));
            let result = match &decision {
                Decision::Place { .. } => "scheduled",
                Decision::Unfit(diagnosis) if diagnosis.error.is_some() => "error",
                Decision::Unfit(_) => "unschedulable",
            };
            metrics::ALGORITHM.observe(begun.elapsed().as_secs_f64());
            metrics::ATTEMPTS.with_label_values(&[result, NAME]).inc();
            metrics::DURATION.with_label_values(&[result, NAME]).observe(begun.elapsed().as_secs_f64());
            // The API server is told in the background: a slow answer about one pod holds up no other.
            match decision {
                Decision::Place { node, next } => {
                    start = next;
                    span.in_scope(|| self.assume_and_bind(pod, node, snapshot));
                }
                Decision::Unfit(diagnosis) => {
                    let refusal = self.turn_down(&pod, &snapshot, diagnosis);
                    let teller = self.clone();
                    drain.spawn("refuse", async move { teller.refuse(&pod, refusal).await }.instrument(span));
                }
            }
            // That work may need the thread that we run on.
            tokio::task::yield_now().await;
        }
    }
}
