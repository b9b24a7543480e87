//! The kinds of host that the scenarios run on.

use crate::dist::Architecture;

/// A Debian installation. xtask/guest/customize configures each package that it finds there.
#[derive(Debug)]
pub(super) struct Host {
    /// The name of its cached disk.
    pub name: &'static str,
    pub suite: &'static str,
    pub architecture: Architecture,
    /// Packages beyond a small systemd host and the dependencies of the .deb.
    pub packages: &'static [&'static str],
    pub kernel_arguments: &'static [&'static str],
    /// With more than one, each has two CPUs; otherwise the guest has a single CPU.
    pub numa_nodes: u32,
}

/// Debian 12 with networkd, AppArmor, Docker and an NFS server.
pub(super) const DOCKER: Host = Host {
    name: "debian12-docker",
    suite: "bookworm",
    architecture: Architecture::Amd64,
    packages: &[
        "systemd-resolved",
        "apparmor",
        "docker.io",
        "nfs-kernel-server",
        "openssh-server",
        "e2fsprogs",
    ],
    kernel_arguments: &[],
    numa_nodes: 1,
};

/// Debian 13 with NetworkManager and firewalld.
pub(super) const FIREWALLD: Host = Host {
    name: "debian13-firewalld",
    suite: "trixie",
    architecture: Architecture::Amd64,
    packages: &["login", "network-manager", "firewalld", "openssh-server", "wireguard-tools"],
    kernel_arguments: &[],
    numa_nodes: 1,
};

/// A developer's Debian 13, with AppArmor, Docker, firewalld and sudo.
pub(super) const LAPTOP: Host = Host {
    name: "debian13-laptop",
    packages: &["login", "systemd-resolved", "apparmor", "docker.io", "docker-cli", "firewalld", "sudo"],
    ..FIREWALLD
};

/// Debian 13 with sshd.
pub(super) const SERVER: Host = Host {
    name: "debian13",
    packages: &["login", "systemd-resolved", "openssh-server", "e2fsprogs"],
    ..FIREWALLD
};

/// Debian 13 with its SELinux policy, enforcing.
pub(super) const SELINUX: Host = Host {
    name: "debian13-selinux",
    suite: "trixie",
    architecture: Architecture::Amd64,
    packages: &["login", "systemd-resolved", "selinux-basics", "selinux-policy-default", "auditd"],
    // Without a display, the policy makes getty restart for ever.
    kernel_arguments: &[
        "security=selinux",
        "systemd.mask=getty@tty1.service",
        "systemd.mask=getty-static.service",
    ],
    numa_nodes: 1,
};

/// Debian 12 with nothing else.
pub(super) const PLAIN: Host = Host {
    name: "debian12",
    suite: "bookworm",
    architecture: Architecture::Amd64,
    packages: &["systemd-resolved"],
    kernel_arguments: &[],
    numa_nodes: 1,
};

/// The disk of [`PLAIN`] in a machine with two NUMA nodes.
pub(super) const NUMA: Host = Host { numa_nodes: 2, ..PLAIN };

/// [`PLAIN`] on arm64.
pub(super) const ARM64: Host = Host { name: "debian12-arm64", architecture: Architecture::Arm64, ..PLAIN };
