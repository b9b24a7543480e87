//! Mount points at upstream's paths, `pods/UID/volumes/PLUGIN/NAME`, where agents such as Velero's read and write
//! volumes. They would take an empty directory for an empty volume, so a mount point exists only with its mount.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use super::unmount;
use crate::host::files::entries;

/// The plugin of `local` PersistentVolumes.
pub(super) const LOCAL: &str = "local-volume";
/// Within a pod's directory: has a directory for each local volume that got the pod's `fsGroup`.
pub(super) const OWNERSHIP_MARKERS: &str = "plugins/kubernetes.io~local-volume";
/// The plugins whose volumes the kubelet itself mounts from elsewhere.
const PLUGINS: [&str; 6] = [LOCAL, "nfs", "configmap", "downward-api", "projected", "secret"];
/// Where 0.2.0 mounted local volumes with `mountOptions`. Running containers have mounts of their own.
const LEGACY_MOUNTS: &str = "volumes/windlass.dev~local";

/// The parent of a plugin's volumes.
pub(super) fn plugin_directory(pod_directory: &Path, plugin: &str) -> PathBuf {
    pod_directory.join(format!("volumes/kubernetes.io~{plugin}"))
}

/// Whether `target` shows the directory `source`.
pub(super) fn is_bound(source: &Path, target: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(target).is_some_and(|found| identity(source) == Some(found))
}

/// Bind-mounts `source` with its submounts at `target`.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let attach = |flags| mount(Some(source), target, None::<&str>, flags, None::<&str>);
    let bind = || {
        if !target.canonicalize()?.starts_with(source.canonicalize()?) {
            return Ok(attach(MsFlags::MS_BIND | MsFlags::MS_REC)?);
        }
        // A volume that holds the kubelet's directory would double the pods' mounts with each of its users.
        Ok(attach(MsFlags::MS_BIND).and_then(|()| attach(MsFlags::MS_PRIVATE))?)
    };
    bind().inspect_err(|_| remove_if_unmounted(target))
}

/// Removes a mount point, and returns silently if the kernel refuses because it has a mount or files.
pub(super) fn remove_if_unmounted(target: &Path) {
    _ = fs::remove_dir(target);
}

/// Removes the empty mount points that a reboot has left, and converts the layout of 0.2.0.
pub(super) fn reconstruct(pod_directory: &Path) -> io::Result<()> {
    for plugin in PLUGINS {
        for (name, path) in entries(&plugin_directory(pod_directory, plugin)) {
            // 0.2.0 had its markers there. A mount point says as much: it is created after `fsGroup` is applied.
            if fs::remove_dir(path).is_ok() && plugin == LOCAL {
                fs::create_dir_all(pod_directory.join(OWNERSHIP_MARKERS).join(name))?;
            }
        }
    }
    unmount::remove(&pod_directory.join(LEGACY_MOUNTS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounted_volumes_remain_after_a_failure_a_reboot_or_an_upgrade() {
        let root = tempfile::tempdir().unwrap();
        let (disk, pod) = (root.path().join("disk"), root.path().join("pod"));
        let local = |name| plugin_directory(&pod, LOCAL).join(name);
        for directory in [&disk, &local("marker"), &plugin_directory(&pod, "nfs").join("rebooted")] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(disk.join("file"), "").unwrap();
        bind(&disk, &local("pv")).unwrap();
        bind(&disk, &pod.join(LEGACY_MOUNTS).join("pv")).unwrap();
        reconstruct(&pod).unwrap();
        bind(&root.path().join("lost"), &local("failed")).unwrap_err();

        let found = Vec::from_iter(entries(&pod.join("volumes")).flat_map(|(_, plugin)| entries(&plugin)));
        let kept = [is_bound(&disk, &local("pv")), pod.join(OWNERSHIP_MARKERS).join("marker").exists()];
        unmount::remove(&pod).unwrap();
        assert_eq!((found, kept), (vec![("pv".to_owned(), local("pv"))], [true; 2]));
        assert!(disk.join("file").exists());
    }

    #[test]
    fn a_volume_around_the_pods_directory_is_mounted_once_for_each_pod() {
        let root = tempfile::tempdir().unwrap();
        let pods = root.path().join("pods");
        ["a", "b", "c"].iter().for_each(|pod| bind(root.path(), &pods.join(pod)).unwrap());
        let count = unmount::mount_points(&pods).unwrap().len();
        unmount::remove(&pods).unwrap();
        assert_eq!(count, 3);
    }
}
