//! Moves a host's data to another data directory, while nothing uses it. No original is deleted before all copies are
//! durable, and from then on the move only goes forward.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::data_links::{self, DEFAULT, DIRECTORIES};
use super::host::Host;
use super::journal::JournalFile;
use super::preflight::Directory;
use super::settings::HostSettings;
use super::supervisor::Supervisor;
use super::{mounts, selinux};
use crate::config::Component;
use crate::format::Format;
use crate::{command, files};

/// What stays free beside the copies, so that the services can start.
const RESERVE_BYTES: u64 = 64 << 20;
/// The kubelet's default threshold for `imagefs.available`.
const EVICTION_PERCENT: u64 = 15;

/// The journal. It exists for as long as the host's services may be stopped; the default moves nothing.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DataMove {
    /// The new data directory; `None` for the default.
    directory: Option<PathBuf>,
    /// Where each linked directory was, without links.
    sources: BTreeMap<String, PathBuf>,
    is_copied: bool,
    /// The size of the sources.
    #[serde(skip)]
    bytes: u64,
}

impl JournalFile for DataMove {
    const PATH: &str = "/etc/windlass/data-move.json";
    const FORMAT: Format = Format { name: "data move journal", version: 1 };
    const IS_SECRET: bool = false;
}

/// Fails while services would find their data missing, or write to an original that is about to be deleted.
pub(super) fn ensure_not_switching() -> Result<()> {
    let journal = DataMove::FORMAT.read::<DataMove>(Path::new(DataMove::PATH))?;
    ensure!(
        journal.is_none_or(|one| !one.is_copied),
        "a move of the data directory was interrupted: run `wladm apply`"
    );
    Ok(())
}

/// Completes a move whose copies are whole, and discards those of any other. The caller closes the journal.
pub fn settle(host: &Host) -> Result<()> {
    let Some(journal) = DataMove::find(host)? else { return Ok(()) };
    if journal.is_copied {
        journal.switch(host).context("cannot switch to the copy of the data")?;
    }
    journal.sources.keys().try_for_each(|name| process::remove_tree(&journal.copy_of(host, name)))?;
    DataMove::default().save(host)
}

impl DataMove {
    /// Fails unless `directory` can take the data and keep it. Changes nothing.
    pub fn plan(host: &Host, directory: Option<PathBuf>, mounts: &[PathBuf]) -> Result<Self> {
        ensure!(
            directory.is_none() || !selinux::is_enabled(),
            "SELinux labels only the default data directory: mount the disk on {DEFAULT}"
        );
        data_links::ensure_present(host)?;

        let given = directory.clone().unwrap_or_else(|| DEFAULT.into());
        let destination = Directory::data(&host.root, &given);
        if let Some(problem) = destination.examine().problems.pop() {
            anyhow::bail!(problem);
        }
        let parent = host.path(mounts::resolve(&host.root, &given));

        let mut plan = Self { directory, ..Self::default() };
        for (name, ..) in DIRECTORIES {
            let link = host.path(DEFAULT).join(name);
            let target = parent.join(name);
            let source = link.canonicalize().ok();
            if source.as_ref() == Some(&target) {
                continue;
            }
            let is_free = target.symlink_metadata().is_err()
                || !target.is_symlink()
                    && target.read_dir().is_ok_and(|mut entries| entries.next().is_none());
            ensure!(
                plan.directory.is_none() || is_free,
                "{} is not an empty directory: move it away",
                target.display()
            );
            let Some(source) = source else { continue };
            ensure!(!parent.starts_with(&source), "{} is within the data that is to move", parent.display());
            if let Some(mount) = mounts.iter().find(|one| **one == source || **one == target) {
                anyhow::bail!(
                    "{} is a mount point, which can neither move nor be replaced: set dataDir back",
                    mount.display()
                );
            }
            ensure_unnamed(host, &source)?;
            plan.bytes += disk_usage(&source)?;
            plan.sources.insert(name.to_owned(), source);
        }

        let space = destination.space().with_context(|| format!("cannot measure {}", parent.display()))?;
        let needed = plan.bytes + plan.reserve(host, &parent, space.total);
        ensure!(
            plan.sources.is_empty() || needed < space.available,
            "{} lacks space for {} MiB: it has {} MiB free, and needs {} MiB for pods to run afterwards",
            parent.display(),
            plan.bytes >> 20,
            space.available >> 20,
            needed >> 20
        );
        Ok(plan)
    }

    /// How much is to move, and from where.
    pub(super) fn describe_sources(&self) -> String {
        let parents = BTreeSet::from_iter(self.sources.values().filter_map(|source| source.parent()));
        let parents = Vec::from_iter(parents.into_iter().map(Path::to_string_lossy));
        format!("{} MiB from {}", self.bytes >> 20, parents.join(" and "))
    }

    /// The space to leave on a filesystem of `total` bytes. Below its threshold, the kubelet would evict all pods.
    fn reserve(&self, host: &Host, parent: &Path, total: u64) -> u64 {
        let device = |path: &Path| path.ancestors().find_map(|path| Some(path.metadata().ok()?.dev()));
        let has_default_threshold = host.supervisor == Supervisor::Systemd
            && host.cluster.config.extra_flag(Component::Kubelet, "eviction-hard").is_none();
        let images_change_disk =
            self.sources.get("containerd").is_some_and(|source| device(source) != device(parent));

        let evicts = has_default_threshold && images_change_disk && !host.settings.witness;
        RESERVE_BYTES + if evicts { total / 100 * EVICTION_PERCENT } else { 0 }
    }

    /// Copies the data, and records that. [`settle`] must follow, whatever the result.
    pub fn copy(mut self, host: &Host, mounts: &[PathBuf]) -> Result<()> {
        // The pods may have taken long to stop, and either disk may have changed meanwhile.
        self = Self::plan(host, self.directory, mounts)?;
        self.save(host)?;

        let parent = self.parent(host);
        fs::create_dir_all(&parent).with_context(|| format!("cannot create {}", parent.display()))?;
        for (name, source) in &self.sources {
            if let Some(mount) = mounts.iter().find(|one| one.starts_with(source)) {
                anyhow::bail!("{} is a mount point, which cannot move: unmount it", mount.display());
            }
            // cp would merge into what an earlier move has left, and bring deleted files back.
            process::remove_tree(&self.copy_of(host, name))?;
            // -a alone would silently drop the attributes that overlayfs depends on.
            command::run(
                "cp",
                &[Path::new("-aT"), Path::new("--preserve=xattr"), source, &self.copy_of(host, name)],
            )?;
        }
        nix::unistd::syncfs(File::open(parent)?)?;
        self.is_copied = true;
        self.save(host)
    }

    fn switch(&self, host: &Host) -> Result<()> {
        for (name, source) in &self.sources {
            let copy = self.copy_of(host, name);
            if copy.exists() {
                process::remove_tree(source)?;
                files::remove(&host.path(DEFAULT).join(name))?;
                File::open(host.path(DEFAULT))?.sync_all()?;
                fs::rename(copy, self.parent(host).join(name))?;
            }
            ensure!(
                self.parent(host).join(name).exists(),
                "mount the disk of {}",
                self.parent(host).display()
            );
        }
        File::open(self.parent(host))?.sync_all()?;
        let settings = HostSettings { data_dir: self.directory.clone(), ..host.settings.clone() };
        let moved = Host { settings, ..host.clone() };
        data_links::create(&moved)?;
        moved.save_settings()
    }

    fn parent(&self, host: &Host) -> PathBuf {
        host.path(self.directory.as_deref().unwrap_or(Path::new(DEFAULT)))
    }

    fn copy_of(&self, host: &Host, name: &str) -> PathBuf {
        self.parent(host).join(format!(".{name}.copy"))
    }
}

/// Fails if the configuration names a directory in `source` other than through its link, which alone follows a move.
fn ensure_unnamed(host: &Host, source: &Path) -> Result<()> {
    let config = &host.cluster.config;
    for path in [config.backup.directory.clone(), config.volume_directory(), config.kubelet_root()] {
        ensure!(
            path.starts_with(DEFAULT) || !host.path(mounts::resolve(&host.root, &path)).starts_with(source),
            "the cluster's configuration names {}, which would move away: change that setting first",
            path.display()
        );
    }
    Ok(())
}

/// Ignores the exit status of du, which fails if a running pod deletes a file meanwhile.
pub(crate) fn disk_usage(directory: &Path) -> Result<u64> {
    let output =
        std::process::Command::new("du").arg("-skx").arg(directory).output().context("cannot run du")?;
    let kibibytes =
        String::from_utf8_lossy(&output.stdout).split('\t').next().unwrap_or_default().parse::<u64>();
    Ok(kibibytes.with_context(|| format!("cannot measure {}", directory.display()))? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: &str = "/var/lib/windlass/volumes/a/row";

    fn with_row(root: &Path) -> Host {
        let host = Host::example(root);
        host.save().unwrap();
        files::write_public(&host.path(ROW), "kept").unwrap();
        host
    }

    #[test]
    fn data_moves_away_and_back_through_interruptions() {
        let root = tempfile::tempdir().unwrap();
        let host = with_row(root.path());
        for directory in [Some("/disk"), Some("/other"), None] {
            let plan = || DataMove::plan(&host, directory.map(Into::into), &[]).unwrap();
            let before = host.path(ROW).canonicalize().unwrap();
            plan().save(&host).unwrap();
            files::write_public(&plan().copy_of(&host, "volumes").join("partial"), "").unwrap();
            settle(&host).unwrap();
            assert!(before.exists());

            plan().copy(&host, &[]).unwrap();
            DataMove::find(&host).unwrap().unwrap().switch(&host).unwrap();
            settle(&host).unwrap();
            let volumes = host.path(directory.unwrap_or(DEFAULT)).join("volumes");
            assert_eq!(host.path(ROW).canonicalize().unwrap(), volumes.join("a/row"));
            assert_eq!(files::read(&host.path(ROW)).unwrap(), "kept");
            assert!(!volumes.join("partial").exists());
            assert_eq!(
                Host::find(root.path()).unwrap().unwrap().settings.data_dir,
                directory.map(Into::into)
            );
        }
        assert!(!host.path("/disk/volumes").exists());
    }

    #[test]
    fn other_data_mounts_and_a_missing_disk_stop_a_move() {
        let root = tempfile::tempdir().unwrap();
        let host = with_row(root.path());
        let plan =
            |directory: &str| DataMove::plan(&host, Some(directory.into()), &[host.path("/mounted/volumes")]);
        plan("/mounted").unwrap_err();
        files::write_public(&host.path("/used/store/a"), "").unwrap();
        plan("/used").unwrap_err();
        plan("/var/lib/windlass/volumes/b").unwrap_err();
        plan("/disk").unwrap().copy(&host, &[host.path(ROW)]).unwrap_err();
        plan("/disk").unwrap().copy(&host, &[]).unwrap();
        fs::rename(host.path("/disk"), host.path("/unmounted")).unwrap();
        settle(&host).unwrap_err();
        assert!(host.path(ROW).exists());
    }

    #[test]
    fn a_copy_looks_at_its_target_again() {
        let root = tempfile::tempdir().unwrap();
        let mut host = with_row(root.path());
        let plan = || DataMove::plan(&host, Some("/disk/data".into()), &[]).unwrap();
        files::write_public(&host.path("/disk/data/.volumes.copy/a/deleted"), "").unwrap();

        let stale = plan();
        fs::rename(host.path("/disk"), host.path("/unmounted")).unwrap();
        stale.copy(&host, &[]).unwrap_err();
        assert!(!host.path("/disk").exists());

        fs::rename(host.path("/unmounted"), host.path("/disk")).unwrap();
        plan().copy(&host, &[]).unwrap();
        settle(&host).unwrap();
        assert!(host.path(ROW).exists() && !host.path("/disk/data/volumes/a/deleted").exists());

        host.cluster.config.backup.directory = "/disk/data/backups".into();
        assert!(DataMove::plan(&host, None, &[]).unwrap_err().to_string().contains("would move away"));
    }

    #[test]
    fn version_1_is_read() {
        let journal: DataMove =
            DataMove::FORMAT.decode(include_bytes!("../../../testdata/data-move-v1.json"), "").unwrap();
        assert!(journal.is_copied && journal.sources.contains_key("volumes"));
    }
}
