//! Checks this machine for what a lab needs, before anything is created.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use wladm_host::command::{install_command, is_in_path};
use wladm_host::config::Component;
use wladm_host::node::preflight::has_overlay;
use wladm_host::node::release;

use super::family::Family;
use super::mounts::PRIVATE_DIRECTORIES;
use super::state::Lab;
use super::{forwarding, registry};

/// Binaries that the lab and its nodes call.
const REQUIRED_TOOLS: [&str; 5] = ["ip", "nft", "runc", "containerd", "ctr"];
/// Directories that a volume must not cover.
const REQUIRED_DIRECTORIES: [&str; 14] = [
    "/bin",
    "/dev",
    "/etc/windlass",
    "/lib",
    "/opt/cni",
    "/proc",
    "/run/windlass",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/lib",
    "/var/lib/kubelet",
    "/var/lib/windlass/containerd",
    "/var/log/windlass",
];

/// Fails unless this machine has all that the lab needs.
pub(crate) fn check(lab: &Lab) -> Result<()> {
    let tools = REQUIRED_TOOLS.into_iter().chain(lab.registry.map(|_| registry::BINARY));
    let missing: Vec<&str> = tools.filter(|binary| !is_in_path(binary)).collect();
    let binaries = Component::ALL.map(|component| lab.binaries.binary(component));
    let unbuilt: Vec<_> =
        binaries.iter().filter(|one| !one.exists()).map(|one| one.to_string_lossy()).collect();
    ensure!(missing.is_empty(), "binaries are missing: {}", install_command(&missing));
    if !unbuilt.is_empty() && !lab.partial {
        bail!("not built yet: {}\n`cargo build --release` builds them all", unbuilt.join(", "));
    }
    for directory in [&lab.binaries.directory, &release::installed()?] {
        if let Some(hidden) = PRIVATE_DIRECTORIES.iter().find(|hidden| directory.starts_with(hidden)) {
            bail!(
                "nodes do not see {}, as each has its own {hidden}: move the binaries",
                directory.display()
            );
        }
    }
    ensure!(
        !lab.ip_families.has(Family::V6) || Path::new(forwarding::sysctl(Family::V6)).exists(),
        "this kernel has no IPv6, which the lab's --ip-family needs"
    );
    check_ports(lab)?;
    check_volumes(lab)?;
    ensure!(has_overlay(), "this kernel has no overlay file system, which containers and nodes are made of");
    Ok(())
}

fn check_ports(lab: &Lab) -> Result<()> {
    ensure!(
        lab.registry.is_none_or(|one| one.ip() == Ipv4Addr::LOCALHOST || one.ip() == Ipv4Addr::UNSPECIFIED),
        "--registry takes the address 127.0.0.1 or 0.0.0.0, since its images are named localhost:PORT"
    );
    let mut ports = BTreeSet::new();
    for (address, protocol) in lab.published() {
        let port = address.port();
        ensure!(
            ports.insert((port, protocol)),
            "port {port}{} of this machine is given twice",
            protocol.suffix()
        );
        let binds_bridge = address.ip().is_unspecified() || lab.registry == Some(address);
        ensure!(
            !binds_bridge || !protocol.is_tcp() || port != lab.cluster.endpoint.port(),
            "the lab's API server needs port {port}"
        );
    }
    Ok(())
}

fn check_volumes(lab: &Lab) -> Result<()> {
    let wladm = release::installed()?;
    let mut targets = BTreeSet::new();
    for volume in &lab.volumes {
        let target = &volume.target;
        ensure!(targets.insert(target), "two volumes are mounted on {}", target.display());
        ensure!(volume.source.is_dir(), "{} is gone: create it, or change --volume", volume.source.display());
        let binaries = [&*lab.binaries.directory, &wladm].into_iter().filter(|_| volume.source != *target);
        let mut required = REQUIRED_DIRECTORIES.iter().map(Path::new).chain(binaries);
        if let Some(hidden) = required.find(|path| path.starts_with(target)) {
            bail!("a volume on {} would hide {}, which the nodes need", target.display(), hidden.display());
        }
    }
    Ok(())
}
