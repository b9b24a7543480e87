//! A volume on its node's disk, in the kubelet's layout: the directory `NAME`, on which a sized volume has its image
//! `NAME.img` mounted. A restore always leaves a plain directory, which the kubelet imports into a new image.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use defaults::path::{GROWING_PREFIX, IMAGE_SUFFIX, IMPORTED_PREFIX, KUBELET_ROOT, LOCK_PREFIX, NEW_PREFIX};
use jiff::Timestamp;
use wladm_host::config::Component;
use wladm_host::node::data_directory::aside_name;
use wladm_host::node::host::Host;

use super::demand::Demand;
use super::location::record::Record;
use super::model::Volume;
use super::transfer::Restored;
use super::transfer::tree::{self, Stats};
use crate::reserve::{GuardedReader, Reserve};

const STAGING: &str = ".restoring";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Takes the staging directory, which restores and imports share, and waits no longer than `limit` for it.
pub(crate) fn lock_staging(limit: Duration) -> Result<MutexGuard<'static, ()>> {
    static LOCK: Mutex<()> = Mutex::new(());

    let started = Instant::now();
    loop {
        match LOCK.try_lock() {
            Ok(guard) => return Ok(guard),
            // Each holder begins by emptying the directory.
            Err(TryLockError::Poisoned(poisoned)) => return Ok(poisoned.into_inner()),
            Err(_) if started.elapsed() >= limit => {
                bail!("another volume is being restored or imported on that node")
            }
            Err(_) => std::thread::sleep(LOCK_POLL_INTERVAL),
        }
    }
}

/// Returns the instant from which [`read`] notices each write to the volumes.
pub(crate) fn begin_copy(volumes: &[Volume]) -> Timestamp {
    // What a hook has just written must not count as changed.
    std::thread::sleep(tree::TIMESTAMP_LAG.unsigned_abs() * 2);
    let since = Timestamp::now();

    // A write through mmap updates a file's timestamps only if its page was clean. `read` reports a missing directory.
    for root in volumes.iter().filter_map(|volume| File::open(volume.path().join(".")).ok()) {
        if let Err(error) = nix::unistd::syncfs(root) {
            tracing::warn!("cannot flush a volume before its copy: {error}");
        }
    }
    since
}

/// Writes a volume's tree.
pub(crate) fn read(volume: &Volume, since: Timestamp, out: &mut dyn Write) -> Result<Stats> {
    with_root(volume, |root| tree::pack(root, since, out))
}

/// Calls `copy` with a volume's directory. A missing directory or an unmounted image is an error, never an empty volume.
pub(crate) fn with_root<T>(volume: &Volume, copy: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let path = volume.path();
    ensure_provisioned(path, volume)?;
    // While it is open, the image cannot be unmounted.
    let root = File::open(path.join(".")).with_context(|| format!("cannot read {}", path.display()))?;
    let before = root.metadata()?;
    let needs_mount = image(path).try_exists()? || is_bare_mount_point(volume, &before);
    ensure!(
        !needs_mount || is_mounted(path, &before)?,
        "{} is missing or not mounted: see the kubelet's log",
        image(path).display()
    );

    let copied = copy(path)?;
    let is_same =
        path.metadata().is_ok_and(|after| (after.dev(), after.ino()) == (before.dev(), before.ino()));
    ensure!(is_same, "{} was deleted or replaced during the copy", path.display());
    Ok(copied)
}

/// Where a volume is restored on this node.
pub(crate) struct Destination<'a> {
    host: &'a Host,
    volume: &'a Volume,
    pub(crate) path: PathBuf,
    /// The kubelet's directory of pods.
    pods: PathBuf,
    overwrite: bool,
}

impl<'a> Destination<'a> {
    pub(crate) fn new(host: &'a Host, volume: &'a Volume, overwrite: bool) -> Self {
        let root = host.cluster.config.extra_flag(Component::Kubelet, "root-dir").unwrap_or(KUBELET_ROOT);
        let path = match volume.node() == Some(&host.machine.name) {
            true => volume.path().to_owned(),
            false => host.volume_directory().join(volume.name()),
        };
        Self { host, volume, path, pods: host.path(root).join("pods"), overwrite }
    }

    /// Whether the data should be sent. Fails if it would not fit the volume or the disk.
    pub(crate) fn admits(&self, demand: Demand) -> Result<bool> {
        if !self.accepts()? {
            return Ok(false);
        }
        demand.ensure_fits()?;
        // What a killed restore has left would count as used.
        process::remove_tree(&self.path.with_file_name(STAGING))?;
        let disk =
            self.path.ancestors().skip(1).find(|path| path.exists()).context("it is in no directory")?;
        let checked =
            Reserve::of(self.host)?.ensure(&File::open(disk)?, demand.disk_bytes(), demand.stats.files);
        checked.with_context(|| format!("{} on {}", disk.display(), self.host.machine.name))?;
        Ok(true)
    }

    /// Whether the volume may be written. Fails if it would be replaced under a pod.
    pub(crate) fn accepts(&self) -> Result<bool> {
        ensure_provisioned(&self.path, self.volume)?;
        wladm_host::node::data_links::ensure_present(self.host)?;
        let has_directory =
            self.path.try_exists()? && !is_bare_mount_point(self.volume, &self.path.metadata()?);
        if !has_directory
            && !image(&self.path).try_exists()?
            && !self.sibling(IMPORTED_PREFIX).try_exists()?
        {
            return Ok(true);
        }
        if self.overwrite {
            self.ensure_unused()?;
        }
        Ok(self.overwrite)
    }

    /// Fills the volume with a tree from a backup.
    pub(crate) fn write(&self, data: &mut dyn Read) -> Result<Restored> {
        self.install(|staging, reserve| {
            tree::unpack(&mut GuardedReader { input: data, reserve, disk: &File::open(staging)? }, staging)
        })
    }

    /// Has `unpack` create a tree in a staging directory beside the volume, and renames the root that it returns into
    /// place once it is durable. Pods wait while the directory is missing, so none starts on a part of the data.
    pub(crate) fn install(
        &self,
        unpack: impl FnOnce(&Path, &Reserve) -> Result<PathBuf>,
    ) -> Result<Restored> {
        let staging = self.path.with_file_name(STAGING);
        let write = || {
            process::remove_tree(&staging)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&staging)?;
            let disk = File::open(&staging)?;
            let root = unpack(&staging, &Reserve::of(self.host)?)?;
            nix::unistd::syncfs(&disk)?;
            let _lock = self.volume.is_sized().then(|| self.lock()).transpose()?;
            ensure!(self.accepts()?, "it was created meanwhile");
            let replaced = self.set_aside()?;
            fs::rename(root, &self.path)?;
            File::open(staging.join(".."))?.sync_all()?;
            self.record(|record| {
                record.departure = None;
                record.history = self.volume.history();
            });
            Ok(Restored { path: self.path.clone(), replaced })
        };
        let written = write().with_context(|| format!("cannot write {}", self.path.display()));
        process::remove_tree(&staging)?;
        written
    }

    /// Keeps the kubelet from importing, mounting or growing a sized volume while the file is open.
    pub(crate) fn lock(&self) -> Result<File> {
        let file = File::create(self.sibling(LOCK_PREFIX))?;
        file.lock()?;
        Ok(file)
    }

    pub(crate) fn record(&self, change: impl FnOnce(&mut Record)) {
        Record::update(&self.host.volume_directory(), self.volume.name(), change);
    }

    pub(crate) fn sibling(&self, prefix: &str) -> PathBuf {
        self.path.with_file_name(format!("{prefix}{}", self.volume.name()))
    }

    /// Moves the present directory, image and the kubelet's unfinished work into a new directory, which it returns.
    fn set_aside(&self) -> Result<Option<PathBuf>> {
        let unfinished =
            [self.sibling(IMPORTED_PREFIX), image(&self.sibling(NEW_PREFIX)), self.sibling(GROWING_PREFIX)];
        let (image, aside) = (image(&self.path), self.path.with_file_name(aside_name()));
        if self.volume.is_sized()
            && self.path.try_exists()?
            && is_mounted(&self.path, &self.path.metadata()?)?
        {
            nix::mount::umount(&self.path).context("cannot unmount its image")?;
        }
        for path in unfinished.iter().chain([&image, &self.path]) {
            if path.try_exists()? {
                fs::create_dir_all(&aside)?;
                fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
            }
        }
        Ok(aside.exists().then_some(aside))
    }

    /// The kubelet links `pods/UID/claims/NAME` to each volume of a pod.
    pub(crate) fn ensure_unused(&self) -> Result<()> {
        for pod in fs::read_dir(&self.pods).with_context(|| format!("cannot read {}", self.pods.display()))? {
            let pod = pod?;
            let links = match fs::read_dir(pod.path().join("claims")) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    continue;
                }
                links => links?,
            };
            let mut targets = links.filter_map(|link| link.ok()?.path().read_link().ok());
            ensure!(
                !targets.any(|target| target.starts_with(&self.path)),
                "the pod with UID {} uses it: scale its workload down, and wait until the pod is gone",
                pod.file_name().display()
            );
        }
        Ok(())
    }
}

pub(crate) fn ensure_provisioned(path: &Path, volume: &Volume) -> Result<()> {
    let is_valid = path.is_absolute()
        && volume.name().starts_with("pvc-")
        && path.file_name() == Some(volume.name().as_ref());
    ensure!(is_valid, "{} is not a directory of the local provisioner", path.display());
    Ok(())
}

pub(crate) fn image(path: &Path) -> PathBuf {
    path.with_added_extension(&IMAGE_SUFFIX[1..])
}

/// The kubelet gives the mount point of a sized volume the mode 0.
fn is_bare_mount_point(volume: &Volume, directory: &Metadata) -> bool {
    volume.is_sized() && directory.mode() & 0o777 == 0
}

pub(crate) fn is_mounted(path: &Path, directory: &Metadata) -> Result<bool> {
    Ok(path.parent().unwrap_or(path).metadata()?.dev() != directory.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_directory_or_an_unmounted_image_is_not_an_empty_volume() {
        let root = tempfile::tempdir().unwrap();
        let mut volume = Volume::example(root.path());
        let (path, is_saved) = (volume.path().to_owned(), |volume: &Volume| {
            read(volume, Timestamp::now(), &mut Vec::new()).is_ok()
        });
        assert!(!is_saved(&volume));
        volume.set(&["spec", "local", "fsType"], "ext4");
        DirBuilder::new().mode(0o0).create(&path).unwrap();
        assert!(!is_saved(&volume), "the image is lost");
        fs::remove_dir(&path).and_then(|()| fs::create_dir(&path)).unwrap();
        assert!(is_saved(&volume), "restored, and not imported yet");
        fs::write(image(&path), "").unwrap();
        assert!(!is_saved(&volume));
    }

    #[test]
    fn data_is_replaced_only_on_request_by_a_whole_copy_and_not_under_a_pod() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        let volume = Volume::example(&host.path("/var/lib/windlass/volumes"));
        let (file, claims, mut data) =
            (volume.path().join("f"), host.path("/var/lib/kubelet/pods/u/claims"), Vec::new());
        wladm_host::files::write_public(&file, "saved").unwrap();
        read(&volume, Timestamp::now(), &mut data).unwrap();
        fs::write(&file, "newer").unwrap();
        assert!(!Destination::new(&host, &volume, false).accepts().unwrap());

        let destination = Destination::new(&host, &volume, true);
        fs::create_dir_all(&claims).unwrap();
        assert!(destination.write(&mut &data[..data.len() - 1]).is_err());
        std::os::unix::fs::symlink(volume.path(), claims.join("pvc-1")).unwrap();
        assert!(format!("{:#}", destination.write(&mut &data[..]).unwrap_err()).contains("UID u uses it"));
        process::remove_tree(&claims).unwrap();
        let aside = destination.write(&mut &data[..]).unwrap().replaced.unwrap();
        assert_eq!(
            [file, aside.join("pvc-1/f")].map(|path| fs::read_to_string(path).unwrap()),
            ["saved", "newer"]
        );
        assert!(!volume.path().with_file_name(STAGING).exists());
    }

    #[test]
    fn data_that_exceeds_the_claim_or_would_cause_evictions_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let (mut volume, mut data) = (Volume::example(&host.volume_directory()), Vec::new());
        volume.set(&["spec", "local", "fsType"], "ext4");
        volume.set(&["spec", "capacity", "storage"], "16Mi");
        fs::write(root.path().join("f"), "x").unwrap();
        assert_eq!(tree::pack(root.path(), Timestamp::MAX, &mut data).unwrap().blocks, 2);
        let admits = |host: &Host, request: &str| {
            let claim = serde_json::json!({"spec": {"resources": {"requests": {"storage": request}}}});
            let stats = Stats { bytes: 12 << 20, ..Stats::default() };
            let demand =
                Demand { stats, size: volume.enforced_size(Some(&serde_json::from_value(claim).unwrap())) };
            Destination::new(host, &volume, false).admits(demand).map_err(|error| format!("{error:#}"))
        };
        assert!(admits(&host, "1Mi").unwrap_err().contains("a volume of 16 MiB holds at most"));
        assert_eq!(admits(&host, "32Mi"), Ok(true));

        let flags = vec!["--eviction-hard=nodefs.available<99%".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Kubelet, flags);
        assert!(admits(&host, "32Mi").unwrap_err().contains("24 MiB are needed"));
        let error = Destination::new(&host, &volume, false).write(&mut &data[..]).unwrap_err();
        assert!(format!("{error:#}").contains("to avoid evictions") && !volume.path().exists(), "{error:#}");
    }
}
