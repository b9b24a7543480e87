//! `emptyDir` volumes on disk, tmpfs or hugetlbfs, and the shared tmpfs of projected volumes.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, PodSpec};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

use crate::error::io_error;
use crate::host::files::ignoring;
use crate::host::selinux::Label;

/// Permissions of an `emptyDir` that is not finished: nobody may enter.
const UNFINISHED: u32 = 0;
const HUGE_PAGES: &str = "HugePages";

/// The directory for contents that must not reach a disk: one tmpfs for all pods.
pub(crate) fn memory_directory(root: &Path) -> PathBuf {
    root.join("memory")
}

/// Mounts a tmpfs at `path`, unless it is a mount point already.
pub(crate) fn mount_tmpfs(path: &Path) -> io::Result<()> {
    mount_once("tmpfs", path, "mode=0750")?;
    Label::Shared.apply_if_enabled(path);
    Ok(())
}

/// Creates a directory that other users of the host cannot enter.
pub(crate) fn create_private(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o750))
}

fn mount_once(filesystem: &str, path: &Path, options: &str) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    if is_mount(path)? {
        return Ok(());
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let mount_with = |options: &str| mount(Some(filesystem), path, Some(filesystem), flags, Some(options));
    // `noswap` is rejected before Linux 6.4, and in a user namespace.
    match (filesystem == "tmpfs").then(|| mount_with(&format!("{options},noswap"))) {
        None | Some(Err(Errno::EINVAL)) => Ok(mount_with(options)?),
        Some(mounted) => Ok(mounted?),
    }
}

fn is_mount(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(std::fs::metadata(path)?.dev() != std::fs::metadata(parent)?.dev())
}

/// Creates an `emptyDir`. An existing one is left as it is: containers may have changed its permissions.
pub(crate) fn set_up(path: &Path, source: &EmptyDirVolumeSource, group: Option<u32>) -> io::Result<()> {
    let EmptyDirVolumeSource { medium, size_limit } = source;
    let medium = medium.as_deref().unwrap_or_default();
    let page_size = medium.strip_prefix(HUGE_PAGES).and_then(|suffix| bytes(suffix.strip_prefix('-')?));
    let in_memory = medium == "Memory";
    if !medium.is_empty() && !in_memory && page_size.is_none() {
        return Err(io::Error::other(format!("this kubelet does not support emptyDir medium {medium:?}")));
    }
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;
    ignoring(&[io::ErrorKind::AlreadyExists], std::fs::DirBuilder::new().mode(UNFINISHED).create(path))?;
    let size = size_limit.as_ref().and_then(|limit| bytes(&limit.0));
    let options =
        format!("mode={UNFINISHED:o}{}", size.map(|size| format!(",size={size}")).unwrap_or_default());
    if in_memory {
        mount_once("tmpfs", path, &options)?;
    } else if let Some(page_size) = page_size {
        mount_once("hugetlbfs", path, &format!("{options},pagesize={page_size}")).map_err(|error| {
            io_error(format!("cannot mount hugetlbfs with pages of {page_size} bytes"), error)
        })?;
    }
    if std::fs::metadata(path)?.mode() & 0o7777 != UNFINISHED {
        return Ok(());
    }
    Label::Shared.apply_if_enabled(path);
    // The root of a tmpfs is sticky by default, and upstream leaves it so.
    let mut mode = if in_memory { 0o1777 } else { 0o777 };
    if let Some(group) = group {
        chown(path, None, Some(group))?;
        // New files belong to the group, too.
        mode |= 0o2000;
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

/// Gives a `HugePages` medium without a size the one size that the pod's containers request.
pub(super) fn with_page_size(
    source: &EmptyDirVolumeSource,
    pod: &PodSpec,
) -> io::Result<EmptyDirVolumeSource> {
    let Some(suffix) = source.medium.as_deref().and_then(|medium| medium.strip_prefix(HUGE_PAGES)) else {
        return Ok(source.clone());
    };
    let containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    let resources = containers.filter_map(|container| container.resources.as_ref()).chain(&pod.resources);
    let names = resources.flat_map(|resources| resources.requests.iter().chain(&resources.limits).flatten());
    let requested: BTreeSet<_> =
        names.filter_map(|(name, _)| bytes(name.strip_prefix("hugepages-")?)).collect();
    let medium = format!("{HUGE_PAGES}{suffix}");
    let size = match suffix.strip_prefix('-').map(bytes) {
        None if requested.len() > 1 => {
            Err(format!("medium: {medium} can't be used if container requests multiple huge page sizes"))
        }
        None => requested
            .first()
            .copied()
            .ok_or_else(|| format!("medium {medium}: the pod requests no huge pages")),
        Some(size) => size
            .filter(|size| requested.contains(size))
            .ok_or_else(|| format!("medium {medium}: the pod requests no huge pages of that size")),
    };
    let medium = Some(format!("{HUGE_PAGES}-{}", size.map_err(io::Error::other)?));
    Ok(EmptyDirVolumeSource { medium, size_limit: source.size_limit.clone() })
}

/// Parses a size; `None` for zero, which means no limit.
fn bytes(limit: &str) -> Option<i64> {
    Quantity::parse(limit).ok().map(Quantity::value).filter(|limit| *limit > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_dir_keeps_the_permissions_that_a_container_gave_it() {
        let directory = tempfile::tempdir().unwrap();
        for (medium, initial) in [("", 0o777), ("Memory", 0o1777)] {
            let path = directory.path().join(format!("volumes/data{medium}"));
            let source = EmptyDirVolumeSource { medium: Some(medium.to_owned()), ..Default::default() };
            let mode = || std::fs::metadata(&path).unwrap().mode() & 0o7777;
            set_up(&path, &source, None).unwrap();
            assert_eq!(mode(), initial);
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
            set_up(&path, &source, None).unwrap();
            assert_eq!(mode(), 0o700);
            let _ = nix::mount::umount(&path);
        }
    }

    #[test]
    fn the_page_size_is_one_that_the_pod_requests() {
        for (medium, requested, expected) in [
            ("Memory", "", Some("Memory")),
            ("HugePages", "2Mi", Some("HugePages-2097152")),
            ("HugePages-1Gi", "2Mi 1Gi", Some("HugePages-1073741824")),
            ("HugePages", "2Mi 1Gi", None),
            ("HugePages", "", None),
            ("HugePages-1Gi", "2Mi", None),
            ("HugePages-x", "2Mi", None),
        ] {
            let limits: serde_json::Map<_, _> =
                requested.split_whitespace().map(|size| (format!("hugepages-{size}"), size.into())).collect();
            let pod = serde_json::json!({"containers": [{"name": "c", "resources": {"limits": limits}}]});
            let source = EmptyDirVolumeSource { medium: Some(medium.to_owned()), ..Default::default() };
            let found = with_page_size(&source, &serde_json::from_value(pod).unwrap());
            assert_eq!(
                found.ok().and_then(|source| source.medium).as_deref(),
                expected,
                "{medium} {requested}"
            );
        }
    }

    #[test]
    fn memory_backed_volumes_are_mounted_noswap_where_the_kernel_can() {
        let directory = tempfile::tempdir().unwrap();
        let is_supported =
            mount(Some("tmpfs"), directory.path(), Some("tmpfs"), MsFlags::empty(), Some("noswap"))
                .and_then(|()| nix::mount::umount(directory.path()))
                .is_ok();
        let (projected, empty) = (directory.path().join("memory"), directory.path().join("empty"));
        mount_tmpfs(&projected).unwrap();
        set_up(&empty, &EmptyDirVolumeSource { medium: Some("Memory".to_owned()), size_limit: None }, None)
            .unwrap();
        for path in [projected, empty] {
            let noswap = process::mounts::inspect(&path, |mount| mount.has_option("noswap")).unwrap();
            nix::mount::umount(&path).unwrap();
            assert_eq!(noswap, is_supported, "{}", path.display());
        }
    }
}
