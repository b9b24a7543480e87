//! Where containers and volumes will be stored, and whether their files can be executed there.

use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};

use super::Findings;
use crate::node::runtime::Containerd;
use crate::node::{Host, data_links};

/// Where `path` will be once the links of `--data-dir` exist.
pub(super) fn resolve(host: &Host, path: &str) -> PathBuf {
    match (&host.settings.data_dir, Path::new(path).strip_prefix(data_links::DEFAULT)) {
        (Some(directory), Ok(rest)) => directory.join(rest),
        _ => path.into(),
    }
}

pub(super) fn examine(host: &Host) -> Findings {
    noexec(host, |path| {
        let mount = path.ancestors().find_map(|directory| statvfs(directory).ok());
        mount.is_some_and(|mount| mount.flags().contains(FsFlags::ST_NOEXEC))
    })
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
    let native = Containerd::of(host).filter(|_| host.containerd().snapshotter.as_deref() == Some("native"));
    let images = native.and_then(|containerd| finding(containerd.root, "images of the native snapshotter"));
    let volumes = [
        finding("/var/lib/kubelet", "files in emptyDir and ConfigMap volumes"),
        finding("/var/lib/windlass/volumes", "files in local volumes"),
    ];
    Findings { problems: images.into_iter().collect(), warnings: volumes.into_iter().flatten().collect() }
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
}
