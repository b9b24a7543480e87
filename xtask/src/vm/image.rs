//! Builds and caches the guests' Debian 12 disk, kernel and initrd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::command::output;

/// A small systemd host, an NFS server, and what the .deb depends on: the guests cannot download it.
const PACKAGES: &str = "linux-image-cloud-amd64,systemd,systemd-sysv,systemd-resolved,udev,dbus,curl,procps,\
                        containerd,runc,containernetworking-plugins,nftables,iproute2,kmod,busybox-static,\
                        nfs-kernel-server";
const MIRROR: &str = "http://deb.debian.org/debian";

/// Returns a directory with `root.img`, `vmlinuz` and `initrd.img`, built anew when xtask/guest or the packages change.
pub(super) fn prepare(root: &Path, cache: &Path) -> Result<PathBuf> {
    let scripts = root.join("xtask/guest");
    let mut inputs = Sha256::new_with_prefix(PACKAGES);
    for name in ["agent", "customize"] {
        inputs
            .update(fs::read(scripts.join(name)).with_context(|| format!("cannot read xtask/guest/{name}"))?);
    }
    let inputs = format!("{:x}", inputs.finalize());
    let image = cache.join("image");
    let (stamp, tree) = (image.join("inputs.sha256"), image.join("tree"));
    if fs::read_to_string(&stamp).is_ok_and(|built| built == inputs) {
        return Ok(image);
    }

    eprintln!("Building the guests' disk in {}", image.display());
    remove(&image)?;
    fs::create_dir_all(&image)?;
    // In a mount namespace of its own, an interrupted mmdebstrap leaves nothing mounted in the tree.
    output(
        Command::new("unshare")
            .args([
                "--mount",
                "mmdebstrap",
                "--mode=root",
                "--variant=apt",
                "--include",
                PACKAGES,
                "bookworm",
            ])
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

fn remove(directory: &Path) -> Result<()> {
    output(Command::new("rm").args(["-rf", "--one-file-system"]).arg(directory)).map(drop)
}
