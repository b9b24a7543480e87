//! The scheduler's runtime: feeds the cache and the queue from informers, and runs the scheduling and binding cycles.

mod binding_cycle;
mod extender_cycle;
mod failure;
mod gang;
mod nomination;
mod recovery;
mod resource_claims;
mod scheduling_cycle;
mod shared;
mod state;
#[cfg(test)]
mod tests;
mod watch;
mod watch_devices;
mod watch_groups;
mod watch_volumes;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use client::{Api, Change, Client, Error, Informer, Object, Recorder, Target};
use futures_util::future::{BoxFuture, join_all};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use parking_lot::Mutex;
use process::{Drain, Health};
use tokio::sync::Semaphore;
use tracing::{info, warn};

use self::binding_cycle::UnconfirmedBinding;
use self::resource_claims::ClaimLocks;
use self::shared::Shared;
use self::state::{Frameworks, State};
use self::watch::{EventHandler, Kind};
use self::watch_groups::PodGroupLister;
use crate::autoscaler::{self, AutoscalerArgs};
use crate::cache::Volumes;
use crate::devices::Devices;
use crate::extenders::Extenders;
use crate::framework::ClusterEvent;
use crate::node::{Detail, PodInfo};
use crate::profile::{Profile, Settings};
use crate::unserved;

/// kube-scheduler's name for the readiness check that passes once the caches are filled.
pub const SYNC_CHECK: &str = "sched-handler-sync";

/// The most pods for which API calls are in flight at once.
const MAX_CONCURRENT_CALLS: usize = 256;

struct Scheduler {
    client: Client,
    pods: Api<Pod>,
    volumes: Arc<Volumes>,
    devices: Arc<Devices>,
    /// `None` if their gate is off.
    taint_rules: Option<client::Cache<client::DeviceTaintRule>>,
    claim_locks: ClaimLocks,
    budgets: client::Cache<PodDisruptionBudget>,
    pod_groups: PodGroupLister,
    frameworks: Frameworks,
    extenders: Extenders,
    /// One for each profile.
    recorders: Vec<Recorder>,
    shared: Arc<Shared>,
    /// Bindings that the watch has not shown yet, the oldest first. Its bound is the number of bindings in
    /// `CONFIRMATION_TIMEOUT`.
    unconfirmed: Mutex<VecDeque<UnconfirmedBinding>>,
    calls: Semaphore,
    drain: Drain,
}

/// Watches the cluster and, once this process leads, schedules pods until the drain begins.
pub(crate) async fn run(
    client: Client,
    settings: Settings,
    autoscaling: AutoscalerArgs,
    health: &Health,
    drain: &Drain,
) {
    settings.profiles.iter().for_each(Profile::warn_of_gated_settings);
    let synced = [health.check("informers"), health.readiness_check(SYNC_CHECK)];
    let (claims, persistent_volumes, classes) =
        (Informer::new(&client), Informer::new(&client), Informer::new(&client));
    let (drivers, csi_nodes, capacities) =
        (Informer::new(&client), Informer::new(&client), Informer::new(&client));
    let (attachments, device_classes) = (Informer::<VolumeAttachment>::new(&client), Informer::new(&client));
    let volumes = Arc::new(Volumes::new(
        claims.cache(),
        persistent_volumes.cache(),
        classes.cache(),
        drivers.cache(),
        csi_nodes.cache(),
        &attachments.cache(),
        &capacities.cache(),
    ));
    let devices = Arc::new(Devices::new(device_classes.cache()));
    let state = State::new(&settings, volumes.clone(), devices.clone());
    let (frameworks, shared) = (state.frameworks.clone(), Arc::new(Shared::new(state)));
    let weak = Arc::downgrade(&shared);
    let budget_informer = Informer::new(&client);
    let budgets = budget_informer.cache();
    let lists = [
        start_informer(claims, &weak, drain, watch_volumes::claim_changed),
        start_informer(persistent_volumes, &weak, drain, watch_volumes::volume_changed),
        start_optional(&client, classes, &weak, drain, watch_volumes::class_changed),
        start_optional(&client, drivers, &weak, drain, |shared, _| shared.requeue(ClusterEvent::Volume)),
        start_optional(&client, capacities, &weak, drain, watch_volumes::capacity_changed),
        start_optional(&client, csi_nodes, &weak, drain, |shared, _| {
            shared.requeue(ClusterEvent::Attachment)
        }),
        start_optional(&client, attachments, &weak, drain, |shared, change| {
            if change.new.is_none() {
                shared.requeue(ClusterEvent::Attachment);
            }
        }),
        start_optional(&client, budget_informer, &weak, drain, |_, _| {}),
    ];
    let taint_rules = watch_devices::start_taint_rules(&client, &weak, drain);
    let device_lists = watch_devices::start(&client, device_classes, &weak, drain);
    let namespaces =
        start_informer(Informer::<Namespace>::new(&client), &weak, drain, Shared::namespace_changed);
    let detail = if autoscaling.is_enabled() { Detail::Json } else { Detail::Usage };
    let node_detail = if settings.extenders.needs_nodes() { Detail::Json } else { detail };
    let nodes = EventHandler::new(Kind::Nodes, node_detail).start(&client, &shared, drain);
    let services = EventHandler::new(Kind::Services, Detail::Usage).start(&client, &shared, drain);
    // Nodes before pods, or the first pods would fail for lack of nodes.
    nodes.await;
    namespaces.await;
    let recorders: Vec<_> =
        settings.profiles.iter().map(|profile| Recorder::new(&client, &profile.name, "", drain)).collect();
    let pods = EventHandler::new(Kind::Pods, detail)
        .with_recorder(recorders[0].clone())
        .start(&client, &shared, drain);
    join_all(lists).await;
    pods.await;
    services.await;
    device_lists.await;
    synced.iter().for_each(|check| check.pass());
    client::leader::leading(&client).await;
    let nodes = shared.lock().cluster.view().nodes.len();
    info!(nodes, "caches are synced; scheduling pods");
    let viewed = shared.clone();
    let snapshot = Box::new(move || viewed.lock().cluster.snapshot());
    autoscaler::start(autoscaling, &client, snapshot, budgets.clone(), drain);
    let pod_groups = PodGroupLister::new(client.clone(), shared.clone(), drain.clone());
    let scheduler = Scheduler {
        pods: client.api(),
        recorders,
        client,
        volumes,
        devices,
        taint_rules,
        claim_locks: ClaimLocks::new(),
        drain: drain.clone(),
        budgets,
        pod_groups,
        frameworks,
        extenders: settings.extenders,
        shared,
        unconfirmed: Mutex::default(),
        calls: Semaphore::new(MAX_CONCURRENT_CALLS),
    };
    Arc::new(scheduler).run_loop().await;
}

/// Starts the informer. The future ends once `handler` has seen the first list.
fn start_informer<K: Object>(
    informer: Informer<K>,
    shared: &std::sync::Weak<Shared>,
    drain: &Drain,
    handler: impl Fn(&Shared, &Change<K>) + Send + Sync + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let shared = shared.clone();
    let informer = informer.without_managed_fields().on_change(move |change| {
        if let Some(shared) = shared.upgrade() {
            handler(&shared, change);
        }
    });
    let cache = informer.start(drain);
    Box::pin(async move { cache.synced().await })
}

/// Like [`start_informer`], but the future also ends if the API is not served. Once it is, pending pods are retried.
fn start_optional<K: Object>(
    client: &Client,
    informer: Informer<K>,
    shared: &std::sync::Weak<Shared>,
    drain: &Drain,
    handler: impl Fn(&Shared, &Change<K>) + Send + Sync + 'static,
) -> BoxFuture<'static, ()> {
    let mut listed = start_informer(informer, shared, drain, handler);
    let (client, shared, drain, targets) =
        (client.clone(), shared.clone(), drain.clone(), [Target::of::<K>()]);
    Box::pin(async move {
        tokio::select! {
            biased;
            () = &mut listed => return,
            _ = unserved::probe(&client, &targets, Error::is_not_found_or_unserved) => {}
        }
        warn!(
            resource = K::URL_PATH_SEGMENT,
            "the API server does not serve this resource; pods that need it will wait"
        );
        drain.spawn_until_drain("unserved", async move {
            listed.await;
            if let Some(shared) = shared.upgrade() {
                let queue = &mut shared.lock().queue;
                Vec::from_iter(queue.keys().cloned()).iter().for_each(|key| queue.requeue_pod(key));
            }
        });
    })
}

impl Scheduler {
    /// All PodDisruptionBudgets. While they are unknown nothing is preempted, and the error says so.
    fn budgets(&self) -> Result<Vec<Arc<PodDisruptionBudget>>, String> {
        unserved::require(&self.budgets).map_err(|cause| format!("preemption: {cause}."))?;
        Ok(self.budgets.list())
    }

    /// The event recorder of a queued pod's profile.
    fn recorder(&self, pod: &PodInfo) -> &Recorder {
        &self.recorders[self.frameworks.position(pod).unwrap_or(0)]
    }
}
