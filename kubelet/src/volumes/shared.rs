//! Shared volumes of the built-in provisioner: directories in a filesystem that the administrator mounts on every
//! node. Upstream has no counterpart.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use nix::sys::statvfs::statvfs;

use super::{MountedVolume, local, operations, unmount};
use crate::error::io_error;

/// The mount point that holds a shared volume; `None` for any other volume.
pub(super) fn mount_point(volume: &PersistentVolume) -> Option<PathBuf> {
    let provisioner = volume.metadata.annotations.as_ref()?.get("pv.kubernetes.io/provisioned-by")?;
    let path = Path::new(&volume.spec.as_ref()?.host_path.as_ref()?.path);
    path.parent().filter(|_| provisioner == api::local_volume::PROVISIONER).map(Path::to_owned)
}

/// Fails unless a filesystem is mounted at `path`. It stays mounted while the result is open. Blocks.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let message = format!("the shared filesystem is not mounted at {} on this node", path.display());
    // Opening it triggers an automount.
    let directory = File::open(path.join(".")).map_err(|error| io_error(message.clone(), error))?;
    if unmount::is_mounted(&path.canonicalize()?)? { Ok(directory) } else { Err(io::Error::other(message)) }
}

/// Fails if the directory at `path` hangs. That it is missing or not mounted is for [`open`] to report.
pub(super) async fn check_responds(path: &Path) -> io::Result<()> {
    let directory = path.to_owned();
    operations::quick(path, move || {
        // Attributes may come from a cache, and the usage from another server than the files.
        _ = (directory.metadata(), statvfs(&directory));
        Ok(())
    })
    .await
}

/// Mounts the volume at `target` in a pod's directory. Containers use that, since the runtime would create `source` in
/// the bare mount point if one restarted after an unmount.
pub(super) async fn mount(
    mount_point: PathBuf,
    source: PathBuf,
    options: Vec<String>,
    target: PathBuf,
) -> io::Result<MountedVolume> {
    check_responds(&source).await?;
    check_responds(&target).await?;

    operations::mount(&source.clone(), &target.clone(), move || {
        let _filesystem = open(&mount_point)?;
        let ready = local::directory(&source.to_string_lossy(), &options, target.clone());
        let ready = ready.map_err(|error| io::Error::other(process::error_chain(&error)))?;

        // If the filesystem was mounted again, as after a crash of its FUSE daemon, the pod's old mount is dead.
        let mount = local::LocalMount { source, target };
        mount.remove_if_stale()?;
        local::bind(&mount.source, &options, &mount.target)?;
        Ok(MountedVolume { path: mount.target.clone(), local: Some(mount), ..ready })
    })
    .await
}
