//! The registered DRA drivers: where they listen, the health of their devices, and the removal of the
//! ResourceSlices of a driver that is gone.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Request;
use parking_lot::Mutex;
use process::Backoff;
use proto::dra_health::dra_resource_health_client::DraResourceHealthClient;
use proto::dra_health::{DeviceHealth, HealthStatus, NodeWatchResourcesRequest};
use proto::dra_health_v1::dra_resource_health_client::DraResourceHealthClient as HealthV1Client;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::util::MapRequest;
use tracing::{debug, info, warn};

use super::claims::Device;
use crate::devices::Inner;
use crate::host::grpc;
use crate::plugins::{Handler, Plugin};
use crate::spec::budget::truncated;

const V1: &str = "v1.DRAPlugin";
/// Has the messages of v1, except for one optional field of a response.
const V1BETA1: &str = "v1beta1.DRAPlugin";
/// A driver that does not register this is asked for v1alpha1, which older ones serve without registering it.
const HEALTH_V1: &str = "v1.DRAResourceHealth";
/// A driver that is back within this time, as in an update of its DaemonSet, keeps its ResourceSlices.
const WIPE_DELAY: Duration = Duration::from_secs(30);
/// The interval between checks of a driver's socket, and between attempts to watch its health.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The retries of the first list of the node's ResourceSlices.
const LIST_RETRY: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(300));
/// How long a health report is valid if the driver gives no timeout.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEALTH_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// The API's limit for a health message.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Adapts a request of v1 to the service that a driver has registered.
type Adapter = fn(Request<Body>) -> Request<Body>;

/// The registered drivers by name. Each has a task that supervises it and finally removes it.
#[derive(Default)]
pub(in crate::devices) struct Drivers(Mutex<HashMap<String, Driver>>);

#[derive(Default)]
struct Driver {
    /// The newest last; there are two during a rolling update. Dropping a guard ends the health watch.
    instances: Vec<(Instance, DropGuard)>,
    /// By pool and device.
    health: HashMap<(String, String), Report>,
}

#[derive(Clone)]
struct Instance {
    plugin: Plugin,
    /// Carries all calls and the health watch, since a driver behind a proxy may accept only a few connections.
    channel: Channel,
}

struct Report {
    shown: (&'static str, Option<String>),
    expires: Instant,
    /// The socket of the driver instance that sent the report.
    source: PathBuf,
}

impl Drivers {
    /// A channel to the newest instance of the driver that listens.
    pub(super) async fn connect(&self, name: &str) -> Result<MapRequest<Channel, Adapter>, String> {
        let Instance { plugin, channel } =
            self.live_instance(name).await.ok_or_else(|| format!("DRA driver {name} is not registered"))?;
        let has_v1 = plugin.versions.iter().any(|service| service == V1);
        let adapter: Adapter = if has_v1 { std::convert::identity } else { to_v1beta1 };
        Ok(MapRequest::new(channel, adapter))
    }

    /// The newest instance of the driver that accepts connections: a killed driver leaves its sockets behind.
    async fn live_instance(&self, name: &str) -> Option<Instance> {
        let instances: Vec<_> =
            self.0.lock().get(name)?.instances.iter().map(|(instance, _)| instance.clone()).collect();
        for instance in instances.into_iter().rev() {
            if UnixStream::connect(&instance.plugin.endpoint).await.is_ok() {
                return Some(instance);
            }
        }
        None
    }

    /// A device's health and message as a pod's status shows them.
    pub(in crate::devices) fn health(&self, device: &Device) -> (&'static str, Option<String>) {
        let (drivers, key) = (self.0.lock(), (device.pool.clone(), device.name.clone()));
        let report = drivers.get(&device.driver).and_then(|driver| driver.health.get(&key));
        report.map_or(("Unknown", None), |report| report.shown.clone())
    }

    /// Stores a driver's health reports; true if a pod's status could change.
    fn report(&self, name: &str, source: &Path, devices: Vec<DeviceHealth>, now: Instant) -> bool {
        let mut drivers = self.0.lock();
        let Some(driver) = drivers.get_mut(name) else { return false };
        let mut has_changed = false;
        for device in devices {
            let shown = shown(&device);
            let seconds =
                u64::try_from(device.health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let expires = now + seconds.map_or(HEALTH_TIMEOUT, Duration::from_secs).min(MAX_HEALTH_TIMEOUT);
            let id = device.device.unwrap_or_default();
            let report = Report { shown: shown.clone(), expires, source: source.to_owned() };
            has_changed |= driver
                .health
                .insert((id.pool_name, id.device_name), report)
                .is_none_or(|old| old.shown != shown);
        }
        has_changed
    }

    /// Drops reports; true if there were any.
    fn drop_reports(&self, name: &str, is_stale: impl Fn(&Report) -> bool) -> bool {
        self.0.lock().get_mut(name).is_some_and(|driver| {
            let before = driver.health.len();
            driver.health.retain(|_, report| !is_stale(report));
            driver.health.len() < before
        })
    }
}

fn to_v1beta1(mut request: Request<Body>) -> Request<Body> {
    *request.uri_mut() = request.uri().path().replace(V1, V1BETA1).parse().expect("a gRPC path is a URI");
    request
}

fn shown(device: &DeviceHealth) -> (&'static str, Option<String>) {
    let health = match device.health() {
        HealthStatus::Healthy => "Healthy",
        HealthStatus::Unhealthy => "Unhealthy",
        HealthStatus::Unknown => "Unknown",
    };
    let message = truncated(device.message.clone(), MAX_MESSAGE_BYTES);
    (health, Some(message).filter(|message| !message.is_empty()))
}

/// Registers DRA drivers for the plugin watcher, and runs the tasks that supervise them.
#[derive(Clone)]
pub(in crate::devices) struct DraDrivers(pub(in crate::devices) Arc<Inner>);

impl Handler for DraDrivers {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let Plugin { name, endpoint: socket, versions: services, socket: _ } = plugin;
            if !services.iter().any(|service| service == V1 || service == V1BETA1) {
                return Err(format!(
                    "none of services supported by the plugin ({services:?}) are supported by the kubelet ([{V1:?} {V1BETA1:?}])"
                ));
            }
            info!(driver = name, socket = %socket.display(), "DRA driver registered");
            let instance = Instance { plugin: plugin.clone(), channel: grpc::connect(socket) };
            let ended = CancellationToken::new();
            self.change_driver(name, |driver| {
                driver.instances.push((instance.clone(), ended.clone().drop_guard()));
            });
            let watch = self.clone().watch_health(name.clone(), instance);
            self.0.drain.spawn_until_drain("DRA health", async move {
                ended.run_until_cancelled(watch).await;
            });
            self.0.wake_pods_with_claims();
            self.0.wake(self.0.checkpoint.read().uids());
            Ok(())
        })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Plugin { name, endpoint: socket, .. } = plugin;
            info!(driver = name, socket = %socket.display(), "DRA driver deregistered");
            self.change_driver(name, |driver| driver.instances.retain(|(own, _)| own.plugin != *plugin));
            if self.0.drivers.drop_reports(name, |report| report.source == *socket) {
                self.0.wake_pods_with_claims();
            }
        })
    }
}

impl DraDrivers {
    /// Supervises every driver that has ResourceSlices for this node: it may have vanished while no kubelet ran.
    pub(in crate::devices) async fn supervise_published(self) {
        let Some(api) = &self.0.api else { return };
        let mut delay = LIST_RETRY.initial;
        let slices = loop {
            match api.slices().await {
                Ok(slices) => break slices,
                Err(error) if error.is_not_found() => return,
                Err(error) => debug!(%error, "cannot list the node's ResourceSlices"),
            }
            sleep(delay).await;
            delay = LIST_RETRY.next(delay);
        };
        for name in slices.into_iter().map(|slice| slice.spec.driver).collect::<HashSet<_>>() {
            self.change_driver(&name, |_| ());
        }
    }

    fn change_driver(&self, name: &str, change: impl FnOnce(&mut Driver)) {
        change(self.0.drivers.0.lock().entry(name.to_owned()).or_insert_with(|| {
            self.0.drain.spawn_until_drain("DRA driver", self.clone().supervise(name.to_owned()));
            Driver::default()
        }));
    }

    async fn supervise(self, name: String) {
        // `None` once its slices are wiped.
        let mut last_seen = Some(Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.0.drivers.drop_reports(&name, |report| report.expires <= Instant::now()) {
                self.0.wake_pods_with_claims();
            }
            if self.0.drivers.live_instance(&name).await.is_some() {
                last_seen = Some(Instant::now());
            } else if last_seen.is_some_and(|seen| seen.elapsed() >= WIPE_DELAY + CHECK_INTERVAL) {
                match self.delete_slices(&name).await {
                    Ok(()) => last_seen = None,
                    Err(error) => {
                        warn!(driver = name, %error, "cannot delete the ResourceSlices of a DRA driver")
                    }
                }
            }
            let mut drivers = self.0.drivers.0.lock();
            if last_seen.is_none() && drivers.get(&name).is_none_or(|driver| driver.instances.is_empty()) {
                drivers.remove(&name);
                return;
            }
        }
    }

    /// Deletes a driver's ResourceSlices, so that the scheduler sends no more pods that need it.
    async fn delete_slices(&self, name: &str) -> Result<(), client::Error> {
        let Some(api) = &self.0.api else { return Ok(()) };
        for slice in api.slices().await?.iter().filter(|slice| slice.spec.driver == name) {
            if self.0.drivers.live_instance(name).await.is_none() {
                info!(
                    driver = name,
                    slice = slice.metadata.name,
                    "deleting a ResourceSlice of an unregistered DRA driver"
                );
                api.delete_slice(slice).await?;
            }
        }
        Ok(())
    }

    async fn watch_health(self, name: String, instance: Instance) {
        let Plugin { endpoint: socket, versions: services, .. } = instance.plugin;
        let has_v1 = services.iter().any(|service| service == HEALTH_V1);
        loop {
            let watch = async {
                let (channel, request) = (instance.channel.clone(), NodeWatchResourcesRequest {});
                let response = if has_v1 {
                    HealthV1Client::new(channel).node_watch_resources(request).await
                } else {
                    DraResourceHealthClient::new(channel).node_watch_resources(request).await
                };
                let mut reports = response?.into_inner();
                while let Some(response) = reports.message().await? {
                    if self.0.drivers.report(&name, &socket, response.devices, Instant::now()) {
                        self.0.wake_pods_with_claims();
                    }
                }
                Ok::<(), Status>(())
            };
            if watch.await.is_err_and(|status| status.code() == Code::Unimplemented) {
                return;
            }
            if self.0.drivers.drop_reports(&name, |report| report.source == socket) {
                self.0.wake_pods_with_claims();
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
