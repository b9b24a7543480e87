//! The volume manager: sets up, refreshes and tears down pods' volumes. Upstream: `volumemanager`, `pkg/volume`.

pub(crate) mod hosts;
pub(crate) mod image;
pub(crate) mod nested;
pub(crate) mod operations;
pub(crate) mod subpath;
pub(crate) mod tokens;
pub(crate) mod watches;

mod atomic_writer;
mod claims;
mod csi;
mod empty_dir;
mod expansion;
mod host_path;
#[cfg(test)]
mod hung_mount_tests;
mod local;
mod local_device;
mod nfs;
mod ownership;
mod payload;
mod pem;
mod pod_certificates;
mod pod_mounts;
mod pod_spec;
mod provisioner;
mod refresh;
mod set_up;
mod set_up_local;
mod shared;
mod sized;
mod source;
mod stats;
mod tools;
mod trust_bundles;
mod unmount;
mod users;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::{Cache, Change, Client, Informer, Key, Object, WorkQueue};
use futures_util::future::{OptionFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, NodeStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use process::Drain;
use tokio::sync::{Notify, oneshot};
use tracing::warn;

use crate::cluster::Cluster;
use crate::cluster::events::Events;
use crate::cri::message::Device;
use crate::error::{OperationError, Result};
use crate::host::files::{is_present, subdirectories};
use crate::host::path_string;
use crate::plugins::PluginWatcher;
use crate::spec;
use crate::spec::downward::DownwardContext;
use csi::Csi;
use pod_spec::{group, has_projected_files, is_external};
use provisioner::{Provisioner, Storage};
use source::{Projected, VolumeSource};
use watches::{BlockedPods, Listener};

pub(crate) use local::LocalMount;
pub(crate) use pod_spec::{are_all_mounted, has_external, needs_refresh, sources};
pub(crate) use refresh::Refresh;
pub(crate) use stats::{ClaimRef, Usage, VolumeStats, filesystem_usage};

/// How long [`VolumeManager::release`] waits for CSI drivers. Their calls go on afterwards.
const RELEASE_WAIT: Duration = Duration::from_secs(15);
/// How long [`VolumeManager::forget`] waits for CSI drivers.
const FORGET_WAIT: Duration = Duration::from_secs(2);
/// The parent of `emptyDir` volumes within a pod's directory.
const EMPTY_DIRS: &str = "volumes/kubernetes.io~empty-dir";
/// A pod with more volumes gets no mounts of projected ones in its directory: each slows every container's start.
const MAX_BOUND_VOLUMES: usize = 64;
/// Provisioner requests handled concurrently in each queue, so that a long deletion blocks no creation.
const PROVISIONER_WORKERS: usize = 4;

/// A volume that is set up and can be mounted into containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MountedVolume {
    /// The path on the node.
    pub(crate) path: PathBuf,
    /// Whether no container may write to it.
    pub(crate) read_only: bool,
    /// Whether the kubelet writes its files.
    pub(crate) projected: bool,
    /// Whether the runtime is to give it the pod's SELinux label. Never for a `hostPath`.
    pub(crate) relabel: bool,
    /// Whether the pod's runtime can make its submounts read-only; `None` until a mount asks for it.
    pub(crate) supports_recursive_read_only: Option<bool>,
    /// A setting of the volume that has no effect, worded for an event.
    pub(crate) ignored: Option<&'static str>,
    /// Whether `path` is a block device.
    pub(crate) block: bool,
    /// Whether a CSI driver serves it.
    pub(crate) is_csi: bool,
    /// Whether it is a static `local` volume, whose claim must be checked for an expansion.
    pub(crate) is_expandable: bool,
    /// The mount of a `local` or shared volume in its pod's directory.
    pub(crate) local: Option<LocalMount>,
    /// The image that the runtime mounts in place of `path`.
    pub(crate) image: Option<image::Image>,
}

impl MountedVolume {
    /// The directory that `sub_path` starts from: for projected files, not the one with the links to them.
    pub(crate) fn base_of(&self, sub_path: &str) -> PathBuf {
        let data = self.path.join(atomic_writer::DATA);
        if self.projected && Path::new(sub_path).file_name().is_some() && data.join(sub_path).exists() {
            data
        } else {
            self.path.clone()
        }
    }
}

/// A pod's volumes by name.
pub(crate) type MountedVolumes = HashMap<String, MountedVolume>;

/// A volume that could not be set up, for a `FailedMount` event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountFailure {
    /// The volume's name in the pod.
    pub(crate) volume: String,
    /// The error with all its causes.
    pub(crate) message: String,
    /// Whether the cause is [`OperationError::AttachLimit`].
    pub(crate) is_attach_limit: bool,
}

impl MountFailure {
    /// The failure of the pod's volume with this name.
    pub(crate) fn new(volume: &str, error: &OperationError) -> Self {
        Self {
            volume: volume.to_owned(),
            message: process::error_chain(error),
            is_attach_limit: matches!(error, OperationError::AttachLimit(_)),
        }
    }
}

/// Why a volume is set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A container is about to start.
    Start,
    /// Containers use the volume already: its permissions stay, and admission checks are skipped.
    Refresh,
}

/// What the volumes of one pod share while they are set up.
struct MountPass<'a> {
    pod: &'a Pod,
    downward: &'a DownwardContext,
    purpose: Purpose,
    limits: payload::Limits,
    /// See [`nested::parents`].
    parents: HashMap<String, HashSet<PathBuf>>,
}

/// Sets up and tears down the volumes of this node's pods.
pub(crate) struct VolumeManager {
    cluster: Arc<dyn Cluster>,
    root: PathBuf,
    tokens: tokens::TokenManager,
    trust_bundles: trust_bundles::TrustBundles,
    certificates: pod_certificates::PodCertificates,
    users: Arc<users::VolumeUsers>,
    meters: stats::Meters,
    refreshes: refresh::Refreshes,
    started: OnceLock<Started>,
    /// The pods that wait for a volume.
    pub(crate) waiting: Arc<BlockedPods>,
}

impl VolumeManager {
    /// A manager of the volumes below `root`. Mounts the tmpfs for contents that must not reach a disk.
    pub(crate) fn new(cluster: Arc<dyn Cluster>, root: &Path) -> Self {
        if let Err(error) = empty_dir::mount_tmpfs(&empty_dir::memory_directory(root)) {
            warn!(%error, "cannot mount a tmpfs: secrets of pods will be on disk");
        }
        for directory in [empty_dir::memory_directory(root), root.join("pods")] {
            if let Err(error) = empty_dir::create_private(&directory) {
                warn!(directory = %directory.display(), %error, "cannot restrict the directory's permissions");
            }
        }
        for (uid, directory) in subdirectories(&root.join("pods")) {
            if let Err(error) = pod_mounts::reconstruct(&directory) {
                warn!(uid, %error, "cannot clean up the pod's mount points");
            }
        }
        Self {
            tokens: tokens::TokenManager::new(cluster.clone()),
            trust_bundles: Default::default(),
            certificates: Default::default(),
            cluster,
            root: root.to_owned(),
            users: Arc::new(users::VolumeUsers::new(root)),
            meters: stats::Meters::default(),
            refreshes: refresh::Refreshes::default(),
            started: OnceLock::new(),
            waiting: Arc::default(),
        }
    }

    /// Starts to provide the trust bundles and certificates that the pod projects, and notifies the listeners of their
    /// changes until the pod is released. Call it before [`Self::mount`] and [`Self::refresh`].
    pub(crate) fn subscribe(&self, pod: &Arc<Pod>, listeners: &[Arc<Listener>]) {
        let Some(started) = self.started.get().filter(|_| !spec::mirror::is_static(pod)) else { return };
        let bundles = pod_spec::projected_sources(pod, |source| source.cluster_trust_bundle.as_ref());
        let bundles = Vec::from_iter(bundles.into_iter().map(|(_, source)| source));
        self.trust_bundles.subscribe(started, pod.uid(), &bundles, listeners);

        let certificates = pod_spec::projected_sources(pod, |source| source.pod_certificate.as_ref());
        let directory = empty_dir::memory_directory(&self.root).join(pod.uid());
        self.certificates.subscribe(started, pod, certificates, &directory, listeners);
    }

    /// Sets up the volumes that the pod's containers use. Upstream: `WaitForAttachAndMount`.
    pub(crate) async fn mount(
        &self,
        pod: &Pod,
        downward: &DownwardContext,
    ) -> Result<MountedVolumes, Vec<MountFailure>> {
        self.refreshes.stop(pod.uid()).await;
        self.set_up_all(pod, downward, |_| true, Purpose::Start).await
    }

    /// Rewrites the pod's configMap, secret, downwardAPI and projected volumes.
    pub(crate) async fn refresh(
        &self,
        pod: &Pod,
        downward: &DownwardContext,
    ) -> Result<(), Vec<MountFailure>> {
        self.set_up_all(pod, downward, has_projected_files, Purpose::Refresh).await.map(|_| ())
    }

    /// Takes over the claims, NFS and CSI volumes of a running pod, and republishes and expands them. Runs in a
    /// task, so that a hung driver cannot block the pod worker, and notifies `wake` when the result is ready.
    pub(crate) fn begin_refresh(
        self: &Arc<Self>,
        pod: Arc<Pod>,
        downward: DownwardContext,
        wake: Arc<Notify>,
    ) -> Refresh {
        let mut stopped = self.refreshes.register(pod.uid());
        let (volumes, (sender, receiver)) = (self.clone(), oneshot::channel());
        let task = async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                result = process::contained(volumes.set_up_all(&pod, &downward, is_external, Purpose::Refresh)) => {
                    _ = sender.send(result.unwrap_or_else(|panicked| Err(vec![MountFailure::new("", &panicked.into())])));
                    wake.notify_one();
                }
            }
        };
        if let Some(started) = self.started.get() {
            started.drain.spawn_until_drain("volume refresh", task);
        }
        receiver
    }

    /// The usage of the pod's volumes, except `hostPath`, image and local block volumes and those whose first
    /// measurement is not finished. Waits at most two seconds.
    pub(crate) async fn stats(&self, pod: &Pod) -> Vec<VolumeStats> {
        let all = spec::of(pod).volumes.iter().flatten().map(|volume| async move {
            let (uid, name) = (pod.uid(), &volume.name);
            let (mut pvc_ref, mut is_ephemeral_storage) = (None, false);
            // These are found by their paths: an adopted pod has not been through `mount`.
            let directory = match source::classify(pod.name(), volume).ok()? {
                VolumeSource::EmptyDir(source) => {
                    is_ephemeral_storage = source.medium.as_deref().is_none_or(str::is_empty);
                    Some(self.empty_dir(uid, name))
                }
                VolumeSource::Projected(_) => {
                    Some(empty_dir::memory_directory(&self.root).join(uid).join(name))
                }
                VolumeSource::Claim(claim) => {
                    pvc_ref = Some(ClaimRef { name: claim.name, namespace: pod.namespace().to_owned() });
                    None
                }
                _ => None,
            };
            if let Some(directory) = directory.filter(|directory| is_present(directory)) {
                self.meters.add(uid, name, stats::Method::PodDirectory(directory));
            }
            let (time, usage) = self.meters.read(uid, name, self.started.get()).await?;
            Some(VolumeStats { name: name.clone(), time: Time(time), pvc_ref, usage, is_ephemeral_storage })
        });
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Whether the tmpfs of Secrets and tokens is mounted `noswap`.
    pub(crate) fn has_noswap(&self) -> bool {
        let directory = empty_dir::memory_directory(&self.root);
        process::mounts::inspect(&directory, |mount| mount.has_option("noswap")).unwrap_or_default()
    }

    /// When the first of the pod's tokens must be renewed.
    pub(crate) fn renew_at(&self, uid: &str) -> Option<Timestamp> {
        self.tokens.renew_at(uid)
    }

    /// Tears down the volumes of a terminated pod. Its termination logs stay until [`Self::forget`]. After an error
    /// a CSI volume may still be published: call it again.
    pub(crate) async fn release(&self, uid: &str) -> io::Result<()> {
        self.release_within(uid, RELEASE_WAIT).await
    }

    /// Tears down a removed pod's volumes, and deletes its directory.
    pub(crate) async fn forget(&self, uid: &str) -> io::Result<()> {
        self.release_within(uid, FORGET_WAIT).await?;
        remove(vec![self.pod_directory(uid)]).await
    }

    async fn release_within(&self, uid: &str, wait: Duration) -> io::Result<()> {
        let directory = self.pod_directory(uid);
        self.refreshes.stop(uid).await;
        self.meters.forget(uid);
        self.tokens.forget(uid);
        self.trust_bundles.forget(uid);
        self.certificates.forget(uid);
        let settled = operations::wait_for_mounts(&directory).await;

        // First, because a subPath mount keeps its volume busy.
        remove(vec![directory.join("volume-subpaths"), empty_dir::memory_directory(&self.root).join(uid)])
            .await?;
        // An evicted pod must free its memory and disk even if a driver fails, or the next pod is evicted.
        let csi = OptionFuture::from(self.started.get().map(|started| started.csi.release(uid, wait)));
        let (unpublished, emptied) = tokio::join!(csi, remove(vec![directory.join(EMPTY_DIRS)]));
        unpublished.transpose().map_err(io::Error::other)?;
        emptied?;
        settled?;

        csi::check_released(&self.root, uid)?;
        let had_claims = directory.join(users::DIRECTORY).exists();
        let parts = ["volumes", "volumeDevices", pod_mounts::OWNERSHIP_MARKERS, users::DIRECTORY];
        remove(parts.map(|part| directory.join(part)).into()).await?;
        if had_claims {
            self.waiting.notify();
        }
        Ok(())
    }

    fn pod_directory(&self, uid: &str) -> PathBuf {
        self.root.join("pods").join(uid)
    }

    fn empty_dir(&self, uid: &str, name: &str) -> PathBuf {
        self.pod_directory(uid).join(EMPTY_DIRS).join(name)
    }

    /// The UIDs of the pods that have a directory.
    pub(crate) fn pods(&self) -> Vec<String> {
        subdirectories(&self.root.join("pods")).map(|(uid, _)| uid).collect()
    }

    /// Rebuilds the state of CSI volumes from disk, and watches the Node. Call it once, before any pod's worker
    /// runs and before the first status report.
    pub(crate) fn start(&self, start: Start, watcher: &mut PluginWatcher, drain: &Drain) {
        let key = Key::new("", start.node.as_str());
        let csi = Csi::start(&start, &self.root, self.waiting.clone(), drain);
        watcher.handle("CSIPlugin", csi.registry.clone());

        let provisioner = Arc::new(Provisioner {
            questioned: Default::default(),
            client: start.client.clone(),
            node: key.clone(),
            directory: start.flags.local_volume_dir,
            users: self.users.clone(),
            sized: sized::SizedVolumes::new(self.users.clone(), sized::Space::new(start.disk_threshold)),
        });
        drain.spawn_until_drain("sized volumes", provisioner.clone().mount_all());
        let start_queue = |queue_name, storage| {
            let (queue, worker) = (WorkQueue::<String>::new(), provisioner.clone());
            let reconcile = move |name| worker.clone().reconcile(name, storage);
            queue.run(queue_name, PROVISIONER_WORKERS, drain, reconcile);
            queue
        };
        let local_queue = start_queue("local-volumes", Storage::Local);
        let shared_queue = start_queue("shared-volumes", Storage::Shared);

        let (notified_csi, waiting) = (csi.clone(), self.waiting.clone());
        let informer = Informer::<Node>::new(&start.client).fields(&format!("metadata.name={}", key.name));
        let informer = informer.on_change(move |change: &Change<Node>| {
            let Some(new) = &change.new else { return };
            for (name, storage) in provisioner::requested_volumes(new) {
                match storage {
                    Storage::Local => local_queue.add(name.to_owned()),
                    Storage::Shared => shared_queue.add(name.to_owned()),
                }
            }

            let volumes = |node: &Node| {
                node.status
                    .as_ref()
                    .map(|status| (status.volumes_attached.clone(), status.volumes_in_use.clone()))
            };
            if change.old.as_ref().is_none_or(|old| volumes(old) != volumes(new)) {
                notified_csi.node_changed();
                waiting.notify();
            }
        });
        let started = Started {
            client: start.client,
            events: start.events,
            csi,
            provisioner,
            node: informer.start(drain),
            key,
            drain: drain.clone(),
        };
        assert!(self.started.set(started).is_ok(), "volumes are started once");
    }

    /// The Node as the kubelet's one watch of it has last shown it.
    pub(crate) fn watched_node(&self) -> Option<Arc<Node>> {
        let Started { node, key, .. } = self.started.get()?;
        node.get(key).filter(|_| !node.is_unreadable(key))
    }

    /// Sets `volumesInUse`. The status must be written, or given up, before the next call.
    pub(crate) fn advertise(&self, status: &mut NodeStatus) {
        if let Some(started) = self.started.get() {
            status.volumes_in_use = Some(started.csi.advertise()).filter(|names| !names.is_empty());
        }
    }
}

/// The CRI devices for a container's `volumeDevices`.
pub(crate) fn devices(container: &Container, mounted: &MountedVolumes) -> Result<Vec<Device>, String> {
    let devices = container.volume_devices.iter().flatten().map(|device| {
        let volume = mounted.get(&device.name).filter(|volume| volume.block).ok_or_else(|| {
            format!("cannot find block volume {:?} to pass into container {:?}", device.name, container.name)
        })?;
        Ok(Device {
            container_path: path_string(&Path::new("/").join(&device.device_path)),
            host_path: path_string(&volume.path),
            permissions: if volume.read_only { "r" } else { "mrw" }.to_owned(),
        })
    });
    devices.collect()
}

/// Runs long file operations on the node's own disks off the async threads. For a volume's, see [`operations`].
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let done = tokio::task::spawn_blocking(|| process::contain(work)).await;
    done.map_err(io::Error::other)?.map_err(io::Error::other)?
}

/// Unmounts and removes those of the paths that exist, in order.
async fn remove(mut paths: Vec<PathBuf>) -> io::Result<()> {
    paths.retain(|path| {
        path.symlink_metadata().err().is_none_or(|error| error.kind() != io::ErrorKind::NotFound)
    });
    let Some(first) = paths.first().cloned() else { return Ok(()) };

    // The last unmount of a network filesystem waits for its server.
    operations::slow(&first, move || paths.iter().try_for_each(|path| unmount::remove(path))).await
}

/// Writes a projected volume and returns its path.
fn project(
    root: &Path,
    pod: &Pod,
    name: &str,
    source: &Projected,
    payload: &payload::Payload,
    parents: &[&PathBuf],
) -> io::Result<PathBuf> {
    let path = empty_dir::memory_directory(root).join(pod.uid()).join(name);
    parents.iter().try_for_each(|parent| std::fs::create_dir_all(path.join(parent)))?;
    atomic_writer::write(&path, payload, group(pod))?;
    let target = pod_mounts::plugin_directory(&root.join("pods").join(pod.uid()), source.plugin).join(name);
    if pod_mounts::is_bound(&path, &target) {
        return Ok(path);
    }
    if target.join(atomic_writer::DATA).exists() {
        // Containers that upstream's kubelet started still read its copy.
        atomic_writer::write(&target, payload, group(pod))?;
    } else if spec::of(pod).volumes.as_ref().map_or(0, Vec::len) <= MAX_BOUND_VOLUMES
        && let Err(error) = unmount::remove(&target).and_then(|()| pod_mounts::bind(&path, &target))
    {
        warn!(target = %target.display(), %error, "cannot mount a volume in its pod's directory");
    }
    Ok(path)
}

/// Flags for volumes.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "volume-flags")]
pub(crate) struct Flags {
    /// Directory for the volumes of the windlass.dev/local provisioner. Its mode is set to 0700.
    #[arg(long, default_value = defaults::path::VOLUMES)]
    pub(crate) local_volume_dir: PathBuf,
}

/// The arguments of [`VolumeManager::start`].
pub(crate) struct Start {
    pub(crate) client: Client,
    /// The node's name.
    pub(crate) node: String,
    pub(crate) flags: Flags,
    pub(crate) disk_threshold: sized::DiskThreshold,
    pub(crate) events: Events,
    /// Triggers an update of the Node's status.
    pub(crate) status_changed: Arc<Notify>,
}

/// The parts that exist after [`VolumeManager::start`].
struct Started {
    client: Client,
    events: Events,
    csi: Arc<Csi>,
    provisioner: Arc<Provisioner>,
    node: Cache<Node>,
    key: Key,
    drain: Drain,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_of_an_adopted_pod_are_refreshed_where_its_containers_read_them() {
        let pod: Pod =
            serde_json::from_str(r#"{"metadata": {"uid": "u"}, "spec": {"containers": []}}"#).unwrap();
        let files = |text: &str| {
            [("key".to_owned(), payload::Entry { bytes: text.into(), mode: 0o644, owner: None })].into()
        };
        let plugins = [
            ("configMap", "configmap"),
            ("secret", "secret"),
            ("downwardAPI", "downward-api"),
            ("projected", "projected"),
        ];
        for (field, plugin) in plugins {
            let root = tempfile::tempdir().unwrap();
            let volume = serde_json::from_value(serde_json::json!({"name": "v", field: {}})).unwrap();
            let Ok(VolumeSource::Projected(source)) = source::classify("p", &volume) else {
                panic!("{field}")
            };
            let adopted = root.path().join(format!("pods/u/volumes/kubernetes.io~{plugin}/v"));
            atomic_writer::write(&adopted, &files("old"), None).unwrap();
            let own = project(root.path(), &pod, "v", &source, &files("new"), &[]).unwrap();
            for path in [adopted, own] {
                assert_eq!(std::fs::read_to_string(path.join("key")).unwrap(), "new");
            }
        }
    }
}
