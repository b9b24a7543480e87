//! Checks this machine for what a lab needs, before anything is created.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use deploy::command::{is_in_path, package_of, run_line};
use deploy::config::Component;
use deploy::node::preflight::has_overlay;
use deploy::node::release;

use super::mounts::PRIVATE_DIRECTORIES;
use super::state::Lab;

/// Binaries that the lab and its nodes call.
const REQUIRED_TOOLS: [&str; 5] = ["ip", "nft", "runc", "containerd", "ctr"];

/// Fails unless this machine has all that the lab needs.
pub(crate) fn check(lab: &Lab) -> Result<()> {
    let mut packages: Vec<&str> =
        REQUIRED_TOOLS.into_iter().filter(|binary| !is_in_path(binary)).map(package_of).collect();
    let binaries = Component::ALL.map(|component| lab.binaries.binary(component));
    let unbuilt: Vec<_> =
        binaries.iter().filter(|one| !one.exists()).map(|one| one.to_string_lossy()).collect();
    packages.sort_unstable();
    packages.dedup();
    ensure!(packages.is_empty(), "binaries are missing: apt-get install {}", packages.join(" "));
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
    check_kernel()
}

fn check_kernel() -> Result<()> {
    ensure!(has_overlay(), "this kernel has no overlay file system, which containers and nodes are made of");
    // Services are reached across a node's bridge only with this; some kernels have it built in.
    if !Path::new("/proc/sys/net/bridge").exists() {
        let _ = run_line("modprobe br_netfilter");
    }
    Ok(())
}
