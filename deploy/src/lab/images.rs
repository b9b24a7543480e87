//! Image archives: loads them into nodes, and keeps them for the nodes that the autoscaler adds later.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use super::machine;
use super::state::Lab;
use crate::node::runtime::Containerd;

/// `lab image load`; without `nodes`, on all that there are and will be.
pub(crate) fn run(lab: &Lab, file: &Path, nodes: &[String]) -> Result<()> {
    if !nodes.is_empty() {
        return load(lab, file, nodes);
    }
    let kept = lab.autoscaling.map(|_| keep(lab, file)).transpose()?;
    // Opened again: a node that became ready meanwhile has missed the copy.
    let lab = Lab::open(&lab.folder)?.settled();
    let loaded = load(&lab, file, &Vec::from_iter(lab.machines.iter().map(|one| one.name.clone())));
    if let Some(kept) = kept.filter(|_| loaded.is_err()) {
        // It may be no image, which would fail every new node.
        crate::files::remove(&kept)?;
    }
    loaded
}

/// Imports an archive on running nodes.
pub(crate) fn load(lab: &Lab, file: &Path, nodes: &[String]) -> Result<()> {
    let mut loads = Vec::new();
    for node in nodes {
        lab.machine(node)?;
        let archive = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
        let load = machine::lab_command(lab)?
            .args(["exec", node, "--", "ctr"])
            .args(Containerd::LAB.import("-"))
            .stdin(archive)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        loads.push((node, load));
    }
    for (node, load) in loads {
        let output = load.wait_with_output()?;
        if !output.status.success() {
            bail!("{node} does not take the image: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        println!("{node} has {}", file.display());
    }
    Ok(())
}

/// The kept archives, in the order in which they were loaded: a later one may move a tag.
pub(crate) fn kept(lab: &Lab) -> Vec<PathBuf> {
    let entries = fs::read_dir(lab.folder.join("images")).into_iter().flatten().flatten();
    let mut all: Vec<_> =
        entries.map(|entry| entry.path()).filter(|path| path.extension() == Some("tar".as_ref())).collect();
    all.sort_by_cached_key(|path| fs::metadata(path).and_then(|data| data.modified()).ok());
    all
}

/// Copies an archive under the name of its digest.
fn keep(lab: &Lab, file: &Path) -> Result<PathBuf> {
    let directory = lab.folder.join("images");
    let copy = || {
        fs::create_dir_all(&directory)?;
        let partial = directory.join(format!("{}.partial", std::process::id()));
        fs::copy(file, &partial)?;
        let (mut copy, mut digest) = (File::open(&partial)?, Sha256::new());
        std::io::copy(&mut copy, &mut digest)?;
        copy.sync_all()?;
        let path = directory.join(format!("{:x}.tar", digest.finalize()));
        fs::rename(partial, &path).map(|()| path)
    };
    copy().with_context(|| format!("cannot copy {} to {}", file.display(), directory.display()))
}
