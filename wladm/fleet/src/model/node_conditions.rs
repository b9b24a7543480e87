//! The Node conditions that keep a Ready node from its work, other than those of the agent's checks.

use client::Object;
use k8s_openapi::api::core::v1::Node;
use wladm_host::health::{Failure, conditions};
use wladm_host::terminal::excerpt;

/// Each type that means a problem if it is true, with its effect and its remedy. The first four are Kubernetes' own,
/// and the others node-problem-detector's. Other types may mean anything.
const PROBLEMS: [(&str, &str, &str); 12] = [
    (
        "DiskPressure",
        "is short of disk space or inodes, so it evicts pods and takes no new ones",
        "free space on the disks of its kubelet and container runtime, or enlarge them",
    ),
    (
        "MemoryPressure",
        "is short of memory, so it evicts pods",
        "stop what else uses its memory, give the pods requests that match their use, or add memory",
    ),
    (
        "PIDPressure",
        "is short of process IDs, so it evicts pods and takes no new ones",
        "find the pod or process that forks, and set the kubelet's --pod-max-pids",
    ),
    (
        "NetworkUnavailable",
        "has no pod network, so it takes no new pods",
        "see the log of the network plugin or cloud provider that set the condition",
    ),
    ("KernelDeadlock", "has a deadlock in its kernel", "drain and reboot it"),
    (
        "ReadonlyFilesystem",
        "has a filesystem that became read-only",
        "see its kernel's log, and repair the disk",
    ),
    ("XfsShutdown", "has an XFS filesystem that shut down", "see its kernel's log, and repair the disk"),
    ("KubeletUnhealthy", "has an unhealthy kubelet", "see its kubelet's log"),
    ("ContainerRuntimeUnhealthy", "has an unhealthy container runtime", "see its container runtime's log"),
    ("FrequentKubeletRestart", "keeps restarting its kubelet", "see its kubelet's log"),
    ("FrequentContainerdRestart", "keeps restarting containerd", "see containerd's log"),
    ("FrequentUnregisterNetDevice", "cannot remove network devices", "drain and reboot it"),
];

/// The node's problems.
pub(super) fn problems(node: &Node) -> Vec<Failure> {
    let problem = |(kind, effect, remedy): (&str, &str, &str)| {
        let message = excerpt(conditions::message_if_true(node, kind)?);
        Some(Failure::new(kind, format!("{} {effect} ({kind}: {message})", node.name()), remedy))
    };
    PROBLEMS.into_iter().filter_map(problem).collect()
}

/// Why the node's kubelet reports it as not ready. `None` if the kubelet is silent.
pub(super) fn kubelet_error(node: &Node) -> Option<&str> {
    let mut all = node.status.as_ref()?.conditions.iter().flatten();
    all.find(|condition| condition.type_ == "Ready" && condition.status == "False")?.message.as_deref()
}
