//! CPU, memory, disk and PID usage of the node, its pods and their containers. Upstream: `pkg/kubelet/stats`.

use std::collections::HashMap;
use std::ops::Add;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tracing::debug;

use super::cgroups::CgroupManager;
use super::machine;
use crate::cri::labels::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID, selector};
use crate::cri::message::{
    Container, ContainerFilter, ContainerState, ContainerStateValue, ContainerStats, ContainerStatsFilter,
    FilesystemUsage, ImageFsInfoRequest, ListContainerStatsRequest, ListContainersRequest, UInt64Value,
};
use crate::cri::{CriResult, Runtime};
use crate::host::tree;

/// A kernel tick: what /proc/stat counts in.
const TICK_NANOS: u64 = 10_000_000;

const CGROUPS: &str = "/sys/fs/cgroup";

/// The key of the node among the container IDs.
const NODE: &str = "";

/// The resource usage of one container.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerUsage {
    /// The container's ID.
    pub(crate) id: String,
    /// The pod's uid.
    pub(crate) uid: String,
    /// The pod's namespace.
    pub(crate) namespace: String,
    /// The pod's name.
    pub(crate) pod: String,
    /// The container's name.
    pub(crate) container: String,
    /// CPU time since it started, in nanoseconds.
    pub(crate) cpu: u64,
    /// Recent CPU usage in nanocores.
    pub(crate) cpu_rate: u64,
    /// The working set in bytes.
    pub(crate) memory: u64,
    /// Memory in bytes, including the page cache.
    pub(crate) memory_usage: u64,
    /// Anonymous memory in bytes.
    pub(crate) rss: u64,
    /// The usage of the writable layer.
    pub(crate) layer: DiskUsage,
    /// When the runtime took the sample.
    pub(crate) time: Timestamp,
}

/// The last CPU sample of each container and of the node, from which rates are computed.
pub(crate) struct CpuRates {
    last: Mutex<HashMap<String, (u64, Timestamp, u64)>>,
}

impl Default for CpuRates {
    /// Samples the node, so that the first request already gets a rate.
    fn default() -> Self {
        Self { last: Mutex::new([(NODE.to_owned(), (node_cpu(), Timestamp::now(), 0))].into()) }
    }
}

fn number(value: Option<UInt64Value>) -> u64 {
    value.map_or(0, |value| value.value)
}

impl CpuRates {
    /// The usage of all running containers, with CPU rates.
    pub(crate) async fn containers(&self, runtime: &dyn Runtime) -> CriResult<Vec<ContainerUsage>> {
        let mut all = list(runtime, None).await?;
        let mut last = self.last.lock();
        last.retain(|id, _| id == NODE || all.iter().any(|one| one.id == *id));
        for one in &mut all {
            one.cpu_rate = rate(&mut last, &one.id, one.cpu, one.time);
        }
        Ok(all)
    }

    /// The recent usage in nanocores of what has used `total` nanoseconds by now.
    pub(crate) fn sample(&self, name: &str, total: u64) -> u64 {
        rate(&mut self.last.lock(), name, total, Timestamp::now())
    }

    /// The node's cumulative CPU time in nanoseconds, and its recent usage in nanocores.
    pub(crate) fn node_cpu(&self) -> (u64, u64) {
        let cpu = node_cpu();
        (cpu, self.sample(NODE, cpu))
    }
}

/// The usage of the running containers of one pod or of all, without CPU rates.
pub(crate) async fn list(runtime: &dyn Runtime, uid: Option<&str>) -> CriResult<Vec<ContainerUsage>> {
    let filter = uid.map(|uid| ContainerStatsFilter { label_selector: selector(uid), ..Default::default() });
    let stats = runtime.list_container_stats(ListContainerStatsRequest { filter }).await?.stats;
    Ok(stats.into_iter().filter_map(used).collect())
}

/// Lists the running containers.
pub(crate) async fn running(runtime: &dyn Runtime) -> CriResult<Vec<Container>> {
    let state = Some(ContainerStateValue { state: ContainerState::ContainerRunning.into() });
    let filter = Some(ContainerFilter { state, ..ContainerFilter::default() });
    Ok(runtime.list_containers(ListContainersRequest { filter }).await?.containers)
}

/// The mount point and usage of the runtime's image filesystem, if it reports one.
pub(crate) async fn image_filesystem(runtime: &dyn Runtime) -> CriResult<Option<(PathBuf, DiskUsage)>> {
    let all = runtime.image_fs_info(ImageFsInfoRequest {}).await?.image_filesystems;
    Ok(all.iter().find_map(|one| Some((one.fs_id.as_ref()?.mountpoint.clone().into(), disk(one)))))
}

/// Bytes of memory of one pod or of all, without inactive page cache. `None` without such a cgroup.
pub(crate) fn working_set(cgroups: &CgroupManager, pod: Option<&Pod>) -> Option<u64> {
    working_set_in(cgroups.file(pod, "memory.stat")?.parent()?)
}

/// The working set of each container in the pod's status, by name. Unlike [`list`], it waits for no runtime.
pub(crate) fn container_working_sets(cgroups: &CgroupManager, pod: &Pod) -> Vec<(String, u64)> {
    let children = cgroups.file(Some(pod), "memory.stat").and_then(|file| file.parent()?.read_dir().ok());
    let children: Vec<_> = children.into_iter().flatten().flatten().collect();
    let lists =
        pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let found = lists.flatten().flatten().filter_map(|status| {
        let (_, id) = status.container_id.as_ref()?.split_once("://")?;
        // CRI-O's monitor has a cgroup with the container's ID as well.
        let is_own = |name: &str| name.contains(id) && !name.contains("conmon");
        let own = children.iter().find(|child| child.file_name().to_str().is_some_and(is_own))?;
        Some((status.name.clone(), working_set_in(&own.path())?))
    });
    found.collect()
}

/// The working set of the cgroup with this directory.
pub(crate) fn working_set_in(cgroup: &Path) -> Option<u64> {
    let read = |name: &str| std::fs::read_to_string(cgroup.join(name)).ok();
    let v1 = read("memory.usage_in_bytes").map(|usage| (usage, "total_inactive_file "));
    let (usage, key) = v1.or_else(|| Some((read("memory.current")?, "inactive_file ")))?;
    let inactive = field(&cgroup.join("memory.stat"), key)?;
    Some(usage.trim().parse::<u64>().ok()?.saturating_sub(inactive))
}

/// Processes and threads of a pod.
pub(crate) fn processes(cgroups: &CgroupManager, pod: &Pod) -> Option<u64> {
    std::fs::read_to_string(cgroups.file(Some(pod), "pids.current")?).ok()?.trim().parse().ok()
}

fn disk(usage: &FilesystemUsage) -> DiskUsage {
    DiskUsage { bytes: number(usage.used_bytes), inodes: number(usage.inodes_used) }
}

fn used(stats: ContainerStats) -> Option<ContainerUsage> {
    let attributes = stats.attributes?;
    let label = |name: &str| attributes.labels.get(name).cloned();
    let cpu = stats.cpu.unwrap_or_default();
    let memory = stats.memory.unwrap_or_default();
    // The runtime still lists exited containers, without stats.
    memory.working_set_bytes?;
    let time = Timestamp::from_nanosecond(i128::from(cpu.timestamp)).unwrap_or_default();
    Some(ContainerUsage {
        id: attributes.id.clone(),
        uid: label(POD_UID)?,
        namespace: label(POD_NAMESPACE)?,
        pod: label(POD_NAME)?,
        container: label(CONTAINER_NAME)?,
        cpu: number(cpu.usage_core_nano_seconds),
        cpu_rate: 0,
        memory: number(memory.working_set_bytes),
        memory_usage: number(memory.usage_bytes),
        rss: number(memory.rss_bytes),
        layer: stats.writable_layer.as_ref().map(disk).unwrap_or_default(),
        time,
    })
}

/// Nanocores since the last sample. Samples less than a second apart return the previous rate.
fn rate(last: &mut HashMap<String, (u64, Timestamp, u64)>, id: &str, cpu: u64, now: Timestamp) -> u64 {
    let (before, then, known) = *last.entry(id.to_owned()).or_insert((cpu, now, 0));
    let seconds = now.duration_since(then).as_secs_f64();
    if (0.0..1.0).contains(&seconds) {
        return known;
    }

    // After the clock has stepped back, this sample only begins the next interval.
    let rate = if seconds < 0.0 { known } else { (cpu.saturating_sub(before) as f64 / seconds) as u64 };
    last.insert(id.to_owned(), (cpu, now, rate));
    rate
}

/// CPU time of the whole node in nanoseconds.
pub(crate) fn node_cpu() -> u64 {
    nested_cpu(Path::new(CGROUPS)).unwrap_or_else(machine_cpu)
}

/// The root cgroup of a node in a lab or a container, where `/proc` shows the whole machine. `None` on other nodes.
fn nested_root(mount: &Path, controller: &str) -> Option<PathBuf> {
    // The machine's root cgroup alone lacks `cgroup.type` in v2, and alone has `release_agent` in v1.
    if mount.join("cgroup.type").exists() {
        return Some(mount.to_owned());
    }
    Some(mount.join(controller))
        .filter(|root| root.join("tasks").exists() && !root.join("release_agent").exists())
}

fn nested_cpu(mount: &Path) -> Option<u64> {
    let root = nested_root(mount, "cpuacct")?;
    field(&root.join("cpuacct.usage"), "")
        .or_else(|| field(&root.join("cpu.stat"), "usage_usec ")?.checked_mul(1000))
}

/// A value of `memory.stat` for a node in a lab or a container, by its key in each cgroup version.
pub(crate) fn nested_memory_stat(keys: [&str; 2]) -> Option<u64> {
    let file = nested_root(Path::new(CGROUPS), "memory")?.join("memory.stat");
    keys.iter().find_map(|key| field(&file, &format!("{key} ")))
}

fn field(file: &Path, prefix: &str) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

fn machine_cpu() -> u64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
    // user, nice, system, idle, iowait, irq, softirq, steal: all but the idle ones.
    let busy = ticks.take(8).enumerate().filter(|(index, _)| ![3, 4].contains(index));
    busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum::<u64>() * TICK_NANOS
}

/// The node's memory working set and the machine's available memory, in bytes.
pub(crate) fn node_memory() -> (u64, u64) {
    let (available, all) = machine::available_memory().unwrap_or_default();
    let nested = nested_root(Path::new(CGROUPS), "memory").and_then(|root| working_set_in(&root));
    (nested.unwrap_or(all.saturating_sub(available)), available)
}

/// Space and inodes in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskUsage {
    /// Allocated bytes.
    pub(crate) bytes: u64,
    /// Files and directories.
    pub(crate) inodes: u64,
}

impl DiskUsage {
    /// Walks a directory without crossing a mount.
    pub(crate) async fn of(directory: PathBuf) -> Self {
        let walk = move || {
            let found = tree::disk_usage(&directory);
            found
                .inspect_err(
                    |error| debug!(directory = %directory.display(), %error, "cannot measure disk usage"),
                )
                .ok()
        };
        let (bytes, inodes) = tokio::task::spawn_blocking(walk).await.ok().flatten().unwrap_or_default();
        Self { bytes, inodes }
    }
}

impl Add for DiskUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_rate_follows_the_usage_after_the_clock_has_stepped_back() {
        let mut last = HashMap::new();
        let samples = [(36_000, 0), (36_010, 100), (20, 200), (30, 700)];

        let rates =
            samples.map(|(second, cpu)| rate(&mut last, "a", cpu, Timestamp::from_second(second).unwrap()));
        assert_eq!(rates, [0, 10, 10, 50]);
    }

    #[test]
    fn only_a_nested_node_takes_its_usage_from_its_root_cgroup() {
        for (files, expected) in [
            ("cpu.stat", None),
            ("cpu.stat cgroup.type", Some(7000)),
            ("cpuacct/cpuacct.usage cpuacct/tasks cpuacct/release_agent", None),
            ("cpuacct/cpuacct.usage cpuacct/tasks", Some(5)),
        ] {
            let mount = tempfile::tempdir().unwrap();
            std::fs::create_dir(mount.path().join("cpuacct")).unwrap();
            for file in files.split(' ') {
                let text = if file == "cpu.stat" { "usage_usec 7\n" } else { "5\n" };
                std::fs::write(mount.path().join(file), text).unwrap();
            }
            assert_eq!(nested_cpu(mount.path()), expected, "{files}");
        }
    }

    #[test]
    fn the_working_set_leaves_out_inactive_page_cache() {
        for (file, stat, expected) in [
            ("memory.usage_in_bytes", "inactive_file 1\ntotal_inactive_file 30\n", Some(70)),
            ("memory.current", "active_file 5\ninactive_file 40\n", Some(60)),
            ("memory.current", "inactive_file 400\n", Some(0)),
            ("memory.current", "", None),
        ] {
            let cgroup = tempfile::tempdir().unwrap();
            std::fs::write(cgroup.path().join(file), "100\n").unwrap();
            std::fs::write(cgroup.path().join("memory.stat"), stat).unwrap();
            assert_eq!(working_set_in(cgroup.path()), expected, "{file}: {stat}");
        }
    }
}
