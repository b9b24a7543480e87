//! The machine's capacity and system information, from `/proc` and `/sys`. Upstream reads them through cAdvisor.

use std::collections::BTreeMap;
use std::path::Path;

use api::quantity::Notation;
use k8s_openapi::api::core::v1::{NodeSwapStatus, NodeSystemInfo};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use nix::sys::statvfs::statvfs;

use crate::host::files::entries;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
compile_error!("the kubelet supports only x86_64 and aarch64: it would report a wrong kubernetes.io/arch");

/// Where the kernel lists its pools of huge pages.
pub(super) const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Logical CPUs.
pub(crate) fn cpus() -> usize {
    read("/proc/cpuinfo").lines().filter(|line| line.starts_with("processor")).count().max(1)
}

/// Memory in KiB.
pub(crate) fn memory() -> u64 {
    kibibytes(&read("/proc/meminfo"), "MemTotal:").unwrap_or_default()
}

/// Bytes that the kernel can hand out without swapping, page cache among them, and all bytes.
pub(crate) fn available_memory() -> Option<(u64, u64)> {
    let info = read("/proc/meminfo");
    Some((kibibytes(&info, "MemAvailable:")? << 10, kibibytes(&info, "MemTotal:")? << 10))
}

/// Whether the host has any swap.
pub(crate) fn has_swap() -> bool {
    swap_capacity() > 0
}

/// The host's swap in bytes.
pub(crate) fn swap_capacity() -> i64 {
    swap(&read("/proc/meminfo")).and_then(|swap| swap.capacity).unwrap_or_default()
}

/// Whether the kubelet's own cgroup, which is charged for the files that it writes, may use swap.
pub(crate) fn may_swap_kubelet() -> bool {
    let cgroups = read("/proc/self/cgroup");
    let own = cgroups.lines().find_map(|line| line.strip_prefix("0::"));
    own.is_none_or(|own| read(&format!("/sys/fs/cgroup{own}/memory.swap.max")) != "0")
}

fn swap(info: &str) -> Option<NodeSwapStatus> {
    let total = kibibytes(info, "SwapTotal:").filter(|total| *total > 0)?;
    Some(NodeSwapStatus { capacity: i64::try_from(total << 10).ok() })
}

fn kibibytes(info: &str, field: &str) -> Option<u64> {
    info.lines().find_map(|line| line.strip_prefix(field))?.trim().trim_end_matches(" kB").parse().ok()
}

/// The kernel's limit on processes and threads.
pub(crate) fn pid_limit() -> Option<u64> {
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    limits.into_iter().filter_map(|path| read(path).parse().ok()).min()
}

/// The current number of processes and threads, which `/proc/loadavg` has as `running/all`.
pub(crate) fn processes() -> Option<u64> {
    read("/proc/loadavg").split(' ').nth(3)?.split('/').nth(1)?.parse().ok()
}

/// The Node's `status.capacity`, without extended resources.
pub(crate) fn capacity(root: &Path, max_pods: u32) -> BTreeMap<String, Quantity> {
    let disk = statvfs(root).map_or(0, |disk| disk.blocks().saturating_mul(disk.fragment_size()) >> 10);
    let mut capacity = BTreeMap::from([
        ("cpu".to_owned(), Quantity(cpus().to_string())),
        ("memory".to_owned(), Quantity(format!("{}Ki", memory()))),
        ("ephemeral-storage".to_owned(), Quantity(format!("{disk}Ki"))),
        ("pods".to_owned(), Quantity(max_pods.to_string())),
    ]);
    for size in page_sizes(Path::new(HUGE_PAGES)) {
        let pool = format!("{HUGE_PAGES}/hugepages-{}kB/nr_hugepages", size >> 10);
        let text = |bytes| api::quantity::Quantity::from_value(bytes).text(Notation::Binary);
        let total = size * read(&pool).parse::<i64>().unwrap_or_default();
        capacity.insert(format!("hugepages-{}", text(size)), Quantity(text(total)));
    }
    capacity
}

/// The huge page sizes in bytes that a directory like [`HUGE_PAGES`] lists.
pub(super) fn page_sizes(directory: &Path) -> Vec<i64> {
    let size = |name: &str| name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<i64>().ok();
    let mut sizes: Vec<_> = entries(directory).filter_map(|(name, _)| Some(size(&name)? << 10)).collect();
    sizes.sort_unstable();
    sizes
}

/// The Node's `status.nodeInfo`.
pub(crate) fn info(runtime: &str, runtime_version: &str) -> NodeSystemInfo {
    let release = read("/etc/os-release");
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .unwrap_or("Linux")
        .trim_matches('"');
    let kernel = nix::sys::utsname::uname().map(|uname| uname.release().to_string_lossy().into_owned());
    let machine_id = read("/etc/machine-id");
    let uuid = read("/sys/class/dmi/id/product_uuid");
    NodeSystemInfo {
        architecture: if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }.to_owned(),
        boot_id: read("/proc/sys/kernel/random/boot_id"),
        container_runtime_version: format!("{runtime}://{runtime_version}"),
        kernel_version: kernel.unwrap_or_default(),
        kube_proxy_version: String::new(),
        kubelet_version: api::Release::served().git_version().to_owned(),
        operating_system: "linux".to_owned(),
        os_image: name.to_owned(),
        system_uuid: if uuid.is_empty() { machine_id.clone() } else { uuid },
        machine_id,
        swap: swap(&read("/proc/meminfo")),
    }
}

/// Whether the kubelet runs in a user namespace, as on a rootless node.
pub(crate) fn is_in_user_namespace() -> bool {
    // A kernel without user namespaces lacks the file.
    std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !is_initial_uid_map(&map))
}

fn is_initial_uid_map(map: &str) -> bool {
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_is_reported_in_bytes_if_there_is_any() {
        assert_eq!(
            swap("SwapCached: 4 kB\nSwapTotal:    2048 kB"),
            Some(NodeSwapStatus { capacity: Some(2 << 20) })
        );
        assert_eq!(swap("SwapTotal:  0 kB"), None);
    }

    #[test]
    fn only_the_initial_user_namespace_maps_all_ids() {
        let maps = ["         0          0 4294967295\n", "0 1000 1\n1 100000 65536\n", ""];
        assert_eq!(maps.map(is_initial_uid_map), [true, false, false]);
    }
}
