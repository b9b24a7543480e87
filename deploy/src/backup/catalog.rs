//! The backup directory: how archives are named, and which ones retention removes.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::archive;
use crate::files;
use crate::node::Host;

/// The reason of the archives that the agent writes and removes.
pub(super) const SCHEDULED: &str = "scheduled";
const EXTENSION: &str = "backup";
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

/// Where `host` keeps its archives.
pub(super) fn directory(host: &Host) -> PathBuf {
    host.path(&host.cluster.config.backup.directory)
}

/// `CLUSTER_NODE_TIME_REASON.backup`. DNS names have no underscore, so hosts can share a directory.
pub(super) fn name(host: &Host, created: Timestamp, reason: &str) -> String {
    let reason = reason.replace(|one: char| !one.is_ascii_alphanumeric(), "-");
    format!("{}{}_{reason}.{EXTENSION}", prefix(host), created.strftime(TIME))
}

/// The files in `directory` that are named as archives.
pub(super) fn archives(directory: &Path) -> Result<Vec<PathBuf>> {
    let paths = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()),
    };
    let mut paths: Vec<PathBuf> = paths.with_context(|| format!("cannot read {}", directory.display()))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    Ok(paths)
}

/// The scheduled archives of `host`, oldest first. One that was renamed is not among them.
pub(super) fn scheduled(host: &Host) -> Result<Vec<(Timestamp, PathBuf)>> {
    let (prefix, suffix) = (prefix(host), format!("_{SCHEDULED}.{EXTENSION}"));
    let dated = |path: PathBuf| {
        let time = path.file_name()?.to_str()?.strip_prefix(&prefix)?.strip_suffix(&suffix)?;
        Some((TimeZone::UTC.to_timestamp(DateTime::strptime(TIME, time).ok()?).ok()?, path))
    };
    let mut all: Vec<_> = archives(&directory(host))?.into_iter().filter_map(dated).collect();
    all.sort();
    Ok(all)
}

/// Removes the oldest scheduled archives beyond `backup.keep`. `verified` stays even if the clock was set back.
pub(super) fn prune(host: &Host, verified: &Path) -> Result<()> {
    // An earlier cluster on this host may have had the same name, and its archives may be all that is left of it.
    let cluster_of = |path: &Path| Some(archive::manifest(path).ok()?.keys.cluster_id());
    let own = cluster_of(verified);
    let is_managed = |path: &Path| cluster_of(path).is_none_or(|key| Some(key) == own);
    let others = scheduled(host)?.into_iter().rev().filter(|(_, path)| path != verified && is_managed(path));
    let mut surplus = others.skip(host.cluster.config.backup.keep.saturating_sub(1));
    surplus.try_for_each(|(_, path)| files::remove(&path).map(drop))
}

fn prefix(host: &Host) -> String {
    format!("{}_{}_", host.cluster.config.name, host.machine.name)
}
