//! Image archives: loads them into nodes, and keeps them for the nodes that the autoscaler adds later.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use deploy::node::Host;
use deploy::node::runtime::Containerd;
use sha2::{Digest, Sha256};

use super::machine;
use super::state::Lab;

/// Runs `lab image load`. Without `nodes`, it loads on all present and future nodes.
pub(crate) fn run(lab: &Lab, file: &Path, nodes: &[String]) -> Result<()> {
    if !nodes.is_empty() {
        return load(lab, file, nodes);
    }
    let cached = lab.autoscaling.map(|_| cache(lab, file)).transpose()?;
    // Opened again: a node that became ready meanwhile has missed the copy.
    let lab = Lab::open(&lab.directory)?.without_transient();
    let loaded = load(&lab, file, &Vec::from_iter(lab.machines.iter().map(|one| one.name.clone())));
    if let Some(cached) = cached.filter(|_| loaded.is_err()) {
        // The file may not be an image, which would fail every new node.
        deploy::files::remove(&cached)?;
    }
    loaded
}

/// Imports an archive on running nodes.
pub(crate) fn load(lab: &Lab, file: &Path, nodes: &[String]) -> Result<()> {
    let mut loads = Vec::new();
    for node in nodes {
        lab.machine(node)?;
        let archive = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut command = machine::lab_command(lab)?;
        command.args(["exec", node, "--"]);
        if Host::find(&lab.root(node))?.as_ref().and_then(Containerd::of).is_some() {
            command.arg(std::env::current_exe()?).args(["image", "load", "-"]);
        } else {
            // A node of the first release, or one with a containerd of the user's.
            command.args(["ctr", "--namespace", "k8s.io", "images", "import", "-"]);
        }
        let load = command.stdin(archive).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        loads.push((node, load));
    }
    for (node, load) in loads {
        let output = load.wait_with_output()?;
        if !output.status.success() {
            bail!("cannot load the image on {node}: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        println!("{node} has {}", file.display());
    }
    Ok(())
}

/// Lists the cached archives in the order in which they were loaded: a later one may move a tag.
pub(crate) fn cached(lab: &Lab) -> Vec<PathBuf> {
    let entries = fs::read_dir(lab.directory.join("images")).into_iter().flatten().flatten();
    let mut all: Vec<_> =
        entries.map(|entry| entry.path()).filter(|path| path.extension() == Some("tar".as_ref())).collect();
    all.sort_by_cached_key(|path| fs::metadata(path).and_then(|data| data.modified()).ok());
    all
}

/// Caches an archive under the name of its digest.
fn cache(lab: &Lab, file: &Path) -> Result<PathBuf> {
    let directory = lab.directory.join("images");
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
