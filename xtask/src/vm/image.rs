//! Builds and caches a host's disk, kernel and initrd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use base16ct::HexDisplay;
use sha2::{Digest, Sha256};

use super::hosts::Host;
use crate::command::output;

/// A small systemd host, and what the .deb depends on: the guests cannot download it.
const PACKAGES: &str = "systemd,systemd-sysv,udev,dbus,curl,procps,\
                        containerd,runc,containernetworking-plugins,nftables,iproute2,kmod,busybox-static";
const MIRROR: &str = "http://deb.debian.org/debian";

/// Returns a directory with `root.img`, `vmlinuz` and `initrd.img`, built anew when xtask/guest or the packages change.
pub(super) fn prepare(root: &Path, cache: &Path, host: &Host) -> Result<PathBuf> {
    let scripts = root.join("xtask/guest");
    let packages = format!("linux-image-cloud-{},{PACKAGES},{}", host.architecture, host.packages.join(","));
    let mut inputs = Sha256::new_with_prefix(format!("{} {packages}", host.suite));
    for name in ["agent", "customize"] {
        inputs
            .update(fs::read(scripts.join(name)).with_context(|| format!("cannot read xtask/guest/{name}"))?);
    }
    let inputs = format!("{:x}", HexDisplay(&inputs.finalize()));
    let image = cache.join("images").join(host.name);
    let (stamp, tree) = (image.join("inputs.sha256"), image.join("tree"));
    if fs::read_to_string(&stamp).is_ok_and(|built| built == inputs) {
        return Ok(image);
    }

    eprintln!("Building the disk {}", image.display());
    remove(&image)?;
    fs::create_dir_all(&image)?;
    // In a mount namespace of its own, an interrupted mmdebstrap leaves nothing mounted in the tree.
    let mut command = Command::new("unshare");
    command.arg("--mount");
    if !host.architecture.is_host() {
        command.arg(scripts.join("with-binfmt")).arg(host.architecture.machine());
    }
    output(
        command
            .args(["mmdebstrap", "--mode=root", "--variant=apt", "--skip=check/qemu"])
            .arg(format!("--architectures={}", host.architecture))
            .args(["--include", &packages, host.suite])
            .arg(&tree)
            .arg(MIRROR),
    )?;
    output(Command::new(scripts.join("customize")).arg(&tree))?;
    for name in ["vmlinuz", "initrd.img"] {
        fs::copy(tree.join(name), image.join(name)).with_context(|| format!("the guest has no /{name}"))?;
    }
    output(Command::new("mkfs.ext4").args(["-q", "-d", "tree", "root.img", "8G"]).current_dir(&image))?;
    remove(&tree)?;
    fs::write(stamp, inputs)?;
    Ok(image)
}

pub(super) fn remove(directory: &Path) -> Result<()> {
    output(Command::new("rm").args(["-rf", "--one-file-system"]).arg(directory)).map(drop)
}
