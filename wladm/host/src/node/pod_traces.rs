//! What pods leave in the directories and cgroups that all kubelets share, whichever cluster they belong to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use defaults::path::POD_LOGS;

use crate::files::{below, entries};

/// In a pod's directory, the checkpoint that only Windlass's kubelet writes.
const CHECKPOINT: &str = "allocation.json";
/// Reaches a container's cgroup below a v1 hierarchy and a `--cgroup-root`.
const MAX_CGROUP_DEPTH: usize = 8;

/// The processes of each pod that has any on the host below `root`, by the pod's UID.
pub fn running(root: &Path) -> BTreeMap<String, BTreeSet<i32>> {
    let mut pods = BTreeMap::<String, BTreeSet<i32>>::new();
    let mut pending = vec![(below(root, "/sys/fs/cgroup"), None, 0)];

    while let Some((cgroup, uid, depth)) = pending.pop() {
        if let Some(uid) = &uid {
            let processes = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            // A process of another PID namespace is listed as 0.
            for pid in processes.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0) {
                pods.entry(String::clone(uid)).or_default().insert(pid);
            }
        }

        for (name, child) in entries(&cgroup) {
            // The pods of a lab or of kind are deeper, in a tree that no kubelet of this host sweeps.
            let is_relevant = depth == 0 || child.to_string_lossy().contains("/kubepods");
            if is_relevant && depth < MAX_CGROUP_DEPTH && child.is_dir() && !child.is_symlink() {
                pending.push((child, uid.clone().or_else(|| uid_of_cgroup(&name)), depth + 1));
            }
        }
    }
    pods
}

/// The UID and directory of each pod below a kubelet's root directory.
pub fn directories(kubelet: &Path) -> Vec<(String, PathBuf)> {
    entries(&kubelet.join("pods")).into_iter().filter(|(name, _)| is_pod_uid(name)).collect()
}

/// The UID and log directory of each pod on the host below `root`.
pub fn logs(root: &Path) -> Vec<(String, PathBuf)> {
    let with_uid = |(name, directory): (String, PathBuf)| {
        Some((name.splitn(3, '_').nth(2).filter(|uid| is_pod_uid(uid))?.to_owned(), directory))
    };
    entries(&below(root, POD_LOGS)).into_iter().filter_map(with_uid).collect()
}

/// Whether Windlass's kubelet, with the root directory `kubelet`, has admitted the pod.
pub fn is_admitted(kubelet: &Path, uid: &str) -> bool {
    kubelet.join("pods").join(uid).join(CHECKPOINT).exists()
}

/// Whether `name` is a UUID, or the hash that a static pod has instead.
pub fn is_pod_uid(name: &str) -> bool {
    let digits = name.replace('-', "");
    digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Reads cgroupfs's `podUID` and systemd's `kubepods-burstable-podUID.slice`, whose UID has underscores.
fn uid_of_cgroup(name: &str) -> Option<String> {
    let (_, uid) = name.trim_end_matches(".slice").rsplit_once("pod")?;
    Some(uid.replace('_', "-")).filter(|uid| is_pod_uid(uid))
}
