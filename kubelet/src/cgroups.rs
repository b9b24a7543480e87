//! Cgroups of pods: `kubepods/burstable/podUID` below the root we were given, one class a folder.
//!
//! Cgroup v1 has a tree for each controller, v2 one for all. The runtime makes the containers'
//! groups inside. With the systemd driver the same groups are slices.

mod systemd;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use self::systemd::Systemd;
use crate::container::resources::{self, PERIOD};
use crate::cri::message::LinuxContainerResources;
use crate::pods::spec;

const MOUNT: &str = "/sys/fs/cgroup";
const LEAST_SHARES: i64 = 2;

/// Who makes cgroups. The kubelet and the runtime must agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Driver {
    /// Each writes to the cgroup filesystem.
    Cgroupfs,
    /// Both ask systemd.
    Systemd,
}

/// The trees of a machine.
#[derive(Clone, Debug)]
pub(crate) struct Cgroups {
    /// One folder a controller on v1, a single one on v2.
    trees: Vec<PathBuf>,
    unified: bool,
    /// The group of all pods, as `/kubepods`.
    base: String,
    /// `None` with the cgroupfs driver.
    systemd: Option<Systemd>,
}

impl Cgroups {
    /// Finds out which version the machine has. `root` is the group below which all of ours are.
    pub(crate) fn detect(root: &str, driver: Driver) -> Self {
        let unified = Path::new(MOUNT).join("cgroup.controllers").exists();
        let trees = if unified { vec![PathBuf::from(MOUNT)] } else { controllers(Path::new(MOUNT)) };
        let systemd = (driver == Driver::Systemd).then(Systemd::system);
        Self { trees, unified, base: format!("{}/kubepods", root.trim_end_matches('/')), systemd }
    }

    /// No cgroups at all.
    #[cfg(test)]
    pub(crate) fn none() -> Self {
        Self { trees: Vec::new(), unified: false, base: String::new(), systemd: None }
    }

    /// Makes the groups of the classes.
    pub(crate) async fn start(&self) -> io::Result<()> {
        let [all, burstable, best_effort] = self.classes();
        for group in [&all, &burstable] {
            self.apply(group, &LinuxContainerResources::default()).await?;
        }
        // Memory that a limit denies must not come from the disk instead.
        match &self.systemd {
            Some(systemd) if self.unified => {
                systemd.apply(&all, false, vec!["MemorySwapMax=0".to_owned()]).await?
            }
            Some(_) => {}
            None => self.write(&all, "memory.swap.max", "0")?,
        }
        self.apply(&best_effort, &only_shares(LEAST_SHARES)).await
    }

    /// What the runtime is to write into a container's own group: when memory runs out, the container
    /// ends as a whole. Without one of its processes it would only seem to run.
    pub(crate) fn of_container(&self) -> HashMap<String, String> {
        let whole = ("memory.oom.group".to_owned(), "1".to_owned());
        self.unified.then_some(whole).into_iter().collect()
    }

    /// The pod's group as the runtime is told.
    pub(crate) fn parent(&self, pod: &Pod) -> String {
        self.path(&self.group(pod))
    }

    /// Sees to it that the pod's group is there and has its limits.
    pub(crate) async fn ensure(&self, pod: &Pod) -> io::Result<()> {
        // Even if the group is there: we may have been stopped before it got its limits.
        self.apply(&self.group(pod), &resources::of_pod(spec::of(pod))).await
    }

    /// Removes the pod's group, which must be empty of processes.
    pub(crate) async fn remove(&self, uid: &str) -> io::Result<()> {
        for group in self.classes().map(|class| format!("{class}/pod{uid}")) {
            if let Some(systemd) = &self.systemd {
                systemd.remove(&group, self.exists(&group)).await?;
            }
            // With systemd too: on v1 it does not know every controller that the runtime uses.
            for tree in &self.trees {
                remove_tree(&join(tree, &self.path(&group)))?;
            }
        }
        Ok(())
    }

    /// Uids of pods that have a group.
    pub(crate) fn pods(&self) -> Vec<String> {
        let classes = self.classes().map(|class| self.path(&class));
        let groups = self.trees.iter().flat_map(|tree| classes.iter().map(|class| join(tree, class)));
        let folders = groups.flat_map(|group| std::fs::read_dir(group).into_iter().flatten().flatten());
        let names = folders.filter_map(|folder| {
            let name = folder.file_name().into_string().ok()?;
            if self.systemd.is_some() { systemd::name(&name) } else { Some(name) }
        });
        names.filter_map(|name| name.strip_prefix("pod").map(str::to_owned)).collect()
    }

    /// Weighs the burstable pods together against the guaranteed ones, by what they ask for.
    pub(crate) async fn balance(&self, pods: &[Arc<Pod>]) -> io::Result<()> {
        let cpu = |pod: &Arc<Pod>| {
            api::pod::total(spec::of(pod), api::pod::Side::Requests).get("cpu").map_or(0, |cpu| cpu.milli())
        };
        let milli =
            pods.iter().filter(|pod| spec::qos(pod) == "Burstable").map(cpu).fold(0, i64::saturating_add);
        let (group, shares) = (format!("{}/burstable", self.base), resources::shares(milli));
        if self.systemd.is_none() {
            return self.set_shares(&group, shares);
        }
        self.apply(&group, &only_shares(shares)).await
    }

    /// The groups that hold guaranteed, burstable and best-effort pods.
    fn classes(&self) -> [String; 3] {
        ["", "/burstable", "/besteffort"].map(|class| format!("{}{class}", self.base))
    }

    fn group(&self, pod: &Pod) -> String {
        let qos = spec::qos(pod);
        let class = if qos == "Guaranteed" { String::new() } else { format!("/{}", qos.to_lowercase()) };
        format!("{}{class}/pod{}", self.base, client::Object::uid(pod))
    }

    /// Where the driver puts a group, from the root of a tree.
    fn path(&self, group: &str) -> String {
        if self.systemd.is_some() { systemd::path(group) } else { group.to_owned() }
    }

    fn exists(&self, group: &str) -> bool {
        self.trees.iter().any(|tree| join(tree, &self.path(group)).exists())
    }

    /// Makes the group and sets those of its limits that are not zero.
    async fn apply(&self, group: &str, wanted: &LinuxContainerResources) -> io::Result<()> {
        if let Some(systemd) = &self.systemd {
            return systemd.apply(group, self.exists(group), systemd::properties(wanted, self.unified)).await;
        }
        self.make(group)?;
        self.limit(group, wanted)
    }

    fn make(&self, group: &str) -> io::Result<()> {
        for tree in &self.trees {
            let mut path = tree.clone();
            for part in group.split('/').filter(|part| !part.is_empty()) {
                if self.unified {
                    enable_controllers(&path);
                }
                let parent = path.clone();
                path.push(part);
                match std::fs::create_dir(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    made => made?,
                }
                inherit_cpuset(&parent, &path)?;
            }
        }
        Ok(())
    }

    fn set_shares(&self, group: &str, shares: i64) -> io::Result<()> {
        if self.unified {
            return self.write(group, "cpu.weight", &weight(shares).to_string());
        }
        self.write(group, "cpu.shares", &shares.to_string())
    }

    fn limit(&self, group: &str, wanted: &LinuxContainerResources) -> io::Result<()> {
        if wanted.cpu_shares > 0 {
            self.set_shares(group, wanted.cpu_shares)?;
        }
        let (quota, memory) = (wanted.cpu_quota, wanted.memory_limit_in_bytes);
        if quota > 0 && self.unified {
            self.write(group, "cpu.max", &format!("{quota} {PERIOD}"))?;
        } else if quota > 0 {
            self.write(group, "cpu.cfs_period_us", &PERIOD.to_string())?;
            self.write(group, "cpu.cfs_quota_us", &quota.to_string())?;
        }
        if memory > 0 {
            let file = if self.unified { "memory.max" } else { "memory.limit_in_bytes" };
            self.write(group, file, &memory.to_string())?;
        }
        Ok(())
    }

    /// Writes to the one tree that has such a file.
    fn write(&self, group: &str, file: &str, text: &str) -> io::Result<()> {
        let mut files = self.trees.iter().map(|tree| join(tree, group).join(file));
        files.find(|file| file.exists()).map_or(Ok(()), |file| std::fs::write(file, text))
    }
}

fn only_shares(cpu_shares: i64) -> LinuxContainerResources {
    LinuxContainerResources { cpu_shares, ..LinuxContainerResources::default() }
}

fn join(tree: &Path, group: &str) -> PathBuf {
    tree.join(group.trim_start_matches('/'))
}

/// The trees of v1. Controllers that share a tree have links to it; the unified tree of a hybrid
/// machine has no controller of use to us.
fn controllers(mount: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(mount).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut trees: Vec<_> =
        folders.map(|entry| entry.path()).filter(|path| !path.ends_with("unified")).collect();
    trees.sort();
    trees
}

/// A new group of v1 has no CPUs until told: it gets its parent's.
fn inherit_cpuset(parent: &Path, group: &Path) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let own = group.join(file);
        let is_v1 = group.join("cpuset.cpu_exclusive").exists();
        if is_v1 && std::fs::read_to_string(&own)?.trim().is_empty() {
            std::fs::write(&own, std::fs::read_to_string(parent.join(file))?.trim())?;
        }
    }
    Ok(())
}

/// Lets children of a v2 group have controllers; those that the machine lacks are left out.
fn enable_controllers(group: &Path) {
    for controller in ["cpu", "memory", "pids", "cpuset", "io", "hugetlb"] {
        let _ = std::fs::write(group.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Shares of v1 (2 to 262144) as a weight of v2 (1 to 10000).
fn weight(shares: i64) -> i64 {
    1 + (shares - LEAST_SHARES) * 9999 / 262_142
}

fn remove_tree(path: &Path) -> io::Result<()> {
    let Ok(entries) = std::fs::read_dir(path) else { return Ok(()) };
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_tree(&entry.path())?;
    }
    match std::fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod systemd_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pods_are_grouped_by_class() {
        let cgroups = Cgroups { base: "/lab/n1/kubepods".to_owned(), ..Cgroups::none() };
        let pod = |qos: &str| {
            let object = json!({"metadata": {"uid": "7"}, "status": {"qosClass": qos}});
            cgroups.parent(&serde_json::from_value(object).unwrap())
        };
        assert_eq!(pod("Guaranteed"), "/lab/n1/kubepods/pod7");
        assert_eq!(pod("Burstable"), "/lab/n1/kubepods/burstable/pod7");
        assert_eq!(pod("BestEffort"), "/lab/n1/kubepods/besteffort/pod7");
    }

    #[tokio::test]
    async fn pods_do_not_swap() {
        let tree = tempfile::tempdir().unwrap();
        let file = tree.path().join("kubepods/memory.swap.max");
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        std::fs::write(&file, "max").unwrap();
        let trees = vec![tree.path().to_owned()];
        Cgroups { trees, unified: true, base: "/kubepods".to_owned(), systemd: None }.start().await.unwrap();
        assert_eq!(std::fs::read_to_string(file).unwrap(), "0");
    }

    #[test]
    fn weights_span_the_whole_range() {
        assert_eq!([weight(2), weight(1024), weight(262_144)], [1, 39, 10_000]);
    }
}
