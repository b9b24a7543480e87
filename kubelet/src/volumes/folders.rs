//! Folders for volumes: on disk, or in memory.

use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use nix::mount::{MsFlags, mount};

/// Permissions of an `emptyDir` that is not finished: nobody may enter.
const UNFINISHED: u32 = 0;

/// Where contents live that must not reach a disk: one file system for all pods, so that starting a
/// pod needs no mount.
pub(crate) fn secrets(root: &Path) -> PathBuf {
    root.join("memory")
}

/// Makes a folder whose contents stay in memory, unless it is one already.
pub(crate) fn keep_in_memory(path: &Path) -> io::Result<()> {
    tmpfs(path, "mode=0750")
}

/// Makes a folder for what belongs to pods: nobody else on this machine may look into it.
pub(crate) fn private(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o750))
}

fn tmpfs(path: &Path, options: &str) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    if is_mount(path)? {
        return Ok(());
    }
    mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options))?;
    Ok(())
}

fn is_mount(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(std::fs::metadata(path)?.dev() != std::fs::metadata(parent)?.dev())
}

/// Makes an `emptyDir`. One that was made before stays as it is: the containers may have changed not
/// only what is in it, but also who may enter.
pub(crate) fn empty(path: &Path, source: &EmptyDirVolumeSource, group: Option<u32>) -> io::Result<()> {
    let EmptyDirVolumeSource { medium, size_limit } = source;
    let in_memory = match medium.as_deref().unwrap_or_default() {
        "" => false,
        "Memory" => true,
        other => {
            return Err(io::Error::other(format!("this kubelet does not support emptyDir medium {other:?}")));
        }
    };
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;
    match std::fs::DirBuilder::new().mode(UNFINISHED).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => made?,
    }
    if in_memory {
        let size = size_limit
            .as_ref()
            .and_then(|limit| bytes(&limit.0))
            .map(|limit| format!(",size={limit}"))
            .unwrap_or_default();
        tmpfs(path, &format!("mode={UNFINISHED:o}{size}"))?;
    }
    if std::fs::metadata(path)?.mode() & 0o7777 != UNFINISHED {
        return Ok(());
    }
    // The root of a tmpfs is sticky by default, and upstream leaves it so.
    let mut mode = if in_memory { 0o1777 } else { 0o777 };
    if let Some(group) = group {
        chown(path, None, Some(group))?;
        // New files belong to the group, too.
        mode |= 0o2000;
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

/// The setting of an `emptyDir` that has no effect, if any.
pub(super) fn ignored(source: &EmptyDirVolumeSource) -> Option<&'static str> {
    bytes(&source.size_limit.as_ref()?.0)?;
    let on_disk = source.medium.as_deref().is_none_or(str::is_empty);
    on_disk.then_some("emptyDir.sizeLimit is not enforced on disk, only with medium Memory")
}

/// A limit of zero is no limit.
fn bytes(limit: &str) -> Option<i64> {
    Quantity::parse(limit).ok().map(Quantity::value).filter(|limit| *limit > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_dir_keeps_the_permissions_that_a_container_gave_it() {
        let folder = tempfile::tempdir().unwrap();
        for (medium, initial) in [("", 0o777), ("Memory", 0o1777)] {
            let path = folder.path().join(format!("volumes/data{medium}"));
            let source = EmptyDirVolumeSource { medium: Some(medium.to_owned()), ..Default::default() };
            let mode = || std::fs::metadata(&path).unwrap().mode() & 0o7777;
            empty(&path, &source, None).unwrap();
            assert_eq!(mode(), initial);
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
            empty(&path, &source, None).unwrap();
            assert_eq!(mode(), 0o700);
            let _ = nix::mount::umount(&path);
        }
    }
}
