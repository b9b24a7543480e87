//! Which release a host runs and ran before, and whether it may return to that one.

pub(crate) mod journal;
mod sized_volumes;

use std::path::Path;

use anyhow::{Context, Result};

use self::journal::Journal;
use crate::node::host::Host;
use crate::node::release;

/// Whether an upgrade of `host` has begun and not ended.
pub(crate) fn is_pending(host: &Host) -> Result<bool> {
    Ok(Journal::open(host)?.pending.is_some())
}

/// Fails if the release of `wladm` cannot run the cluster of `host`, and says what is in the way.
pub(crate) fn ensure_reads_config(host: &Host, wladm: &Path) -> Result<()> {
    // A binary that does not run here is reported by the checks that follow.
    let Ok(version) = crate::command::run(&wladm.to_string_lossy(), &["--version"]) else { return Ok(()) };
    host.cluster.ensure_served_by(&release::version(&version))
}

/// Fails if `host` has no release to return to, or has volumes that this release cannot mount.
pub(crate) fn ensure_can_roll_back(host: &Host) -> Result<()> {
    let journal = Journal::open(host)?;
    let earlier = match journal.pending {
        Some(pending) if pending.is_undoing => return Ok(()),
        Some(pending) => pending.from,
        None => journal.previous.context("this host has no previous release to return to")?,
    };
    ensure_reads_config(host, &earlier.wladm)?;
    anyhow::ensure!(
        host.cluster.witnesses.is_empty()
            || !crate::node::help_lacks(&earlier.wladm, &["join", "--help"], "--witness"),
        "the previous release has no witnesses: first remove them with `wladm node remove`"
    );
    // The first 0.3.0 would leave a volume in the work directory for good.
    for entry in host.volume_directory().read_dir().into_iter().flatten() {
        let is_moving = entry?.file_name().to_string_lossy().starts_with(defaults::path::WORK_PREFIX);
        anyhow::ensure!(
            !is_moving,
            "{} has the files of an unfinished move: see `wladm volume list`",
            host.volume_directory().display()
        );
    }
    sized_volumes::ensure_supported(host, &earlier.wladm)
}
