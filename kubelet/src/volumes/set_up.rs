//! Sets up a pod's volumes, each by its type. Upstream: the volume plugins' `SetUp`.

use std::io;
use std::path::{Path, PathBuf};

use api::local_volume::Hold;
use client::Object;
use futures_util::FutureExt;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, PersistentVolume, Pod, Volume};

use super::csi::Source;
use super::pod_spec::{group, mounted_names};
use super::set_up_local::LocalVolume;
use super::source::{Claim, VolumeSource};
use super::{
    MountFailure, MountPass, MountedVolume, MountedVolumes, Purpose, VolumeManager, claims, empty_dir,
    host_path, image, nested, nfs, operations, ownership, payload, pod_mounts, project, shared, source,
    stats, unmount,
};
use crate::error::{Context, Result};
use crate::spec;
use crate::spec::downward::DownwardContext;

impl VolumeManager {
    pub(super) async fn set_up_all(
        &self,
        pod: &Pod,
        downward: &DownwardContext,
        is_selected: fn(&Volume) -> bool,
        purpose: Purpose,
    ) -> Result<MountedVolumes, Vec<MountFailure>> {
        let wanted = mounted_names(pod);
        let pass =
            &MountPass { pod, downward, purpose, limits: Default::default(), parents: nested::parents(pod) };
        let volumes = spec::of(pod).volumes.iter().flatten();
        let volumes = volumes.filter(|volume| wanted.contains(&volume.name) && is_selected(volume));
        let results = join_all(volumes.map(|volume| async move {
            let start_time = std::time::Instant::now();
            let made = process::contained(self.set_up(pass, volume)).await;
            let made = made.unwrap_or_else(|panicked| Err(panicked.into()));
            source::observe_mount(volume, made.as_ref().ok(), start_time.elapsed());
            (volume.name.clone(), made)
        }))
        .await;
        let (mut mounted, mut failures) = (MountedVolumes::new(), Vec::new());
        for (volume, result) in results {
            match result {
                Ok(ready) => _ = mounted.insert(volume, ready),
                Err(error) => failures.push(MountFailure::new(&volume, &error)),
            }
        }
        if failures.is_empty() { Ok(mounted) } else { Err(failures) }
    }

    async fn set_up(&self, pass: &MountPass<'_>, volume: &Volume) -> Result<MountedVolume> {
        let pod = pass.pod;
        let name = &volume.name;
        match source::classify(pod.name(), volume)? {
            VolumeSource::HostPath(source) => {
                let _turn = pass.limits.turns.acquire().await;
                host_path::check(source).await?;
                Ok(MountedVolume { path: PathBuf::from(&source.path), ..MountedVolume::default() })
            }
            // Boxed, so that a pod without such volumes does not carry their large futures.
            VolumeSource::Claim(claim) => self.set_up_claim(pass, name, &claim).boxed().await,
            VolumeSource::Csi(source) => {
                self.set_up_csi(pass, name, Source::inline(pod, name, source)).boxed().await
            }
            VolumeSource::Nfs(source) => {
                let ready = Box::pin(nfs::mount(source, &[], &self.pod_directory(pod.uid()), name)).await?;
                self.meters.add(pod.uid(), name, stats::Method::Filesystem(ready.path.clone()));
                Ok(ready)
            }
            VolumeSource::Image(source) => {
                let reference = source.reference.clone().unwrap_or_default();
                let image = Some(image::Image { reference, id: String::new() });
                Ok(MountedVolume { image, read_only: true, ..MountedVolume::default() })
            }
            VolumeSource::EmptyDir(source) => {
                let path = self.empty_dir(pod.uid(), name);
                let _turn = pass.limits.turns.acquire().await;
                set_up_empty_dir(pod, source, &path).await.context(path.display().to_string())?;
                Ok(MountedVolume { path, relabel: true, ..MountedVolume::default() })
            }
            VolumeSource::Projected(source) => {
                let _turn = pass.limits.turns.acquire().await;
                let parents: Vec<_> = pass.parents.get(name).into_iter().flatten().collect();
                parents.iter().try_for_each(|parent| pass.limits.spend_on(parent, 0))?;
                let payload = payload::build(self, pass, name, &source).await?;
                let path = project(&self.root, pod, name, &source, &payload, &parents)?;
                Ok(MountedVolume {
                    path,
                    read_only: true,
                    projected: true,
                    relabel: true,
                    ..MountedVolume::default()
                })
            }
        }
    }

    /// Mounts the PersistentVolume that the pod's volume `name` stands for.
    async fn set_up_claim(&self, pass: &MountPass<'_>, name: &str, wanted: &Claim) -> Result<MountedVolume> {
        let MountPass { pod, purpose, .. } = *pass;
        let (claim, volume) = claims::fetch(&*self.cluster, pod, wanted).await?;
        let spec = volume.spec.clone().unwrap_or_default();
        claims::check_mode(pod, name, &spec)?;
        if purpose == Purpose::Start {
            self.check_affinity(&volume)?;

            // A move or a backup waits for the present users. After a restore, even one of those may be a pod from the
            // backup, whose host returns with a copy that was given up.
            let applies =
                |hold: &Hold| *hold == Hold::Restore || !self.users.is_user(pod.uid(), volume.name());
            if let Some(hold) = Hold::of(&volume).filter(applies) {
                return Err(format!("volume {} {hold}", volume.name()).into());
            }
        }
        let path =
            spec.local.as_ref().map(|local| &local.path).or(spec.host_path.as_ref().map(|host| &host.path));
        let is_exclusive = matches!(spec.access_modes.as_deref(), Some([mode]) if mode == "ReadWriteOncePod");
        let path = Path::new(path.map_or(volume.name(), String::as_str));
        // Before the pod counts as a user, since only an unused volume is resized offline.
        let is_sized = self.prepare_sized(&volume).await?;
        self.users.add_user(pod.uid(), volume.name(), path, is_exclusive && purpose == Purpose::Start)?;
        if is_sized {
            if purpose == Purpose::Start {
                // Only now can the volume no longer be unmounted.
                self.prepare_sized(&volume).await?;
            }
            self.meters.add(pod.uid(), name, stats::Method::Filesystem(path.into()));
        }

        let options = spec.mount_options.as_deref().unwrap_or_default();
        let ready = if let Some(source) = &spec.csi {
            let read_only = claims::is_claim_read_only(pod, &wanted.name);
            let source = Source::persistent(volume.name(), &spec, source, read_only, claim);
            self.set_up_csi(pass, name, source).await?
        } else if let Some(source) = &spec.local {
            let read_only = wanted.read_only;
            let local = LocalVolume { name, claim: &claim, volume: &volume, spec: &spec, source, read_only };
            self.set_up_local(pass, &local).await?
        } else if claims::is_block(&spec) {
            return Err(format!(
                "volume {} has volumeMode Block, which needs a csi or local source",
                volume.name()
            )
            .into());
        } else if let Some(source) = &spec.nfs {
            let ready = nfs::mount(source, options, &self.pod_directory(pod.uid()), volume.name()).await?;
            self.meters.add(pod.uid(), name, stats::Method::Filesystem(ready.path.clone()));
            ready
        } else if let Some(mount_point) = shared::mount_point(&volume) {
            let directory = pod_mounts::plugin_directory(&self.pod_directory(pod.uid()), pod_mounts::LOCAL);
            shared::mount(mount_point, path.into(), options.to_vec(), directory.join(volume.name())).await?
        } else if let Some(source) = &spec.host_path {
            host_path::check(source).await?;
            let ignored = (!options.is_empty()).then_some("a hostPath PersistentVolume has no mountOptions");
            MountedVolume { path: PathBuf::from(&source.path), ignored, ..MountedVolume::default() }
        } else {
            return Err(format!("volume {} is not of type csi, local, nfs or hostPath", volume.name()).into());
        };
        Ok(MountedVolume { read_only: ready.read_only || wanted.read_only, ..ready })
    }

    async fn prepare_sized(&self, volume: &PersistentVolume) -> io::Result<bool> {
        let Some(started) = self.started.get() else { return Ok(false) };
        started.provisioner.prepare(volume).await
    }

    /// Has the driver publish a volume, and applies `fsGroup` where that is left to the kubelet.
    async fn set_up_csi(&self, pass: &MountPass<'_>, name: &str, source: Source) -> Result<MountedVolume> {
        let MountPass { pod, purpose, .. } = *pass;
        let started = self.started.get().ok_or("CSI volumes are not available yet")?;
        // The markers are in memory: after a reboot an inline volume is a new one, and no other is published.
        let markers = empty_dir::memory_directory(&self.root).join(pod.uid());
        let marker = markers.join(format!(".published-{name}"));
        let path = started.csi.target(&source.record, pod.uid());
        let published = match claims::still_published(&marker, path).filter(|_| purpose == Purpose::Start) {
            Some(published) => published,
            None => {
                let published = started.csi.set_up(pod, &source).await?;
                // Without the marker, the next start only asks the driver again.
                _ = std::fs::create_dir_all(&markers)
                    .and_then(|()| std::fs::write(&marker, published.needs_ownership.to_string()));
                published
            }
        };
        let (path, read_only, block) = (published.path, source.read_only, source.record.block);
        if published.needs_ownership && purpose == Purpose::Start {
            ownership::apply_once(&path, pod, &markers.join(format!(".owned-{name}"))).await?;
        }
        self.meters.add(pod.uid(), name, stats::Method::Csi(source.record));
        let relabel = !read_only && !block && unmount::has_labels(&path).unwrap_or_default();
        Ok(MountedVolume { path, read_only, block, relabel, is_csi: true, ..MountedVolume::default() })
    }

    /// Checks the volume's node affinity. A pod with `nodeName` has not been through the scheduler, and the same
    /// path on another node is another volume.
    fn check_affinity(&self, volume: &PersistentVolume) -> Result<(), String> {
        let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
        let Some(started) = required.and(self.started.get()) else { return Ok(()) };
        let failed = |why| format!("NodeAffinity check failed: {why}");
        let node = started.node.get(&started.key).ok_or_else(|| failed("the Node is not known yet"))?;
        let fits = api::volume::is_accessible_from(volume, &node);
        if fits { Ok(()) } else { Err(failed("no matching NodeSelectorTerms")) }
    }
}

/// A privileged container may have mounted a FUSE filesystem over the directory.
async fn set_up_empty_dir(pod: &Pod, source: &EmptyDirVolumeSource, path: &Path) -> io::Result<()> {
    let source = empty_dir::with_page_size(source, spec::of(pod))?;
    let (directory, group) = (path.to_owned(), group(pod));
    operations::mount(path, path, move || empty_dir::set_up(&directory, &source, group)).await
}
