//! The device manager: device plugins, DRA drivers and exclusive CPUs. Upstream: `devicemanager`, `dra` and
//! `cpumanager` in `pkg/kubelet/cm`.

pub(crate) mod sockets;

mod alignment;
mod authority;
mod cdi;
mod cpu;
mod dra;
mod edits;
mod flags;
mod plugin;
mod pod_resources;
mod state;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::{Client, Object};
use k8s_openapi::api::core::v1::{Container, NodeStatus, Pod, PodStatus, ResourceHealth, ResourceStatus};
use parking_lot::Mutex;
use process::{Drain, error_chain};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::cri::Runtime;
use crate::cri::message::ContainerConfig;
use crate::error::{Context, OperationError, Result};
use crate::node::{NodeState, machine};
use crate::plugins::Handler;
use crate::spec::rejection::Rejection;
use crate::spec::resources::UNLIMITED;
use crate::spec::{self, has_terminal_phase};
use alignment::Alignment;
use cpu::CpuSet;
use dra::DraDrivers;
use edits::Edits;
use flags::TopologyScope;
use plugin::{DevicePlugins, Inventory};
use state::{Allocation, Assignments, Checkpoint, DeviceState};
use topology::{NumaMask, TopologyManager};

pub(crate) use flags::Flags;

/// How long a pod waits for a plugin to register again, or for a terminating pod's devices. A rejection is final.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(120);
const ALLOCATION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the device manager needs of the pod workers.
pub(crate) trait Workers: Send + Sync + 'static {
    /// The pods that are to run here.
    fn list(&self) -> Vec<Arc<Pod>>;
    /// Triggers a sync of the pod.
    fn wake(&self, uid: &str);
}

/// The node's devices and CPUs, and their assignments. Cheap to clone. The default has none and stores nothing.
#[derive(Clone, Default)]
pub(crate) struct DeviceManager(Arc<Inner>);

/// The state that the manager shares with its servers and tasks.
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
    /// `None` with the topology policy `none`.
    topology: Option<TopologyManager>,
    shared_pool_changed: Notify,
    cdi_directories: Vec<PathBuf>,
    plugin_directory: PathBuf,
    root: PathBuf,
    /// Identifies this boot: what plugins set up does not outlast a reboot.
    boot_id: String,
    api: Option<Arc<dyn dra::Api>>,
    runtime: Option<Arc<dyn Runtime>>,
    workers: OnceLock<Box<dyn Workers>>,
    /// Notified when the Node's capacity has changed.
    status_changed: Arc<Notify>,
    drain: Drain,
}

impl Inner {
    fn desired_pods(&self) -> Vec<Arc<Pod>> {
        self.workers.get().map(|workers| workers.list()).unwrap_or_default()
    }

    fn wake<S: AsRef<str>>(&self, uids: impl IntoIterator<Item = S>) {
        if let Some(workers) = self.workers.get() {
            uids.into_iter().for_each(|uid| workers.wake(uid.as_ref()));
        }
    }

    /// Wakes the pods that have claims.
    fn wake_pods_with_claims(&self) {
        let pods = self.desired_pods();
        let claimants = pods.iter().filter(|pod| dra::has_claims(pod));
        self.wake(claimants.map(|pod| pod.uid()));
    }

    /// Checkpoints the resource names, so that the next kubelet knows which ones came from plugins.
    fn save_resource_names(&self) {
        if let Err(error) = self.checkpoint.update(|record| record.resources = self.inventory.lock().names())
        {
            warn!(error = error_chain(&error), "cannot checkpoint the resource names of device plugins");
        }
    }
}

impl DeviceManager {
    /// Reads the checkpoint in `root` and, for the static CPU policy, the machine's topology.
    pub(crate) fn start(
        flags: &Flags,
        root: &Path,
        node: &NodeState,
        client: Client,
        runtime: Arc<dyn Runtime>,
        drain: &Drain,
    ) -> Result<Self> {
        let milli = |amounts| api::pod::parsed(Some(amounts)).get("cpu").map_or(0, |cpu| cpu.milli());
        let reserved_milli = milli(&node.capacity) - milli(&node.allocatable);
        // Not an error: 0.2.0 ran with any `topologyManagerPolicy`.
        let topology = TopologyManager::new(flags, Path::new(topology::SYSFS))
            .inspect_err(|cause| warn!("--topology-manager-policy has no effect: {cause}"));
        Self::restore(Inner {
            topology: topology.unwrap_or_default(),
            cpus: cpu::Policy::new(flags, Path::new(cpu::SYSFS), reserved_milli)
                .context("cannot start the CPU manager")?,
            cdi_directories: cdi::DIRECTORIES.map(PathBuf::from).into(),
            plugin_directory: flags.device_plugin_dir.clone(),
            root: root.to_owned(),
            boot_id: machine::info("", "").boot_id,
            api: Some(Arc::new(dra::NodeApi { client, node: node.name.clone() })),
            runtime: Some(runtime),
            status_changed: node.status_changed.clone(),
            drain: drain.clone(),
            ..Inner::default()
        })
    }

    fn restore(mut inner: Inner) -> Result<Self> {
        inner.checkpoint = Checkpoint::open(&inner.root.join(state::FILE))?;
        inner.checkpoint.update(|record| cpu::drop_invalid(inner.cpus.as_ref(), record))?;
        let names = inner.checkpoint.read().resources.clone();
        inner.inventory = Inventory::awaiting(names, Instant::now()).into();
        Ok(Self(Arc::new(inner)))
    }

    /// Serves the registration of device plugins and the pod-resources API. A socket that cannot be
    /// created is logged: the node can still run pods without devices.
    pub(crate) fn serve(&self, workers: impl Workers) {
        self.0.workers.get_or_init(|| Box::new(workers));
        DevicePlugins(self.0.clone()).serve();
        pod_resources::serve(&self.0);
        self.0.drain.spawn_until_drain("resource slices", DraDrivers(self.0.clone()).supervise_published());
        if self.0.cpus.is_some() {
            self.0.drain.spawn_until_drain("shared CPU pool", cpu::reconcile(self.0.clone()));
        }
    }

    /// Has all claims of the pod prepared. Idempotent and cancel-safe; for claims that are prepared it
    /// needs neither the API server nor a driver. The error is an event's message.
    pub(crate) async fn prepare(&self, pod: &Pod) -> Result<()> {
        let prepared = self.0.prepare_claims(pod).await;
        prepared.context("Failed to prepare dynamic resources: prepare dynamic resources")
    }

    /// Frees the devices, CPUs and claims of a pod whose containers have all exited.
    ///
    /// # Errors
    /// If a DRA driver has not unprepared a claim. Call it again.
    pub(crate) async fn release(&self, uid: &str) -> Result<()> {
        let had_any = self.0.checkpoint.read().pods.contains_key(uid);
        self.0.checkpoint.release(|record| drop(record.pods.remove(uid)));
        if had_any {
            self.0.shared_pool_changed.notify_one();
        }
        self.0.unprepare_claims(uid).await.context("unprepare dynamic resources")
    }

    /// The UIDs of the pods that hold devices, CPUs or claims.
    pub(crate) fn pods(&self) -> Vec<String> {
        self.0.checkpoint.read().uids()
    }

    /// Whether a device plugin or a DRA driver provides this extended resource to the pod.
    pub(crate) fn manages(&self, pod: &Pod, resource: &str) -> bool {
        let is_known = self.0.inventory.lock().contains(resource);
        is_known
            || dra::extended_requests(pod).any(|request| request.resource_name == resource)
            || self.0.checkpoint.read().containers(pod.uid()).any(|one| one.devices.contains_key(resource))
    }

    /// Whether a container of the pod qualifies for exclusive CPUs.
    pub(crate) fn has_exclusive_cpus(&self, pod: &Pod) -> bool {
        let mut containers = spec::init_and_main(spec::of(pod));
        self.0.cpus.is_some() && containers.any(|container| cpu::exclusive_count(pod, container) > 0)
    }

    /// Writes the device plugins' resources into capacity and allocatable, and leaves all others alone.
    pub(crate) fn advertise(&self, status: &mut NodeStatus) {
        if self.0.inventory.lock().advertise(status, Instant::now()) {
            self.0.save_resource_names();
        }
    }

    /// Allocates and checkpoints all of the pod's missing devices and CPUs, or none. Idempotent and cancel-safe.
    pub(crate) async fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        let pod_spec = spec::of(pod);
        let mut containers = spec::init_and_main(pod_spec);
        if !containers
            .any(|one| !self.missing_devices(pod, one).is_empty() || self.missing_cpus(pod, one) > 0)
        {
            return Ok(());
        }
        let deadline = Instant::now() + ALLOCATION_TIMEOUT;
        while let Err(error) = self.allocate(pod).await {
            let is_transient = matches!(
                error,
                AllocationError::Transient(_) | AllocationError::Affinity { is_transient: true }
            );
            if !is_transient || Instant::now() >= deadline {
                let cause = error_chain(&error);
                return Err(match error {
                    AllocationError::Affinity { .. } => Rejection::new("TopologyAffinityError", cause),
                    AllocationError::Unaligned(_) => Rejection::new("SMTAlignmentError", cause),
                    _ => Rejection::new(
                        "UnexpectedAdmissionError",
                        format!("Allocate failed due to {cause}, which is unexpected"),
                    ),
                });
            }
            tokio::time::sleep(ALLOCATION_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The resources of device plugins that the container asks for and does not have, with their counts.
    fn missing_devices(&self, pod: &Pod, container: &Container) -> Vec<(String, usize)> {
        let limits = api::pod::parsed(container.resources.as_ref().and_then(|own| own.limits.as_ref()));
        let record = self.0.checkpoint.read();
        let has = record.container(pod.uid(), &container.name);
        let inventory = self.0.inventory.lock();
        let missing = limits.into_iter().filter(|(name, count)| {
            !count.is_zero()
                && inventory.contains(name)
                && !has.is_some_and(|has| has.devices.contains_key(name))
                && !dra::extended_requests(pod).any(|request| request.resource_name == *name)
        });
        missing.map(|(name, count)| (name, usize::try_from(count.value()).unwrap_or(usize::MAX))).collect()
    }

    fn missing_cpus(&self, pod: &Pod, container: &Container) -> usize {
        let record = self.0.checkpoint.read();
        let has = record.container(pod.uid(), &container.name).is_some_and(|has| !has.cpus.is_empty());
        if self.0.cpus.is_none() || has { 0 } else { cpu::exclusive_count(pod, container) }
    }

    async fn allocate(&self, pod: &Pod) -> Result<(), AllocationError> {
        let _allocating = self.0.allocating.lock().await;
        // A draft: nothing is stored unless every container is served.
        let mut draft = DeviceState::clone(&self.0.checkpoint.read());
        let pod_spec = spec::of(pod);
        let align = |scope, draft: &DeviceState, container: Option<&Container>| {
            let manager = self.0.topology.as_ref().filter(|manager| manager.scope == scope);
            manager.map_or(Ok(None), |manager| {
                Alignment { devices: self, manager, pod }.affinity(draft, container)
            })
        };
        let pod_affinity = align(TopologyScope::Pod, &draft, None)?;
        for container in spec::init_and_main(pod_spec) {
            let affinity = align(TopologyScope::Container, &draft, Some(container))?.or(pod_affinity);
            let own = draft.pods.get(pod.uid()).cloned().unwrap_or_default();
            let mut assignment = own.get(&container.name).cloned().unwrap_or_default();
            for (resource, count) in self.missing_devices(pod, container) {
                let reusable = reusable(pod, container, &own, |one| ids(one, &resource));
                let allocation = self.allocate_devices(&draft, &resource, count, reusable, affinity).await?;
                assignment.devices.insert(resource, allocation);
            }
            if let Some(policy) = &self.0.cpus
                && let count @ 1.. = self.missing_cpus(pod, container)
            {
                let reusable = CpuSet::from_iter(reusable(pod, container, &own, |one| (*one.cpus).clone()));
                assignment.cpus =
                    policy.allocate(&draft, &reusable, count, affinity).map_err(|denial| match denial {
                        AllocationError::Permanent(cause) => {
                            self.shortage(draft.holders(|one| !one.cpus.is_empty()), cause)
                        }
                        other => other,
                    })?;
            }
            if assignment != state::Assignment::default() {
                let assignments = draft.pods.entry(pod.uid().to_owned()).or_default();
                assignments.insert(container.name.clone(), assignment);
            }
        }
        let stored =
            self.0.checkpoint.update(|record| record.pods.extend(draft.pods.remove_entry(pod.uid())));
        self.0.shared_pool_changed.notify_one();
        Ok(stored.map_err(OperationError::from)?)
    }

    async fn allocate_devices(
        &self,
        draft: &DeviceState,
        resource: &str,
        count: usize,
        reusable: BTreeSet<String>,
        affinity: Option<NumaMask>,
    ) -> Result<Allocation, AllocationError> {
        let (plugin, healthy) = self.0.inventory.lock().healthy_devices(resource)?;
        let taken: BTreeSet<_> = draft.assignments().flat_map(|one| ids(one, resource)).collect();
        let free = &healthy - &taken;
        let reused: BTreeSet<_> = reusable.intersection(&healthy).take(count).cloned().collect();
        let needed = count - reused.len();
        if free.len() < needed {
            let cause = format!(
                "requested number of devices unavailable for {resource}. Requested: {needed}, Available: {}",
                free.len()
            );
            return Err(self.shortage(draft.holders(|one| one.devices.contains_key(resource)), cause));
        }
        let is_aligned = |id: &&String| {
            affinity.is_some_and(|nodes| {
                nodes & topology::mask(self.0.inventory.lock().numa_nodes(resource, id)) != 0
            })
        };
        let aligned: BTreeSet<_> = free.iter().filter(is_aligned).cloned().collect();
        // The plugin chooses among the aligned devices; if those are too few, it chooses the rest.
        let (required, offered) =
            if aligned.len() > needed { (reused, aligned) } else { (&reused | &aligned, free) };
        let preferred = if required.len() == count {
            Vec::new()
        } else {
            plugin.preferred(&(&offered | &required), &required, count).await?
        };
        let ids = choose(required, &preferred, &offered, count);
        let _timer = crate::metrics::DEVICE_ALLOCATION_SECONDS.with_label_values(&[resource]).start_timer();
        Ok(plugin.allocate(ids, &self.0.boot_id).await?)
    }

    /// Classifies a shortage: transient if a holder is terminating, since the scheduler stops counting a
    /// force-deleted pod before its containers have exited.
    fn shortage(&self, holders: Vec<&str>, cause: String) -> AllocationError {
        if self.is_any_leaving(holders) {
            AllocationError::Transient(cause)
        } else {
            AllocationError::Permanent(cause)
        }
    }

    fn is_any_leaving(&self, holders: Vec<&str>) -> bool {
        let pods = self.0.desired_pods();
        let is_leaving = |uid: &str| {
            pods.iter()
                .find(|pod| pod.uid() == uid)
                .is_none_or(|pod| pod.is_terminating() || has_terminal_phase(pod))
        };
        holders.into_iter().any(is_leaving)
    }

    /// Adds device nodes, mounts, variables, annotations, CDI devices and the cpuset, and calls
    /// `PreStartContainer`. The error is for the pod's owner; a later call may succeed.
    pub(crate) async fn configure(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut ContainerConfig,
    ) -> Result<()> {
        // The pod was admitted before the plugin first registered.
        if !self.missing_devices(pod, container).is_empty() {
            self.admit(pod).await.map_err(|rejection| rejection.message)?;
        }
        let record = self.0.checkpoint.read();
        let assignment = record.container(pod.uid(), &container.name).cloned().unwrap_or_default();
        for (resource, mut allocation) in assignment.devices {
            if allocation.boot_id != self.0.boot_id {
                allocation = self.reallocate(pod, container, &resource, allocation).await?;
            }
            if allocation.pre_start {
                let plugin = self.0.inventory.lock().plugin(&resource)?;
                plugin.pre_start(&allocation.ids).await?;
            }
            allocation.edits.apply(config);
        }
        for usage in dra::usages(pod, container)? {
            let claim = record.claims.get(&usage.key).filter(|claim| claim.pods.contains(pod.uid()));
            let claim = claim.ok_or_else(|| format!("ResourceClaim {} is not prepared", usage.key))?;
            let cdi = claim.devices(usage.request).flat_map(|device| device.cdi.clone()).collect();
            Edits { cdi, ..Edits::default() }.apply(config);
        }
        if let Some(runtime) = &self.0.runtime {
            cdi::resolve_unless_supported(&**runtime, &self.0.cdi_directories, config).await?;
        }
        if let Some(policy) = &self.0.cpus {
            let resources = config.linux.get_or_insert_default().resources.get_or_insert_default();
            resources.cpuset_cpus =
                policy.cpuset(&self.0.checkpoint.read(), pod.uid(), &container.name).to_string();
            // The cpuset is the limit; a quota on top would only throttle.
            if !assignment.cpus.is_empty() {
                resources.cpu_quota = UNLIMITED;
            }
        }
        Ok(())
    }

    /// After a reboot the container keeps its devices, but the plugin must set them up again.
    async fn reallocate(
        &self,
        pod: &Pod,
        container: &Container,
        resource: &str,
        old: Allocation,
    ) -> Result<Allocation> {
        let offer = self.0.inventory.lock().healthy_devices(resource);
        let (plugin, healthy) = offer.map_err(|error| error.to_string())?;
        if !old.ids.is_subset(&healthy) {
            return Err(format!(
                "previously allocated devices are no longer healthy; cannot allocate unhealthy devices {resource}").into());
        }
        let new = plugin.allocate(old.ids, &self.0.boot_id).await?;
        self.0.checkpoint.update(|record| {
            let assignment = record.pods.get_mut(pod.uid())?.get_mut(&container.name)?;
            assignment.devices.insert(resource.to_owned(), new.clone())
        })?;
        Ok(new)
    }

    /// The handlers for the plugin watcher, by plugin type.
    pub(crate) fn handlers(&self) -> [(&'static str, Arc<dyn Handler>); 2] {
        [
            ("DevicePlugin", Arc::new(DevicePlugins(self.0.clone()))),
            ("DRAPlugin", Arc::new(DraDrivers(self.0.clone()))),
        ]
    }

    /// Sets `allocatedResourcesStatus` of the pod's regular containers.
    pub(crate) fn add_status(&self, pod: &Pod, status: &mut PodStatus) {
        let record = self.0.checkpoint.read();
        if !record.pods.contains_key(pod.uid())
            && !record.claims.values().any(|one| one.pods.contains(pod.uid()))
        {
            return;
        }
        for shown in status.container_statuses.iter_mut().flatten() {
            let container = spec::of(pod).containers.iter().find(|container| container.name == shown.name);
            let resources = container.map(|container| self.health(&record, pod, container));
            shown.allocated_resources_status = resources.filter(|resources| !resources.is_empty());
        }
    }

    fn health(&self, record: &DeviceState, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        // By resource name and ID: the API server accepts neither twice.
        let mut found: BTreeMap<String, BTreeMap<String, (&str, Option<String>)>> = BTreeMap::new();
        for (resource, allocation) in
            record.container(pod.uid(), &container.name).iter().flat_map(|one| &one.devices)
        {
            let inventory = self.0.inventory.lock();
            let devices =
                allocation.ids.iter().map(|id| (id.clone(), (inventory.health(resource, id), None)));
            found.insert(resource.clone(), devices.collect());
        }
        for usage in dra::usages(pod, container).unwrap_or_default() {
            let Some((name, claim)) = usage.status_name.zip(record.claims.get(&usage.key)) else { continue };
            for device in claim.devices(usage.request) {
                let id = device.cdi.first().cloned().unwrap_or_else(|| device.id());
                found.entry(name.clone()).or_default().insert(id, self.0.drivers.health(device));
            }
        }
        let one = |(resource_id, (health, message)): (String, (&str, _))| ResourceHealth {
            resource_id,
            health: Some(health.to_owned()),
            message,
        };
        let all = found.into_iter();
        all.map(|(name, devices)| ResourceStatus {
            name,
            resources: Some(devices.into_iter().map(one).collect()),
        })
        .collect()
    }
}

/// Why devices or CPUs could not be allocated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
enum AllocationError {
    /// A retry may succeed shortly.
    Transient(String),
    /// A retry would not help.
    Permanent(String),
    /// The request is for a part of a core under `full-pcpus-only`.
    Unaligned(String),
    /// The topology policy rejects the pod. Transient while a terminating pod holds a resource that it requests.
    #[error("Resources cannot be allocated with Topology locality")]
    Affinity { is_transient: bool },
    /// The plugin or the checkpoint failed. A retry would not help.
    #[error(transparent)]
    Failed(#[from] OperationError),
}

fn ids(assignment: &state::Assignment, resource: &str) -> BTreeSet<String> {
    assignment.devices.get(resource).map(|allocation| allocation.ids.clone()).unwrap_or_default()
}

/// The devices or CPUs of finished init containers that no concurrently running container has taken.
fn reusable<T: Ord>(
    pod: &Pod,
    container: &Container,
    own: &Assignments,
    of: impl Fn(&state::Assignment) -> BTreeSet<T>,
) -> BTreeSet<T> {
    let earlier = spec::init_containers(spec::of(pod)).iter().take_while(|init| init.name != container.name);
    let finished: Vec<_> = earlier.filter(|init| !spec::is_sidecar(init)).map(|init| &init.name).collect();
    let (over, running): (Vec<_>, Vec<_>) = own.iter().partition(|(name, _)| finished.contains(name));
    let busy: BTreeSet<T> = running.into_iter().flat_map(|(_, one)| of(one)).collect();
    over.into_iter().flat_map(|(_, one)| of(one)).filter(|item| !busy.contains(item)).collect()
}

/// Fills `chosen` up to `count`: with the plugin's preference as far as it is free, then in the order of IDs.
fn choose(
    mut chosen: BTreeSet<String>,
    preferred: &[String],
    free: &BTreeSet<String>,
    count: usize,
) -> BTreeSet<String> {
    for id in preferred.iter().filter(|id| free.contains(*id)).chain(free) {
        if chosen.len() < count {
            chosen.insert(id.clone());
        }
    }
    chosen
}
