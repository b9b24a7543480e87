//! An archive of a member's files, for when the store has no quorum.
//!
//! A snapshot of the running member would lack the end of its log, which may hold acknowledged writes.

use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use wladm_host::command;
use wladm_host::config::Component;
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::data_links;
use wladm_host::node::host::Host;

use super::save::PartialArchive;
use super::store_binary::{self, StoreBinary};

/// Holds a copy of the member's files meanwhile. The next run removes what a killed one has left.
const COPY: &str = "/var/lib/windlass/store-copy";

/// Writes the archive, and stops nothing. Blocks. The caller holds the host's lock.
pub(crate) fn save(host: &Host, output: Option<&Path>) -> Result<PathBuf> {
    store_binary::ensure_windlass(host)?;
    data_links::ensure_present(host)?;
    let data = DataDirectory::of(host);
    ensure!(data.has_member(), "{} holds no member's data: run this on another member", data.path.display());
    let binary = StoreBinary::find(Some(host))?;
    let may_run = host.supervisor.observe()?.iter().any(|service| service.name == Component::Store.name());

    let copy = host.path(COPY);
    remove(&copy)?;
    let export = |out: &mut dyn Write| {
        if !may_run {
            return binary.export(host, out);
        }
        copy_files(&data, &copy)
            .context("cannot copy the member's files; after `wladm store fence`, no copy is needed")?;
        binary.export_copy(host, &copy, out)
    };
    let saved = PartialArchive::new(host, "local-data", output)?.write(export);
    remove(&copy)?;
    saved
}

/// Copies the log last, so that it continues the checkpoints. The export rejects a gap between them.
fn copy_files(data: &DataDirectory, copy: &Path) -> Result<()> {
    DirBuilder::new().mode(0o700).create(copy)?;
    let own = ["identity.json", "checkpoints"].map(|name| (data.path.join(name), name));
    for (source, name) in own.into_iter().chain([(data.log.clone(), "wal")]) {
        command::run("cp", &["-RH", &source.to_string_lossy(), &copy.join(name).to_string_lossy()])?;
    }
    Ok(())
}

fn remove(copy: &Path) -> Result<()> {
    if copy.exists() {
        process::remove_tree(copy).with_context(|| format!("cannot remove {}", copy.display()))?;
    }
    Ok(())
}
