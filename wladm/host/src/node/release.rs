//! The binaries that a host runs. They are its own links or copies, so a package upgrade changes nothing that runs.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::selinux;
use super::supervisor::Supervisor;
use crate::config::Component;

/// Holds the upgrade journal and, on most hosts, a directory of binaries for each release that the host has run.
pub(crate) const RELEASES: &str = "/var/lib/windlass/releases";
/// Where releases may be, by preference. The SELinux policies of Fedora and Debian label what is below a `bin` in /opt
/// or /usr as `bin_t`, which systemd may execute, so no local file context is needed.
const DIRECTORIES: [&str; 3] =
    [RELEASES, "/opt/windlass-releases/bin", "/usr/local/lib/windlass-releases/bin"];

/// The subdirectory, beside the releases, for the binaries that `wladm apply` and `wladm upgrade --all` send.
pub(crate) const STAGED: &str = "staged";

/// Where [`STAGED`] may be, by preference.
pub fn staging_directories() -> [PathBuf; 3] {
    DIRECTORIES.map(|releases| Path::new(releases).join(STAGED))
}

/// Whether `directory` is a host's [`STAGED`].
pub fn is_staged(directory: &Path) -> bool {
    staging_directories().iter().any(|one| one == directory)
}

/// Whether a host runs copies of the binaries in `source`. A lab's node uses those of its machine in place.
pub fn is_copied(source: &Path, supervisor: Supervisor) -> bool {
    supervisor == Supervisor::Systemd || is_staged(source)
}

/// The numbers of the version with which `text` ends.
pub fn version(text: &str) -> Vec<u64> {
    let number = text.split_whitespace().last().unwrap_or_default();
    number.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// The directory that takes this host's next release. It need not exist yet.
pub(crate) fn directory() -> Result<&'static Path> {
    choose_directory(selinux::is_enabled(), |directory| {
        let mount = directory.ancestors().find_map(|existing| statvfs(existing).ok());
        mount.is_some_and(|mount| !mount.flags().intersects(FsFlags::ST_NOEXEC | FsFlags::ST_RDONLY))
    })
}

/// The directories that may hold a host's releases. A lab's node sees its machine's /opt and /usr.
pub fn directories(supervisor: Supervisor) -> &'static [&'static str] {
    if supervisor == Supervisor::Lab { &DIRECTORIES[..1] } else { &DIRECTORIES }
}

fn choose_directory(has_selinux: bool, is_usable: impl Fn(&Path) -> bool) -> Result<&'static Path> {
    let candidates = &DIRECTORIES[usize::from(has_selinux)..];
    candidates.iter().map(|one| Path::new(*one)).find(|one| is_usable(one)).with_context(|| {
        format!(
            "no directory for the binaries: {} are mounted noexec or read-only. Mount one with exec, or give \
             --bin-dir to `wladm init` or `wladm join`",
            candidates.join(", ")
        )
    })
}

/// The directory of the running wladm, where the other binaries are installed too.
pub fn installed() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.parent().context("a binary is in a directory")?.to_owned())
}

/// Links or copies the running wladm and the components in `source` into a new directory below [`directory`].
pub fn copy_release(source: &Path) -> Result<PathBuf> {
    let releases = directory()?;
    let directory = releases.join(Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string());
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for (from, name) in binaries(source)? {
        let to = directory.join(name);
        let keep = || {
            let from = from.canonicalize()?;
            fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
            File::open(&to)?.sync_all()
        };
        keep().with_context(|| format!("cannot copy {} to {}", from.display(), directory.display()))?;
    }
    if selinux::is_enabled() {
        // A new file has its directory's label, not the one that the policy gives its path.
        selinux::restore_labels(&[&releases.to_string_lossy()])?;
    }
    File::open(&directory)?.sync_all()?;
    File::open(releases)?.sync_all()?;
    Ok(directory)
}

/// Whether `directory` has what [`copy_release`] would put there from `source`.
pub(crate) fn is_copy(directory: &Path, source: &Path) -> Result<bool> {
    for (from, name) in binaries(source)? {
        let kept = directory.join(name);
        if !kept.exists() || digest(&kept)? != digest(&from)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes the directories in `releases` other than [`STAGED`] and those in `used`.
pub fn prune(releases: &Path, used: &[&Path]) -> Result<()> {
    for path in fs::read_dir(releases).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() && !path.ends_with(STAGED) && !used.contains(&path.as_path()) {
            process::remove_tree(&path)?;
        }
    }
    Ok(())
}

/// The SHA-256 of a file, in hexadecimal.
pub fn digest(path: &Path) -> Result<String> {
    let read = || {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; 1 << 20]);
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        loop {
            match file.read(&mut buffer)? {
                0 => return std::io::Result::Ok(hash.finish()),
                length => hash.update(&buffer[..length]),
            }
        }
    };
    let hash = read().with_context(|| format!("cannot read {}", path.display()))?;
    Ok(crate::text::hex(hash.as_ref()))
}

/// Each binary of a release: where it is now, and its name.
fn binaries(source: &Path) -> Result<Vec<(PathBuf, String)>> {
    let name = |component: Component| format!("windlass-{}", component.name());
    let newer = Some(name(Component::Ingress)).filter(|name| source.join(name).exists());
    let components = Component::ALL.map(name).into_iter().chain(newer).map(|name| (source.join(&name), name));
    Ok(components.chain([(std::env::current_exe()?, "wladm".to_owned())]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_leaves_the_releases_in_use_and_the_journal() {
        let releases = tempfile::tempdir().unwrap();
        let [oldest, previous, current] = ["1", "2", "3"].map(|name| releases.path().join(name));
        let journal = releases.path().join("upgrade.json");
        for directory in [&oldest, &previous, &current] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("wladm"), "").unwrap();
        }
        fs::write(&journal, "").unwrap();
        prune(releases.path(), &[&previous, &current]).unwrap();
        assert_eq!([oldest, previous, current, journal].map(|path| path.exists()), [false, true, true, true]);
    }

    #[test]
    fn binaries_avoid_noexec_mounts_and_with_selinux_var() {
        let choose = |has_selinux, noexec: &[&str]| {
            choose_directory(has_selinux, |directory| {
                !noexec.iter().any(|mount| directory.starts_with(mount))
            })
        };
        assert_eq!(choose(false, &[]).unwrap(), Path::new("/var/lib/windlass/releases"));
        assert_eq!(choose(false, &["/var"]).unwrap(), Path::new("/opt/windlass-releases/bin"));
        assert_eq!(choose(true, &[]).unwrap(), Path::new("/opt/windlass-releases/bin"));
        assert_eq!(
            choose(false, &["/var", "/opt"]).unwrap(),
            Path::new("/usr/local/lib/windlass-releases/bin")
        );
        assert!(choose(true, &["/opt", "/usr"]).unwrap_err().to_string().contains("noexec"));
    }

    #[test]
    fn one_changed_binary_makes_another_release() {
        let (source, kept) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (from, name) in binaries(source.path()).unwrap() {
            if !from.exists() {
                fs::write(&from, &name).unwrap();
            }
            std::os::unix::fs::symlink(from, kept.path().join(name)).unwrap();
        }
        assert!(is_copy(kept.path(), source.path()).unwrap());
        fs::write(source.path().join("windlass-ingress"), "").unwrap();
        assert!(!is_copy(kept.path(), source.path()).unwrap());
        fs::remove_file(source.path().join("windlass-ingress")).unwrap();
        fs::remove_file(kept.path().join("windlass-proxy")).unwrap();
        fs::write(kept.path().join("windlass-proxy"), "windlass-proxY").unwrap();
        assert!(!is_copy(kept.path(), source.path()).unwrap());
    }

    #[test]
    fn with_a_noexec_var_a_release_is_copied_to_opt() {
        use nix::mount::{MsFlags, mount};

        let source = tempfile::tempdir().unwrap();
        for (from, _) in binaries(source.path()).unwrap().into_iter().filter(|(from, _)| !from.exists()) {
            std::os::unix::fs::symlink("/bin/true", from).unwrap();
        }
        let in_namespace = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
            for (target, flags) in [("/var", MsFlags::MS_NOEXEC), ("/opt", MsFlags::empty())] {
                mount(Some("tmpfs"), target, Some("tmpfs"), flags, None::<&str>)?;
            }
            let copy = copy_release(source.path()).unwrap();
            assert_eq!(copy.parent(), Some(Path::new("/opt/windlass-releases/bin")));
            // A child that another test forked during the copy would keep the file itself busy.
            assert!(
                nix::unistd::access(&copy.join("windlass-proxy"), nix::unistd::AccessFlags::X_OK).is_ok()
            );
            Ok(())
        };
        crate::network::endpoint::on_thread(in_namespace).unwrap();
    }
}
