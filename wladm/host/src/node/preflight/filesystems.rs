//! Where containers and volumes will be stored, and whether those filesystems suit them.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, FsType, statfs};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::Findings;
use crate::node::host::Host;
use crate::node::{data_links, runtime};

/// The snapshotters that work only on the filesystem of their name.
const OWN_FILESYSTEMS: [(&str, FsType); 2] = [("btrfs", BTRFS_SUPER_MAGIC), ("zfs", FsType(0x2fc1_2fc1))];

/// Where `path` will be once the links of `--data-dir` exist.
pub(super) fn resolve(host: &Host, path: &str) -> PathBuf {
    match (&host.settings.data_dir, Path::new(path).strip_prefix(data_links::DEFAULT)) {
        (Some(directory), Ok(rest)) if data_links::is_linked(rest) => directory.join(rest),
        _ => path.into(),
    }
}

/// Where to mount a filesystem for a snapshotter: at containerd's root, so that `wladm reset` empties it, unless the
/// snapshotter has a `root_path`.
pub(super) fn mount_point(root: &Path) -> &Path {
    root.ancestors().find(|directory| directory.ends_with("containerd")).unwrap_or(root)
}

pub(super) fn examine(host: &Host) -> Findings {
    noexec(host, |path| {
        let mount = path.ancestors().find_map(|directory| statvfs(directory).ok());
        mount.is_some_and(|mount| mount.flags().contains(FsFlags::ST_NOEXEC))
    })
}

/// containerd skips a snapshotter on another filesystem than its own, and then serves no CRI.
pub(super) fn ensure_snapshotters_fit(host: &Host) -> Result<()> {
    let roots = runtime::snapshotters::roots(host);
    for (name, needed) in OWN_FILESYSTEMS {
        let Some(root) = roots.get(name).map(|root| resolve(host, root)) else { continue };
        let mount = root.ancestors().find_map(|directory| statfs(directory).ok());
        ensure!(
            mount.is_some_and(|mount| mount.filesystem_type() == needed),
            "the {name} snapshotter needs a {name} filesystem at {}: mount one, or choose another snapshotter",
            mount_point(&root).display()
        );
    }
    Ok(())
}

/// A bind mount inherits `noexec` from its source. An overlay does not.
fn noexec(host: &Host, is_noexec: impl Fn(&Path) -> bool) -> Findings {
    let finding = |path: &str, what: &str| {
        let path = resolve(host, path);
        is_noexec(&path).then(|| {
            format!(
                "{} is on a noexec mount, so {what} cannot be executed: bind-mount it onto itself with exec",
                path.display()
            )
        })
    };
    let native = runtime::snapshotters::roots(host).remove("native");
    let images = native.and_then(|root| finding(&root, "images of the native snapshotter"));
    let volumes = [
        finding(defaults::path::KUBELET_ROOT, "files in emptyDir and ConfigMap volumes"),
        finding(defaults::path::VOLUMES, "files in local volumes"),
    ];
    Findings {
        problems: images.into_iter().collect(),
        warnings: volumes.into_iter().flatten().collect(),
        ..Findings::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::supervisor::Supervisor;

    #[test]
    fn a_noexec_var_affects_volumes_and_native_snapshots_unless_they_are_elsewhere() {
        let mut host = Host { supervisor: Supervisor::Systemd, ..Host::example(Path::new("/")) };
        let counts = |host: &Host| {
            let findings = noexec(host, |path| path.starts_with("/var"));
            (findings.problems.len(), findings.warnings.len())
        };
        assert_eq!(counts(&host), (0, 2));
        host.settings.snapshotter = Some("native".to_owned());
        assert_eq!(counts(&host), (1, 2));
        host.settings.data_dir = Some("/data".into());
        assert_eq!(counts(&host), (0, 1));
    }

    #[test]
    fn a_snapshotter_and_its_root_may_come_from_a_drop_in() {
        let root = tempfile::tempdir().unwrap();
        let host = Host { supervisor: Supervisor::Systemd, ..Host::example(root.path()) };
        let choose = |name: &str| {
            let text = format!(
                "version = 2\nplugins.'io.containerd.grpc.v1.cri'.containerd.snapshotter = '{name}'\n\
                 plugins.'io.containerd.snapshotter.v1.{name}'.root_path = '/proc/snapshots'\n"
            );
            crate::files::write_secret(&host.path("/etc/windlass/containerd.d/own.toml"), text).unwrap();
        };
        assert!(runtime::snapshotters::custom_roots(&host).is_empty());
        choose("native");
        assert_eq!(Vec::from_iter(runtime::snapshotters::roots(&host).into_keys()), ["native"]);
        assert_eq!(noexec(&host, |path| path.starts_with("/proc")).problems.len(), 1);
        ensure_snapshotters_fit(&host).unwrap();
        for (name, is_deferred) in [("native", true), ("overlayfs", false)] {
            choose(name);
            let import = runtime::images::import_pause(&host, runtime::Containerd::on(&host).unwrap());
            assert_eq!(import.contains(&"--no-unpack".to_owned()), is_deferred, "{import:?}");
            assert_eq!(runtime::snapshotters::custom_roots(&host)[name], "/proc/snapshots");
        }
        for name in ["btrfs", "zfs"] {
            choose(name);
            let error = ensure_snapshotters_fit(&host).unwrap_err().to_string();
            assert!(error.contains(&format!("a {name} filesystem at /proc/snapshots")), "{error}");
        }
    }
}
