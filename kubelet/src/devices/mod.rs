//! What a container has for itself: devices of device plugins, devices of DRA drivers, and exclusive CPUs.

mod admit;
mod authority;
mod cdi;
mod checkpoint;
mod configure;
mod cpu;
mod dra;
mod edits;
mod flags;
mod handlers;
mod plugin;
mod pod_resources;
mod sockets;
mod status;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use client::{Client, Object};
use k8s_openapi::api::core::v1::{NodeStatus, Pod};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cri::Runtime;
use crate::node::{Facts, machine};
use crate::spec;
use checkpoint::Checkpoint;
use plugin::Inventory;

pub(crate) use flags::Flags;

/// Why the kubelet cannot manage devices and CPUs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The flags do not fit each other or the machine.
    #[error("cannot start the CPU manager: {0}")]
    Cpu(String),
    /// The checkpoint is unusable.
    #[error("cannot read {}", .0.display())]
    Checkpoint(PathBuf, #[source] std::io::Error),
}

/// The workers of the node's pods.
pub(crate) trait Workers: Send + Sync + 'static {
    /// The pods that are to run here.
    fn list(&self) -> Vec<Arc<Pod>>;
    /// Has a pod's worker try again and report anew.
    fn wake(&self, uid: &str);
}

/// The node's devices and CPUs, and who has them. Cheap to clone. The default has none and stores nothing.
#[derive(Clone, Default)]
pub(crate) struct Devices(Arc<Inner>);

#[derive(Default)]
struct Inner {
    checkpoint: Checkpoint,
    inventory: Mutex<Inventory>,
    /// Held from the choice of devices and CPUs until it is in the checkpoint.
    allocating: tokio::sync::Mutex<()>,
    drivers: dra::Drivers,
    claim_locks: dra::ClaimLocks,
    /// `None` unless the policy is `static`.
    cpus: Option<cpu::Policy>,
    shared_pool_changed: Notify,
    cdi_directories: Vec<PathBuf>,
    plugin_directory: PathBuf,
    root: PathBuf,
    /// What plugins set up does not outlast a reboot.
    boot_id: String,
    api: Option<Arc<dyn dra::Api>>,
    runtime: Option<Arc<dyn Runtime>>,
    workers: OnceLock<Box<dyn Workers>>,
    /// Rings when the Node's capacity has changed.
    news: Arc<Notify>,
    drain: Drain,
}

impl Devices {
    /// Reads the checkpoint in `root` and, for the static CPU policy, the machine's topology.
    pub(crate) fn start(
        flags: &Flags,
        root: &Path,
        node: &Facts,
        client: Client,
        runtime: Arc<dyn Runtime>,
        news: Arc<Notify>,
        drain: &Drain,
    ) -> Result<Self, Error> {
        let milli = |amounts| api::pod::parsed(Some(amounts)).get("cpu").map_or(0, |cpu| cpu.milli());
        let reserved_milli = milli(&node.capacity) - milli(&node.allocatable);
        Self::restore(Inner {
            cpus: cpu::Policy::new(flags, Path::new(cpu::SYSFS), reserved_milli).map_err(Error::Cpu)?,
            cdi_directories: cdi::DIRECTORIES.map(PathBuf::from).into(),
            plugin_directory: flags.device_plugin_dir.clone(),
            root: root.to_owned(),
            boot_id: machine::info("", "").boot_id,
            api: Some(Arc::new(dra::NodeApi { client, node: node.name.clone() })),
            runtime: Some(runtime),
            news,
            drain: drain.clone(),
            ..Inner::default()
        })
    }

    fn restore(mut inner: Inner) -> Result<Self, Error> {
        let file = inner.root.join(checkpoint::FILE);
        let unusable = |error| Error::Checkpoint(file.clone(), error);
        inner.checkpoint = Checkpoint::open(&file).map_err(unusable)?;
        inner.checkpoint.update(|record| cpu::drop_invalid(inner.cpus.as_ref(), record)).map_err(unusable)?;
        let names = inner.checkpoint.read().resources.clone();
        inner.inventory = Inventory::awaiting(names, Instant::now()).into();
        Ok(Self(Arc::new(inner)))
    }

    /// Serves the registration of device plugins and the pod-resources API. A socket that cannot be
    /// created is logged: the node can still run pods without devices.
    pub(crate) fn serve(&self, workers: impl Workers) {
        self.0.workers.get_or_init(|| Box::new(workers));
        self.serve_registration();
        self.serve_pod_resources();
        self.0.drain.spawn_until_drain("resource slices", self.clone().supervise_published_drivers());
        if self.0.cpus.is_some() {
            self.0.drain.spawn_until_drain("shared CPU pool", self.clone().reconcile_cpus());
        }
    }

    /// Frees what a pod had whose containers have all ended.
    ///
    /// # Errors
    /// If a DRA driver has not unprepared a claim. Call it again.
    pub(crate) async fn release(&self, uid: &str) -> Result<(), String> {
        let had_any = self.0.checkpoint.read().pods.contains_key(uid);
        self.0.checkpoint.release(|record| drop(record.pods.remove(uid)));
        if had_any {
            self.0.shared_pool_changed.notify_one();
        }
        self.unprepare(uid).await.map_err(|error| format!("unprepare dynamic resources: {error}"))
    }

    /// UIDs of the pods that hold something.
    pub(crate) fn pods(&self) -> Vec<String> {
        let record = self.0.checkpoint.read();
        record.pods.keys().chain(record.claims.values().flat_map(|claim| &claim.pods)).cloned().collect()
    }

    /// Whether a device plugin or a DRA driver provides this extended resource to the pod.
    pub(crate) fn manages(&self, pod: &Pod, resource: &str) -> bool {
        let is_known = self.0.inventory.lock().knows(resource);
        is_known
            || dra::extended_requests(pod).any(|request| request.resource_name == resource)
            || self.0.checkpoint.read().containers(pod.uid()).any(|one| one.devices.contains_key(resource))
    }

    /// Whether a container of the pod is due CPUs of its own.
    pub(crate) fn has_exclusive_cpus(&self, pod: &Pod) -> bool {
        let mut containers = spec::init(spec::of(pod)).iter().chain(&spec::of(pod).containers);
        self.0.cpus.is_some() && containers.any(|container| cpu::exclusive_count(pod, container) > 0)
    }

    /// Writes the device plugins' resources into capacity and allocatable, and leaves all others alone.
    pub(crate) fn advertise(&self, status: &mut NodeStatus) {
        if self.0.inventory.lock().advertise(status, Instant::now()) {
            self.save_resource_names();
        }
    }

    fn wanted_pods(&self) -> Vec<Arc<Pod>> {
        self.0.workers.get().map(|workers| workers.list()).unwrap_or_default()
    }

    fn wake<S: AsRef<str>>(&self, uids: impl IntoIterator<Item = S>) {
        if let Some(workers) = self.0.workers.get() {
            uids.into_iter().for_each(|uid| workers.wake(uid.as_ref()));
        }
    }
}
