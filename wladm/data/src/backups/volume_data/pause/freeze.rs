//! Keeps hooks from freezing the node's own disks. Velero's guide has hooks run `fsfreeze` on a volume's mount, but a
//! plain local volume is a directory, on a filesystem that the node needs too.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use tokio::time::timeout;
use tracing::warn;
use wladm_host::command;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::exec::{Exec, Exit, Presence};

use super::group;
use crate::backups::catalog;
use crate::blocking::detached;
use crate::volumes::model::Volume;
use crate::volumes::transfer::backup_requests::{Hook, PodHooks};

const TOOLS: [&str; 2] = ["fsfreeze", "xfs_freeze"];
/// Where containerd and the store keep their data, unless that is configured.
const DATA: [&str; 3] = ["/var/lib/containerd", "/var/lib/windlass", "/var/lib"];
const REMEDY: &str =
    "use the StorageClass windlass-sized, or annotate the claim with local.windlass.dev/backup=stop-pods";
/// How long a disk stays frozen while its hook still runs.
const THAW_INTERVAL: Duration = Duration::from_secs(2);
/// The backup directory may be on a network filesystem that hangs.
const THAW_TIMEOUT: Duration = Duration::from_secs(10);

/// Removes the hooks that would freeze or thaw a directory among `volumes`. Returns a warning if there are any.
pub(super) fn skip(hooks: &mut PodHooks, pod: &Pod, volumes: &[Volume]) -> Option<String> {
    let is_harmful = |hook: &mut Hook| target(hook, pod, volumes).is_some_and(|volume| !volume.is_sized());
    let skipped = [hooks.pre.take_if(is_harmful), hooks.post.take_if(is_harmful)];

    let tool = &skipped.iter().flatten().next()?.command[0];
    Some(format!(
        "{tool} did not run in the pod {}, since it would freeze the node's disk: {REMEDY}",
        hooks.pod
    ))
}

/// A container runtime whose commands leave the node's disks thawed. No command line shows what a script will do.
#[derive(Clone)]
pub(super) struct Thawing<R> {
    runtime: R,
    /// Directories on the filesystems that the node needs.
    directories: Vec<PathBuf>,
}

impl Thawing<Host> {
    pub(super) fn of(host: &Host) -> Self {
        let mut directories = vec![host.volume_directory(), host.path(host.cluster.config.kubelet_root())];
        directories.extend(DATA.into_iter().chain([ETC]).map(|directory| host.path(directory)));
        directories.push(catalog::directory(host));
        Self { runtime: host.clone(), directories }
    }
}

impl<R> Thawing<R> {
    /// Returns whether a filesystem was frozen.
    async fn thaw(&self) -> bool {
        let directories = self.directories.clone();
        let thawed = timeout(THAW_TIMEOUT, detached(move || Ok(thaw(&directories)))).await;
        matches!(thawed, Ok(Ok(true)))
    }
}

impl<R: Exec + Sync> Exec for Thawing<R> {
    async fn find(&self, pod_uid: &str, container: &str) -> Result<Presence> {
        self.runtime.find(pod_uid, container).await
    }

    async fn exec(&self, id: &str, command: &[String], limit: Duration) -> Result<Exit> {
        // The command, or the runtime, may itself be waiting for the frozen disk.
        let mut running = std::pin::pin!(self.runtime.exec(id, command, limit));
        let mut has_frozen = false;
        let exit = loop {
            let exit = timeout(THAW_INTERVAL, &mut running).await;
            has_frozen |= self.thaw().await;
            if let Ok(exit) = exit {
                break exit;
            }
        };

        ensure!(!has_frozen, "it froze the node's disk, which was thawed at once: {REMEDY}");
        exit
    }
}

/// The volume that a hook freezes or thaws, if its command is one of the [`TOOLS`].
fn target<'a>(hook: &Hook, pod: &Pod, volumes: &'a [Volume]) -> Option<&'a Volume> {
    let (binary, arguments) = hook.command.split_first()?;
    TOOLS.iter().find(|tool| Path::new(binary).ends_with(tool))?;
    let path = Path::new(arguments.iter().find(|argument| !argument.starts_with('-'))?);

    let spec = pod.spec.as_ref()?;
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mounts =
        containers.find(|container| container.name == hook.container)?.volume_mounts.iter().flatten();
    let mount = mounts
        .filter(|mount| path.starts_with(&mount.mount_path))
        .max_by_key(|mount| mount.mount_path.len())?;

    let source = spec.volumes.iter().flatten().find(|source| source.name == mount.name)?;
    let claim = group::claim(pod, source)?;
    volumes.iter().find(|volume| volume.claim().as_ref() == Some(&claim))
}

/// Thaws the filesystems of the directories, and returns whether one was frozen. Blocks.
fn thaw(directories: &[PathBuf]) -> bool {
    let mut seen = BTreeMap::new();
    for directory in directories {
        let Ok(metadata) = directory.metadata() else { continue };

        // The command fails for a filesystem that is not frozen, and nothing else tells which one is.
        seen.entry(metadata.dev()).or_insert_with(|| {
            let thawed = command::run("fsfreeze", &["--unfreeze".as_ref(), directory.as_os_str()]);
            thawed
                .inspect(|_| warn!(directory = %directory.display(), "thawed a disk after a backup hook"))
                .is_ok()
        });
    }
    seen.into_values().any(|was_frozen| was_frozen)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::backups::volume_data::testing::{Disk, shell};

    /// Runs a script in a directory.
    struct Shell<'a>(&'a Path);

    impl Exec for Shell<'_> {
        async fn find(&self, _: &str, _: &str) -> Result<Presence> {
            Ok(Presence::PodGone)
        }

        async fn exec(&self, _: &str, command: &[String], _: Duration) -> Result<Exit> {
            let directory = self.0.to_owned();
            let script = command.concat();
            detached(move || Ok(Exit { code: 0, stderr: shell(&directory, &script) })).await
        }
    }

    #[tokio::test]
    async fn a_disk_that_a_script_freezes_is_thawed_even_while_the_script_waits_for_it() {
        let disk = Disk::new("ext4");
        let thawing = Thawing { runtime: Shell(disk.path()), directories: vec![disk.path().to_owned()] };

        for (script, is_harmless) in
            [("touch f", true), ("fsfreeze -f .", false), ("fsfreeze -f .; touch g", false)]
        {
            let exit = thawing.exec("", &[script.to_owned()], Duration::MAX).await;
            assert_eq!(exit.is_ok(), is_harmless, "{script}");
            assert!(!thaw(&thawing.directories), "{script}");
        }
    }

    #[test]
    fn fsfreeze_is_skipped_only_for_a_directory() {
        let volumes = [("plain", false), ("sized", true)].map(|(claim, is_sized)| {
            let mut volume = Volume::example("/volumes".as_ref()).with_image(is_sized);
            volume.set(&["spec", "claimRef", "name"], claim);
            volume
        });
        let mounts = [("plain", "/data"), ("sized", "/data/wal"), ("csi", "/database")];
        let spec = json!({
            "containers": [{"name": "c", "volumeMounts": mounts.map(|(name, path)| json!({"name": name, "mountPath": path}))}],
            "volumes": mounts.map(|(name, _)| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})),
        });
        let pod =
            api::decode::from_value(&json!({"metadata": {"namespace": "default"}, "spec": spec})).unwrap();

        for (line, is_skipped) in [
            ("/sbin/fsfreeze --freeze /data", true),
            ("xfs_freeze /data/files -f", true),
            ("fsfreeze -f /data/wal", false),
            ("fsfreeze -f /database", false),
            ("sync /data", false),
        ] {
            let command = line.split(' ').map(str::to_owned).collect();
            let hook = Some(Hook { container: "c".to_owned(), command, timeout: Duration::MAX });
            let mut hooks =
                PodHooks { pod: String::new(), uid: String::new(), pre: hook.clone(), post: hook };

            let warning = skip(&mut hooks, &pod, &volumes);
            assert_eq!(
                [warning.is_some(), hooks.pre.is_none(), hooks.post.is_none()],
                [is_skipped; 3],
                "{line}"
            );
        }
    }
}
