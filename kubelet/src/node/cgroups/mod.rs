//! Pod and QoS cgroups, as `kubepods/burstable/podUID` below `--cgroup-root`. Upstream: the pod container manager
//! and QoS container manager of `pkg/kubelet/cm`.
//!
//! Cgroup v1 has a hierarchy for each controller, v2 one for all. The runtime creates the containers' cgroups
//! inside a pod's. With the systemd driver each cgroup is a slice.

mod limits;
mod removal;
mod stats;
mod systemd;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::pod::{Amounts, Side, parsed, total};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::machine;
use crate::cri::config::Driver;
use crate::cri::message::{HugepageLimit, LinuxContainerResources};
use crate::host::files::{entries, ignoring, subdirectories};
use crate::metrics;
use crate::spec;
use crate::spec::resources::{self, DEFAULT_PERIOD, MIN_SHARES, UNLIMITED};
use crate::spec::swap::LimitedSwap;
use limits::Limits;
use systemd::Systemd;

pub(crate) use stats::Group;

const MOUNT: &str = "/sys/fs/cgroup";
const SWAP_MAX: &str = "memory.swap.max";

/// The kubelet's settings for the cgroups of pods and containers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CgroupOptions {
    /// The CFS period in microseconds.
    pub(crate) cpu_period: i64,
    pub(crate) single_process_oom_kill: bool,
    /// `None` for `NoSwap`.
    pub(crate) swap: Option<LimitedSwap>,
}

impl Default for CgroupOptions {
    fn default() -> Self {
        Self { cpu_period: DEFAULT_PERIOD, single_process_oom_kill: false, swap: None }
    }
}

/// Creates, limits and removes the cgroups of pods and QoS classes. The default has no hierarchy.
#[derive(Clone, Debug, Default)]
pub(crate) struct CgroupManager {
    /// The mount points of the hierarchies: one for each controller on v1, a single one on v2.
    trees: Vec<PathBuf>,
    /// A hybrid host's v2 hierarchy. It has no controllers, but runc creates each pod's cgroup there too.
    hybrid: Option<PathBuf>,
    unified: bool,
    /// The group of all pods, as `/kubepods`.
    base: String,
    /// `None` with the cgroupfs driver.
    systemd: Option<Systemd>,
    /// The machine's huge page sizes; none without the hugetlb controller.
    page_sizes: Vec<i64>,
    options: CgroupOptions,
}

impl CgroupManager {
    /// Detects the cgroup version. `root` is the parent of `kubepods`.
    pub(crate) fn detect(root: &str, driver: Driver, options: CgroupOptions) -> Self {
        let unified = Path::new(MOUNT).join("cgroup.controllers").exists();
        let trees = if unified { vec![PathBuf::from(MOUNT)] } else { controllers(Path::new(MOUNT)) };
        let systemd = (driver == Driver::Systemd).then(Systemd::system);
        let of_v2 = std::fs::read_to_string(Path::new(MOUNT).join("cgroup.controllers")).unwrap_or_default();
        let has_hugetlb = of_v2.contains("hugetlb") || trees.iter().any(|tree| tree.ends_with("hugetlb"));
        let page_sizes =
            if has_hugetlb { machine::page_sizes(Path::new(machine::HUGE_PAGES)) } else { Vec::new() };
        Self {
            trees,
            hybrid: (!unified).then(|| Path::new(MOUNT).join("unified")),
            unified,
            base: format!("{}/kubepods", root.trim_end_matches('/')),
            systemd,
            page_sizes,
            options,
        }
    }

    /// Cgroup v2 in a plain directory, where only the control files that a test has made exist.
    #[cfg(test)]
    pub(crate) fn in_directory(tree: &Path) -> Self {
        let (trees, base) = (vec![tree.to_owned()], "/kubepods".to_owned());
        Self { trees, unified: true, base, page_sizes: vec![2 << 20], ..Self::default() }
    }

    /// Creates the cgroups of the QoS classes.
    pub(crate) async fn start(&self) -> io::Result<()> {
        let [all, burstable, best_effort] = self.classes();
        for group in [&all, &burstable] {
            self.apply(group, &Limits::default()).await?;
        }
        if self.limited_swap().is_some() {
            self.keep_pods_out_of_swap().await?;
        }
        if self.unified {
            let swap = Some(if self.options.swap.is_some() { UNLIMITED } else { 0 });
            self.apply(&all, &Limits { swap, ..Limits::default() }).await?;
        }
        self.apply(&best_effort, &Limits { shares: MIN_SHARES, ..Limits::default() }).await
    }

    /// Limits all pods together to these amounts of `memory`, `pid` and `hugepages-*`, and weighs them by `cpu`.
    /// Without `memory` or `pid` that limit is lifted.
    pub(crate) async fn enforce_allocatable(&self, amounts: &BTreeMap<String, Quantity>) -> io::Result<()> {
        let amounts = parsed(Some(amounts));
        let limit = |name: &str| amounts.get(name).map(|amount| amount.value()).filter(|value| *value > 0);
        let limits = Limits {
            shares: amounts.get("cpu").map_or(0, |cpu| resources::shares(cpu.milli())),
            memory: limit("memory").unwrap_or(UNLIMITED),
            pids: limit("pid").unwrap_or(UNLIMITED),
            ..Limits::default()
        };
        self.apply(&self.base, &limits).await?;
        // Pages that are added to the pool later must not be denied.
        let huge_pages = self.huge_pages(&amounts).into_iter().filter(|one| one.limit > 0);
        self.set_huge_pages(&self.base, huge_pages)
    }

    /// Whether limits of huge pages can be enforced.
    pub(crate) fn limits_huge_pages(&self) -> bool {
        !self.page_sizes.is_empty()
    }

    /// The limit for each page size that can have one.
    pub(crate) fn huge_pages(&self, limits: &Amounts) -> Vec<HugepageLimit> {
        limits::huge_pages(&self.page_sizes, limits)
    }

    /// A control file of the pod's group, or without a pod of the group of all pods.
    pub(crate) fn file(&self, pod: Option<&Pod>, name: &str) -> Option<PathBuf> {
        self.find(&pod.map_or_else(|| self.base.clone(), |pod| self.group(pod)), name)
    }

    /// The cgroup v2 settings of a new container.
    pub(crate) fn container_unified_settings(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> HashMap<String, String> {
        let group = self.has_group_oom_kill().then(|| ("memory.oom.group".to_owned(), "1".to_owned()));
        group.into_iter().chain(self.swap_setting(pod, container)).collect()
    }

    /// Whether an OOM kill ends all processes of a container.
    pub(crate) fn has_group_oom_kill(&self) -> bool {
        self.unified && !self.options.single_process_oom_kill
    }

    /// `Some` if `LimitedSwap` is set and the kernel can enforce it.
    pub(crate) fn limited_swap(&self) -> Option<LimitedSwap> {
        self.options.swap.filter(|_| self.file(None, SWAP_MAX).is_some())
    }

    /// The control file and value of a container's swap limit, under `LimitedSwap`.
    pub(crate) fn swap_setting(&self, pod: &Pod, container: &Container) -> Option<(String, String)> {
        Some((SWAP_MAX.to_owned(), self.limited_swap()?.of_container(pod, container).to_string()))
    }

    /// The CFS period of a pod and its containers. A cgroup with a quota keeps its period: on cgroup v1 the two are
    /// written separately, and the kernel rejects a step that leaves a pod less than one of its containers.
    pub(crate) fn cpu_period(&self, pod: &Pod) -> i64 {
        let current = self.stats(Some(pod)).and_then(|group| {
            if self.unified {
                group.word("cpu.max", 0).and_then(|_| group.word("cpu.max", 1))
            } else {
                group.number("cpu.cfs_quota_us").and_then(|_| group.number("cpu.cfs_period_us"))
            }
        });
        current.and_then(|period| period.try_into().ok()).unwrap_or(self.options.cpu_period)
    }

    /// The pod's cgroup, as CRI's `cgroup_parent`.
    pub(crate) fn parent(&self, pod: &Pod) -> String {
        self.path(&self.group(pod))
    }

    /// Creates the pod's cgroup if it is missing, and applies `linux`, and `max_pids` if positive.
    pub(crate) async fn ensure(
        &self,
        pod: &Pod,
        linux: &LinuxContainerResources,
        max_pids: i64,
    ) -> io::Result<()> {
        let operation = if self.exists(&self.group(pod)) { "update" } else { "create" };
        let _timer = metrics::CGROUP_SECONDS.with_label_values(&[operation]).start_timer();
        // Applied to an existing cgroup too: the kubelet may have stopped before it set the limits.
        let limits = Limits {
            shares: linux.cpu_shares,
            quota: linux.cpu_quota,
            period: linux.cpu_period,
            memory: linux.memory_limit_in_bytes,
            pids: max_pids.max(0),
            swap: self.limited_swap().map(|swap| swap.of_pod(pod)),
        };
        self.apply(&self.group(pod), &limits).await?;
        if max_pids > 0 && self.file(Some(pod), "pids.max").is_none() {
            return Err(io::Error::other(
                "--pod-max-pids needs the pids cgroup controller, which is missing",
            ));
        }
        Ok(())
    }

    /// Limits the huge pages of a pod without running containers. The kernel rejects a limit below a process's
    /// usage, and sends SIGBUS to one that has mapped more.
    pub(crate) fn limit_huge_pages(&self, pod: &Pod) -> io::Result<()> {
        self.set_huge_pages(&self.group(pod), self.huge_pages(&total(spec::of(pod), Side::Limits)))
    }

    /// Removes the cgroup of a pod whose containers have stopped, and kills any process that is still in it.
    pub(crate) async fn remove(&self, uid: &str) -> io::Result<()> {
        let _timer = metrics::CGROUP_SECONDS.with_label_values(&["destroy"]).start_timer();
        for group in self.classes().map(|class| format!("{class}/pod{uid}")) {
            if let Some(systemd) = &self.systemd {
                systemd.remove(&group, self.exists(&group)).await?;
            }
            // With systemd too: on v1 it does not know every controller that the runtime uses.
            let trees = self.trees.iter().chain(&self.hybrid);
            let directories = Vec::from_iter(trees.map(|tree| join(tree, &self.path(&group))));
            removal::remove(&directories).await?;
        }
        Ok(())
    }

    /// Whether any process runs in a pod's cgroup.
    pub(crate) fn has_processes(&self, uid: &str) -> bool {
        let groups = self.classes().map(|class| self.path(&format!("{class}/pod{uid}")));
        let mut trees = self.trees.iter().chain(&self.hybrid);
        trees.any(|tree| groups.iter().any(|group| removal::is_populated(&join(tree, group))))
    }

    /// The UIDs of the pods that have a cgroup.
    pub(crate) fn pods(&self) -> Vec<String> {
        let classes = self.classes().map(|class| self.path(&class));
        let trees = self.trees.iter().chain(&self.hybrid);
        let groups = trees.flat_map(|tree| classes.iter().map(|class| join(tree, class)));
        let names = groups.flat_map(|group| entries(&group)).map(|(name, _)| name);
        let names =
            names.filter_map(|name| if self.systemd.is_some() { systemd::name(&name) } else { Some(name) });
        names.filter_map(|name| name.strip_prefix("pod").map(str::to_owned)).collect()
    }

    /// Sets the CPU shares of the Burstable cgroup to the sum of its pods' requests.
    pub(crate) async fn update_qos_shares(&self, pods: &[Arc<Pod>]) -> io::Result<()> {
        let cpu =
            |pod: &Arc<Pod>| total(spec::of(pod), Side::Requests).get("cpu").map_or(0, |cpu| cpu.milli());
        let burstable = pods.iter().filter(|pod| spec::qos(pod) == "Burstable");
        let milli =
            burstable.filter_map(|pod| process::contain(|| cpu(pod)).ok()).fold(0, i64::saturating_add);
        let group = format!("{}/burstable", self.base);
        let limits = Limits { shares: resources::shares(milli), ..Limits::default() };
        if self.systemd.is_none() {
            return self.limit(&group, &limits);
        }
        self.apply(&group, &limits).await
    }

    /// Denies swap to the pods that were started under `NoSwap`, which have no limit but that of `kubepods`.
    async fn keep_pods_out_of_swap(&self) -> io::Result<()> {
        for uid in self.pods() {
            for group in self.classes().map(|class| format!("{class}/pod{uid}")) {
                if self.find(&group, SWAP_MAX).is_some_and(|file| is_unlimited(&file)) {
                    self.apply(&group, &Limits { swap: Some(0), ..Limits::default() }).await?;
                }
            }
            self.keep_containers_out_of_swap(&format!("{}/burstable/pod{uid}", self.base)).await?;
        }
        Ok(())
    }

    /// Denies swap to a pod's containers that have no limit: the pod's is raised as soon as one of them restarts.
    async fn keep_containers_out_of_swap(&self, pod: &str) -> io::Result<()> {
        let containers = self.trees.iter().flat_map(|tree| subdirectories(&join(tree, &self.path(pod))));
        let files = containers.map(|(name, directory)| (name, directory.join(SWAP_MAX)));
        let unlimited = Vec::from_iter(files.filter(|(_, file)| is_unlimited(file)));
        for (name, file) in unlimited {
            let denied = match &self.systemd {
                Some(systemd) if name.ends_with(".scope") => {
                    systemd.set(&name, &["MemorySwapMax=0".to_owned()]).await
                }
                _ => std::fs::write(&file, "0"),
            };
            // The container may have exited.
            if file.exists() {
                denied?;
            }
        }
        Ok(())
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

    /// The path of a cgroup within a hierarchy, which depends on the driver.
    fn path(&self, group: &str) -> String {
        if self.systemd.is_some() { systemd::path(group) } else { group.to_owned() }
    }

    fn exists(&self, group: &str) -> bool {
        self.trees.iter().any(|tree| join(tree, &self.path(group)).exists())
    }

    /// Creates a cgroup and sets the limits that are not zero.
    async fn apply(&self, group: &str, wanted: &Limits) -> io::Result<()> {
        if let Some(systemd) = &self.systemd {
            return systemd.apply(group, self.exists(group), systemd::properties(wanted, self.unified)).await;
        }
        self.create_group(group)?;
        self.limit(group, wanted)
    }

    /// Writes the hugetlb files directly with either driver: systemd has no property for them and leaves them
    /// alone.
    fn set_huge_pages(&self, group: &str, limits: impl IntoIterator<Item = HugepageLimit>) -> io::Result<()> {
        let suffix = if self.unified { "max" } else { "limit_in_bytes" };
        for HugepageLimit { page_size, limit } in limits {
            let file = format!("hugetlb.{page_size}.{suffix}");
            if self.systemd.is_some() && self.find(group, &file).is_none() {
                self.add_hugetlb(group)?;
            }
            self.write(group, &file, &limit.to_string())?;
            // The limit on reservations fails `mmap`; the other alone kills at the first access.
            self.write(group, &format!("hugetlb.{page_size}.rsvd.{suffix}"), &limit.to_string())?;
        }
        Ok(())
    }

    /// Gives a slice the hugetlb controller, which systemd does not know.
    fn add_hugetlb(&self, group: &str) -> io::Result<()> {
        let path = self.path(group);
        for tree in &self.trees {
            if self.unified {
                let parents = path.match_indices('/').map(|(end, _)| join(tree, &path[..end]));
                // If the controller was not delegated the pod still runs, as with cgroupfs.
                parents
                    .for_each(|parent| _ = std::fs::write(parent.join("cgroup.subtree_control"), "+hugetlb"));
            } else if tree.ends_with("hugetlb") {
                std::fs::create_dir_all(join(tree, &path))?;
            }
        }
        Ok(())
    }

    fn create_group(&self, group: &str) -> io::Result<()> {
        for tree in &self.trees {
            let mut path = tree.clone();
            for part in group.split('/').filter(|part| !part.is_empty()) {
                if self.unified {
                    enable_controllers(&path);
                }
                let parent = path.clone();
                path.push(part);
                ignoring(&[io::ErrorKind::AlreadyExists], std::fs::create_dir(&path))?;
                inherit_cpuset(&parent, &path)?;
            }
        }
        Ok(())
    }

    fn limit(&self, group: &str, wanted: &Limits) -> io::Result<()> {
        wanted.files(self.unified).iter().try_for_each(|(file, text)| self.write(group, file, text))
    }

    /// The control file in the one tree that has it.
    fn find(&self, group: &str, file: &str) -> Option<PathBuf> {
        let path = self.path(group);
        self.trees.iter().map(|tree| join(tree, &path).join(file)).find(|file| file.exists())
    }

    /// Writes a control file, if the machine has its controller.
    fn write(&self, group: &str, file: &str, text: &str) -> io::Result<()> {
        let written = self.find(group, file).map_or(Ok(()), |file| std::fs::write(file, text));
        written.map_err(|error| io::Error::new(error.kind(), format!("cannot set {file} to {text}: {error}")))
    }
}

fn is_unlimited(file: &Path) -> bool {
    std::fs::read_to_string(file).is_ok_and(|limit| limit.trim() == "max")
}

fn join(tree: &Path, group: &str) -> PathBuf {
    tree.join(group.trim_start_matches('/'))
}

/// The cgroup v1 hierarchies. Symlinks of co-mounted controllers are skipped, and so is a hybrid host's `unified`,
/// which has no controllers.
fn controllers(mount: &Path) -> Vec<PathBuf> {
    let mut trees: Vec<_> =
        subdirectories(mount).filter(|(name, _)| name != "unified").map(|(_, path)| path).collect();
    trees.sort();
    trees
}

/// Copies the parent's cpuset into a new v1 cgroup, which starts with an empty one.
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
    1 + (shares - MIN_SHARES) * 9999 / 262_142
}
