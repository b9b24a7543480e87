//! A cgroup subtree of a lab's own, in whatever hierarchies the machine has.
//!
//! With cgroup v1 each controller is a hierarchy, with v2 there is one; a hybrid machine has both.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use process::mounts;

/// Where every Linux distribution mounts the cgroup hierarchies.
pub(crate) const ROOT: &str = "/sys/fs/cgroup";
/// The cgroup of a node's daemons. In cgroup v2 a group with processes cannot delegate controllers, so the node's root
/// has none.
const DAEMONS: &str = "system";
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// A mounted cgroup hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hierarchy {
    /// The hierarchy's mount point.
    pub mount: PathBuf,
    /// Whether it is cgroup v2.
    pub unified: bool,
}

/// The hierarchies of this machine.
pub(crate) fn hierarchies() -> Result<Vec<Hierarchy>> {
    let found = parse_mounts(&fs::read(mounts::MOUNT_INFO)?);
    ensure!(!found.is_empty(), "no cgroup hierarchy is mounted below {ROOT}");
    Ok(found)
}

fn parse_mounts(mountinfo: &[u8]) -> Vec<Hierarchy> {
    let hierarchy = |mount: mounts::Mount<'_>| {
        let unified = match mount.filesystem() {
            "cgroup" => false,
            "cgroup2" => true,
            _ => return None,
        };
        mount.point.starts_with(ROOT).then_some(Hierarchy { mount: mount.point, unified })
    };
    mounts::parse(mountinfo).filter_map(hierarchy).collect()
}

/// One cgroup, with the same path in each hierarchy.
#[derive(Clone, Debug)]
pub(crate) struct Cgroup {
    hierarchies: Vec<Hierarchy>,
    path: PathBuf,
}

impl Cgroup {
    /// The group of a lab, or of one of its machines.
    pub(crate) fn of(lab: &str, machine: Option<&str>) -> Result<Self> {
        let path = Path::new("windlass").join(lab).join(machine.unwrap_or_default());
        Ok(Self { hierarchies: hierarchies()?, path })
    }

    /// Each hierarchy, and the group's directory in it.
    pub(crate) fn directories(&self) -> impl Iterator<Item = (&Hierarchy, PathBuf)> {
        self.hierarchies.iter().map(|one| (one, one.mount.join(&self.path)))
    }

    /// Creates the cgroup and moves the calling process into it.
    pub(crate) fn enter_new(&self) -> Result<()> {
        for (hierarchy, directory) in self.directories() {
            let mut parent = hierarchy.mount.clone();
            for part in &self.path {
                create_below(&parent, Path::new(part), hierarchy.unified)?;
                parent.push(part);
            }
            move_self(&directory)?;
        }
        Ok(())
    }

    /// Moves the calling process to the group of the machine's daemons.
    pub(crate) fn enter_daemons(&self) -> Result<()> {
        for (hierarchy, directory) in self.directories() {
            create_below(&directory, Path::new(DAEMONS), false)?;
            move_self(&directory.join(DAEMONS))?;
            if hierarchy.unified {
                delegate(&directory);
            }
        }
        Ok(())
    }

    /// Lists the processes in the cgroup and below it.
    pub(crate) fn processes(&self) -> BTreeSet<i32> {
        self.directories().flat_map(|(_, directory)| processes_below(&directory)).collect()
    }

    /// Kills all processes in the cgroup, and removes it.
    pub(crate) fn destroy(&self) -> Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        for (_, directory) in self.directories() {
            while let Err(error) = remove_tree(&directory) {
                if Instant::now() > deadline {
                    bail!("processes in {} do not exit: {error}", directory.display());
                }
                for process in processes_below(&directory) {
                    let _ = kill(Pid::from_raw(process), Signal::SIGKILL);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            // A parent is removed with its last child; while it has others, the removal fails.
            for parent in directory.ancestors().skip(1).take_while(|one| one.ends_with("windlass")) {
                let _ = fs::remove_dir(parent);
            }
        }
        Ok(())
    }
}

fn create_below(parent: &Path, name: &Path, unified: bool) -> Result<()> {
    if unified {
        delegate(parent);
    }
    let directory = parent.join(name);
    match fs::create_dir(&directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(error).with_context(|| format!("cannot make the cgroup {}", directory.display()));
        }
        _ => {}
    }
    inherit_cpuset(parent, &directory);
    Ok(())
}

/// Copies the parent's CPUs and memory nodes: a new v1 cpuset has none, and accepts no process until it does.
fn inherit_cpuset(parent: &Path, directory: &Path) {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let is_empty = fs::read_to_string(directory.join(file)).is_ok_and(|text| text.trim().is_empty());
        if let (true, Ok(value)) = (is_empty, fs::read_to_string(parent.join(file))) {
            let _ = fs::write(directory.join(file), value.trim());
        }
    }
}

/// Enables all controllers for the children of a v2 cgroup. If the kernel rejects one, only its limits have no effect.
fn delegate(directory: &Path) {
    let controllers = fs::read_to_string(directory.join("cgroup.controllers")).unwrap_or_default();
    for controller in controllers.split_whitespace() {
        let _ = fs::write(directory.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

fn move_self(directory: &Path) -> Result<()> {
    fs::write(directory.join("cgroup.procs"), "0")
        .with_context(|| format!("cannot enter the cgroup {}", directory.display()))
}

fn remove_tree(directory: &Path) -> std::io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn processes_below(directory: &Path) -> Vec<i32> {
    let own = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    let mut processes =
        Vec::from_iter(own.lines().filter_map(|line| line.parse().ok()).filter(|&process| process > 1));
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            processes.extend(processes_below(&entry.path()));
        }
    }
    processes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_hierarchies_of_hybrid_and_unified_machines() {
        let of = |mount: &str, unified| Hierarchy { mount: mount.into(), unified };
        let hybrid = "28 1 254:0 / / rw - ext4 /dev/vda rw\n\
                      34 32 0:30 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
                      42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = [of("/sys/fs/cgroup/cpu,cpuacct", false), of("/sys/fs/cgroup/unified", true)];
        assert_eq!(parse_mounts(hybrid.as_bytes()), found);
        let unified = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        assert_eq!(parse_mounts(unified.as_bytes()), [of("/sys/fs/cgroup", true)]);
    }
}
