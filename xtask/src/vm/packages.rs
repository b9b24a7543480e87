//! Finds or builds the packages that the guests install, and packs them with the scenarios' manifests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::{image, machine};
use crate::command::output;
use crate::dist::{self, Architecture};

/// The commit of the release that the upgrade starts from.
const PREVIOUS_RELEASE: &str = "b62f05b7";
const MANIFESTS: [&str; 10] = [
    "addon.yaml",
    "cluster.yaml",
    "previous-cluster.yaml",
    "clients.yaml",
    "numa.yaml",
    "numa-cluster.yaml",
    "numa-kubelet.conf",
    "selinux.yaml",
    "stateful.yaml",
    "workloads.yaml",
];

/// The architecture of a .deb of Windlass.
pub(super) fn architecture(deb: &Path) -> Result<Architecture> {
    let fields = output(
        Command::new("dpkg-deb").args(["--show", "--showformat=${Package} ${Architecture}"]).arg(deb),
    )?;
    let found =
        Architecture::ALL.into_iter().find(|architecture| fields == format!("windlass {architecture}"));
    found.with_context(|| format!("{} is {fields}, not windlass for amd64 or arm64", deb.display()))
}

/// Builds the previous release from the repository's history, unoptimized and by its own `xtask dist`, and caches it.
pub(super) fn build_previous(root: &Path, cache: &Path) -> Result<PathBuf> {
    let deb = cache.join(format!("windlass-{PREVIOUS_RELEASE}.deb"));
    if deb.exists() {
        return Ok(deb);
    }
    let source = cache.join(PREVIOUS_RELEASE);
    if !source.exists() {
        output(Command::new("git").args(["clone", "--quiet", "--no-checkout"]).arg(root).arg(&source))?;
    }
    output(Command::new("git").args(["checkout", "--quiet", PREVIOUS_RELEASE]).current_dir(&source))
        .context("the history lacks the previous release: pass --previous-deb")?;
    eprintln!("Building {PREVIOUS_RELEASE} in {}", source.display());
    let cargo = |arguments: &str| {
        output(
            crate::cargo_command(&source, arguments).env_remove("CARGO_TARGET_DIR").stderr(Stdio::inherit()),
        )
    };
    // By itself, `dist` would build for arm64 too.
    cargo(&format!("build --locked --profile quick -p {}", dist::BINARIES.join(" -p ")))?;
    let artifacts = cargo("run --profile quick -p xtask -- dist --binaries target/quick --xz-level 0")?;
    fs::rename(artifacts.lines().find(|path| path.ends_with(".deb")).context("it built no .deb")?, &deb)?;
    image::remove(&source)?;
    Ok(deb)
}

/// Builds the lab's image in `work`, from the binaries of an amd64 package.
pub(super) fn build_lab_image(root: &Path, work: &Path, deb: &Path) -> Result<PathBuf> {
    let unpacked = tempfile::tempdir_in(work)?;
    output(Command::new("dpkg-deb").arg("--extract").arg(deb).arg(unpacked.path()))?;
    dist::build_lab_image(root, &unpacked.path().join("usr/bin"), work)
}

/// Writes the guests' archive into `work`: the manifests, previous.deb, lab.tar.gz, and dist/ for the install script.
pub(super) fn pack(
    root: &Path,
    work: &Path,
    deb: &Path,
    previous: Option<&Path>,
    lab_image: Option<&Path>,
) -> Result<()> {
    let files = tempfile::tempdir_in(work)?;
    let directory = files.path().join("dist");
    fs::create_dir(&directory)?;
    let name = dist::deb_name(architecture(deb)?);
    dist::tree::copy(deb, &directory.join(&name))?;
    dist::write_index(root, &directory, &[name])?;
    if let Some(previous) = previous {
        ensure!(architecture(previous)? == Architecture::Amd64, "{} is not for amd64", previous.display());
        dist::tree::copy(previous, &files.path().join("previous.deb"))?;
    }
    if let Some(lab_image) = lab_image {
        dist::tree::copy(lab_image, &files.path().join("lab.tar.gz"))?;
    }
    for name in MANIFESTS {
        dist::tree::copy(&root.join("xtask/guest").join(name), &files.path().join(name))?;
    }
    let mut tar = Command::new("tar");
    output(tar.args(["--create", "--file"]).arg(work.join(machine::FILES)).arg(".").current_dir(&files))
        .map(drop)
}
