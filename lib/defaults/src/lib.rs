//! The daemons' ports, paths, keys and thresholds that other components rely on. Hosts of different releases must agree on them.

#![allow(missing_docs, reason = "most names say it all")]

pub mod key;
pub mod message;

/// An `_OPS` port serves health and metrics. See docs/install/ports.md.
pub mod port {
    pub const API_SERVER: u16 = 6443;
    pub const VXLAN: u16 = 8472;
    pub const WIREGUARD: u16 = 8473;
    pub const INGRESS_OPS: u16 = 10244;
    pub const KUBELET_OPS: u16 = 10248;
    pub const KUBELET: u16 = 10250;
    /// Where the proxy listens for cluster DNS.
    pub const DNS: u16 = 10253;
    pub const PROXY_OPS: u16 = 10256;
    pub const CONTROLLER_MANAGER_OPS: u16 = 10257;
    pub const SCHEDULER_OPS: u16 = 10259;
    pub const NODE_PORT_RANGE: &str = "30000-32767";
    /// The ports of SSH and of all components.
    pub const RESERVED: &str = "22,2379-2381,6443-6445,8472,10241-10244,10248-10250,10255-10259";
}

pub mod path {
    pub const KUBELET_ROOT: &str = "/var/lib/kubelet";
    pub const POD_LOGS: &str = "/var/log/pods";
    pub const CNI_CONF_DIR: &str = "/etc/cni/net.d";
    pub const CNI_CONF_FILE: &str = "10-windlass.conflist";
    pub const VOLUMES: &str = "/var/lib/windlass/volumes";
    /// A sized volume's image lies beside the directory that it is mounted on.
    pub const IMAGE_SUFFIX: &str = ".img";
    /// Marks a volume's directory that the kubelet has copied into an image, and not yet removed.
    pub const IMPORTED_PREFIX: &str = ".imported-";
    /// A move keeps its copy in the directory `.move-ID-NAME`, beside the volume.
    pub const WORK_PREFIX: &str = ".move-";
    /// Marks the file whose lock excludes other changes of a sized volume.
    pub const LOCK_PREFIX: &str = ".lock-";
    /// Marks an image that the kubelet is creating, and its temporary mount point.
    pub const NEW_PREFIX: &str = ".new-";
    /// Marks the file that exists while the kubelet expands an image.
    pub const GROWING_PREFIX: &str = ".growing-";
}

/// The default of the kubelet's `--eviction-hard`: upstream's, and a threshold for PIDs.
pub const EVICTION_HARD: &str = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,\
                                 imagefs.available<15%,imagefs.inodesFree<5%,pid.available<5%";
/// How much of a disk sized volumes and backups leave free above the highest eviction threshold.
pub const HEADROOM_PERCENT: u64 = 5;
