//! The restore journal, which lets an interrupted restore resume.

use std::path::PathBuf;

use anyhow::Result;
use process::terminal::built;
use serde::{Deserialize, Serialize};
use wladm_host::format::Format;
use wladm_host::health::Failure;
use wladm_host::machine::Machine;
use wladm_host::node::data_directory::aside_name;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::services;

use crate::backups::archive::Archive;
use crate::backups::commands::source::as_s3_url;

/// `restore.json`, which exists while a restore is unfinished.
#[derive(Serialize, Deserialize)]
pub(super) struct Journal {
    pub archive: PathBuf,
    /// The archive's checksum.
    pub sum: String,
    /// Whether the archive was made from this member's own data.
    pub is_local: bool,
    /// The control planes before the restore.
    pub former: Vec<Machine>,
    /// The subdirectory for the old data.
    pub aside: String,
    pub stage: Stage,
    /// The arguments that open the archive, quoted for a shell. Earlier releases stored none.
    pub arguments: Option<String>,
}

/// The last completed step of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    #[serde(rename = "Begun")]
    Started,
    /// The old data and keys are set aside.
    Emptied,
    /// The data directory holds the archive's state, and may have taken writes since.
    Loaded,
}

impl JournalFile for Journal {
    const PATH: &str = "/etc/windlass/restore.json";
    const FORMAT: Format = Format { name: "restore journal", version: 1 };
    const IS_SECRET: bool = false;
}

/// The fault of a host on which a restore has stopped the services, and not started them again.
pub fn unfinished_restore(host: &Host) -> Result<Option<Failure>> {
    let Some(journal) = Journal::find(host)? else { return Ok(None) };
    if host.supervisor.observe()?.iter().any(|service| service.name == services::AGENT) {
        return Ok(None);
    }

    let restore = match &journal.arguments {
        _ if journal.is_local => command!("wladm restore --from-local-data --yes"),
        Some(arguments) => command!("wladm restore {} --yes", built(arguments)),
        None => command!("wladm restore {} --yes", journal.archive.display()),
    };
    let remedy = format!("unless it is still running, run `{restore}` on {}", host.machine.name);
    Ok(Some(Failure::new("RestoreUnfinished", "a restore is unfinished", remedy)))
}

impl Journal {
    /// Starts the journal for a restore of `archive`, replacing that of an abandoned `earlier` restore.
    pub(super) fn new(
        archive: &Archive,
        is_local: bool,
        former: Vec<Machine>,
        earlier: Option<Self>,
    ) -> Self {
        // Old data that is half moved must end up in one place.
        let half_moved = earlier.filter(|earlier| earlier.stage == Stage::Started);
        let absolute = std::path::absolute(&archive.path).ok().filter(|_| as_s3_url(&archive.path).is_none());
        Self {
            archive: absolute.unwrap_or_else(|| archive.path.clone()),
            sum: archive.sum.clone(),
            is_local,
            former,
            aside: half_moved.map_or_else(aside_name, |earlier| earlier.aside),
            stage: Stage::Started,
            arguments: None,
        }
    }

    /// Records a stage durably.
    pub(super) fn record_stage(&mut self, stage: Stage, host: &Host) -> Result<()> {
        self.stage = stage;
        self.save(host)
    }
}
