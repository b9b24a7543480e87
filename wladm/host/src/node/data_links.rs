//! `--data-dir`: symbolic links from the usual paths to another directory. Every component and release then finds the
//! data, and a disk that is not mounted stops the services instead of letting them start empty.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use process::terminal::words;

use super::host::Host;
use super::mounts::{self, MountTable};
use super::preflight::Problems;
use super::selinux;
use crate::files::below;

/// Holds the data, or the links to it.
pub(super) const DEFAULT: &str = "/var/lib/windlass";
/// Each linked directory, its mode, and whether `wladm reset` empties it.
pub(super) const DIRECTORIES: [(&str, u32, bool); 4] = [
    ("store", 0o700, true),
    ("containerd", 0o711, true),
    ("volumes", 0o700, false),
    ("backups", 0o700, false),
];

/// Whether a path relative to [`DEFAULT`] is in one of the linked directories.
pub(super) fn is_linked(path: &Path) -> bool {
    DIRECTORIES.iter().any(|(name, ..)| path.starts_with(name))
}

/// The data directory that a host which was reset must begin with, if not `wanted`: that of what the reset has kept.
pub fn inherited(wanted: Option<PathBuf>) -> Option<PathBuf> {
    let kept = ["volumes", "backups"].map(|name| Path::new(DEFAULT).join(name));
    let [first, second] = kept
        .each_ref()
        .map(|link| Some(link.read_link().ok().filter(|_| link.exists())?.parent()?.to_owned()));
    if first == second && kept.iter().any(|path| has_entries(path)) { first } else { wanted }
}

/// The cause and remedy for each data disk of a node that is not there.
pub fn missing_disks(host: &Host) -> Vec<(String, String)> {
    let dangling = dangling_links(&host.root);
    if let Some((link, target)) = dangling.first() {
        let targets = words(dangling.iter().map(|(_, target)| target.display()));
        let mkdir = command!("mkdir -p -m 700 {}", targets);
        let remedy = format!(
            "{}. Only if the disk is lost for good, run `{mkdir}` there, and restore its data",
            how_to_mount(host.root.as_path(), target, &host.machine.name)
        );
        return vec![(leads_nowhere(link, target), remedy)];
    }

    // A mount point that holds the data itself shows a stale entry, and not a missing disk.
    let data = [Path::new(DEFAULT).join("store"), host.cluster.config.volume_directory()];
    let data = data.map(|path| mounts::resolve(&host.root, &path));
    let mut missing = Vec::new();
    for path in &data {
        if let Some(mount) = MountTable::read(&host.root, path).unmounted(path)
            && mount.is_automatic
            && !data.iter().any(|path| path.starts_with(&mount.point) && has_entries(&host.path(path)))
        {
            let cause = format!("the data disk {} is not mounted", mount.point.display());
            let mut commands = vec![mount.command.clone()];
            commands.extend(host.supervisor.start_after_mount());
            missing.push((cause, format!("run `{}` on {}", commands.join(" && "), host.machine.name)));
        }
    }
    missing.dedup();
    missing
}

/// Fails while a data disk is missing, when an empty directory proves nothing.
pub fn ensure_present(host: &Host) -> Result<()> {
    match missing_disks(host).first() {
        Some((cause, remedy)) => anyhow::bail!("{cause}: {remedy}"),
        None => Ok(()),
    }
}

/// What keeps the new host below `root` from using the data directory `directory`.
pub(crate) fn problems(root: &Path, directory: Option<&Path>) -> Problems {
    let mut problems = Vec::new();
    let dangling = dangling_links(root);
    if let Some((link, target)) = dangling.first() {
        problems.push(format!(
            "{}: {}. To start without the earlier data, run `{}` there",
            leads_nowhere(link, target),
            how_to_mount(root, target, "this host"),
            command!("rm {}", words(dangling.iter().map(|(link, _)| link.display())))
        ));
    }

    for (name, ..) in DIRECTORIES {
        let path = mounts::resolve(root, Path::new(DEFAULT)).join(name);
        if let Some(mount) = MountTable::read(root, &path).unmounted(&path) {
            let point = mount.point.display();
            problems
                .push(format!("the data disk {point} is not mounted: run `{}` on this host", mount.command));
        }
    }
    problems.dedup();

    if directory.is_some() && selinux::is_enabled() {
        problems.push(format!("SELinux labels only the default data directory: mount the disk on {DEFAULT}"));
    }
    for (link, target, _, is_emptied) in missing_links(root, directory) {
        let (from, to) = (link.display(), target.display());
        if has_entries(&link) {
            problems.push(format!(
                "{from} holds data that a link to {to} would hide: move it, or leave out --data-dir"
            ));
        } else if is_emptied && has_entries(&target) {
            problems.push(format!(
                "{to} holds data that `wladm reset` would delete: choose another data directory"
            ));
        }
    }
    problems
}

/// Creates the directories and their links. It replaces only links and empty directories.
pub fn create(host: &Host) -> Result<()> {
    for (link, target, mode, _) in missing_links(&host.root, host.settings.data_dir.as_deref()) {
        let parents = || [&target, &link].into_iter().filter_map(|path| path.parent());
        let create = || {
            parents().try_for_each(fs::create_dir_all)?;
            DirBuilder::new().recursive(true).mode(mode).create(&target)?;
            if link.is_symlink() {
                fs::remove_file(&link)?;
            } else if link.exists() {
                fs::remove_dir(&link)?;
            }
            symlink(&target, &link)?;
            parents().try_for_each(|parent| File::open(parent)?.sync_all())
        };
        create().with_context(|| format!("cannot link {} to {}", link.display(), target.display()))?;
    }
    Ok(())
}

/// Removes the links of a host that is reset, unless data is left behind them.
pub fn remove_unused(host: &Host) -> Result<()> {
    let links = DIRECTORIES.map(|(name, ..)| host.path(DEFAULT).join(name));
    if host.settings.data_dir.is_some()
        && links.iter().all(|link| link.is_symlink() && link.exists() && !has_entries(link))
    {
        links.iter().try_for_each(fs::remove_file)?;
    }
    Ok(())
}

fn has_entries(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
}

/// Each link whose target does not exist, with that target.
fn dangling_links(root: &Path) -> Vec<(PathBuf, PathBuf)> {
    let default = below(root, DEFAULT);
    let links = DIRECTORIES.map(|(name, ..)| default.join(name)).into_iter().chain([default]);
    let with_target = |link: PathBuf| Some((link.clone(), link.parent()?.join(link.read_link().ok()?)));
    links.filter(|link| !link.exists()).filter_map(with_target).collect()
}

fn leads_nowhere(link: &Path, target: &Path) -> String {
    format!(
        "the data disk is missing, as the link {} leads to {}, which does not exist",
        link.display(),
        target.display()
    )
}

fn how_to_mount(root: &Path, target: &Path, host: &str) -> String {
    match MountTable::read(root, target).unmounted(&mounts::resolve(root, target)) {
        Some(mount) => format!("run `{}` on {host}", mount.command),
        None => format!("mount that disk on {host}"),
    }
}

fn missing_links(root: &Path, directory: Option<&Path>) -> Vec<(PathBuf, PathBuf, u32, bool)> {
    let Some(directory) = directory else { return Vec::new() };
    let links = DIRECTORIES.map(|(name, mode, is_emptied)| {
        (below(root, DEFAULT).join(name), below(root, directory).join(name), mode, is_emptied)
    });
    let is_linked =
        |link: &Path, target: &Path| link.exists() && link.canonicalize().ok() == target.canonicalize().ok();
    links.into_iter().filter(|(link, target, ..)| !is_linked(link, target)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;

    #[test]
    fn a_missing_disk_is_no_first_run() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.settings.data_dir = Some("/disk".into());
        create(&host).unwrap();
        ensure_present(&host).unwrap();

        fs::rename(host.path("/disk"), host.path("/unmounted")).unwrap();
        let error = ensure_present(&host).unwrap_err().to_string();
        assert!(
            error.contains("/var/lib/windlass/store leads to") && error.contains("/disk/store"),
            "{error}"
        );
        for directory in [None, Some(Path::new("/disk")), Some(Path::new("/other"))] {
            assert!(problems(root.path(), directory)[0].contains("the data disk is missing"));
        }

        crate::command::run("sh", &["-c", error.split('`').nth(1).unwrap()]).unwrap();
        ensure_present(&host).unwrap();
    }

    #[test]
    fn an_empty_mount_point_is_a_missing_disk() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        files::write_public(&host.path("/etc/fstab"), "/dev/sdb /var/lib/windlass ext4 nofail").unwrap();
        assert_eq!(missing_disks(&host)[0].1, "run `mount /var/lib/windlass` on cp1");
        assert_eq!(problems(root.path(), None).len(), 1);

        files::write_public(&host.path("/var/lib/windlass/store/identity.json"), "").unwrap();
        ensure_present(&host).unwrap();
    }

    #[test]
    fn links_neither_hide_data_nor_adopt_that_of_other_software() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.settings.data_dir = Some("/disk".into());
        let count = || {
            problems(root.path(), host.settings.data_dir.as_deref())
                .iter()
                .filter(|one| one.contains("holds data"))
                .count()
        };
        for path in ["/var/lib/windlass/volumes/a", "/disk/containerd/a"] {
            files::write_public(&host.path(path), "").unwrap();
            assert_eq!(count(), 1, "{path}");
            files::remove(&host.path(path)).unwrap();
        }
        files::write_public(&host.path("/disk/volumes/kept"), "").unwrap();
        for _ in 0..2 {
            assert_eq!(count(), 0);
            create(&host).unwrap();
            assert!(host.path("/var/lib/windlass/volumes/kept").exists());
        }
    }
}
