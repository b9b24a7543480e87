//! What a node knows of a volume's past, in `.records/NAME` beside the volumes. It is on their disk, so that it is lost,
//! moved and kept together with the data. All functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Result, ensure};
use api::validation::dns_subdomain;
use serde::{Deserialize, Serialize};
use tracing::warn;
use wladm_host::files;
use wladm_host::format::Format;

use crate::volumes::history::History;
use crate::volumes::model::Volume;

const DIRECTORY: &str = ".records";
const FORMAT: Format = Format { name: "volume record", version: 1 };
/// How many volumes that have left it a node remembers.
const MAX_DEPARTURES: usize = 256;

/// Only the agent writes records, but from several threads.
static WRITING: Mutex<()> = Mutex::new(());

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// For each source, the ID of the last move that committed a copy here.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub arrivals: BTreeMap<String, u32>,
    /// The move that took this node's copy away from pods, unless the volume has come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub departure: Option<Departure>,
    /// As of the arrival of this node's copy. An earlier release's agent drops it.
    #[serde(skip_serializing_if = "History::is_empty")]
    pub history: History,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Departure {
    pub target: String,
    pub id: u32,
}

/// Whose data it is, and what a new PersistentVolume needs to suit that claim again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Claim {
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub class: String,
    pub size: String,
    pub modes: Vec<String>,
}

impl Claim {
    pub(crate) fn of(volume: &Volume) -> Option<Self> {
        Some(Self {
            name: volume.claim().map(|_| volume.label())?,
            class: volume.spec.storage_class_name.clone().unwrap_or_default(),
            size: volume.size()?.to_owned(),
            modes: volume.spec.access_modes.clone()?,
        })
    }
}

impl Record {
    /// The generation of this node's copy; `None` if it has arrived without a history.
    pub(crate) fn generation(&self) -> Option<u32> {
        (!self.history.is_empty() || self.arrivals.is_empty()).then(|| self.history.generation())
    }

    /// Changes a record durably. A failure is only logged: a volume must be able to leave a full disk, and without the
    /// record a restore merely asks the user.
    pub(crate) fn update(directory: &Path, name: &str, change: impl FnOnce(&mut Self)) {
        let _guard = WRITING.lock();
        let path = directory.join(DIRECTORY).join(name);
        let before = Self::read(&path);
        let mut record = before.clone();
        change(&mut record);

        if record != before
            && let Err(error) = FORMAT.encode(&record).and_then(|json| files::write_secret(&path, json))
        {
            // An outdated record could prove a move that was undone.
            let removed = files::remove(&path);
            warn!(volume = name, ?removed, "cannot write a volume's record: {error:#}");
        }
    }

    /// Reads all records, and removes those of deleted volumes and the oldest departures. `held` lists the volumes
    /// that have files here.
    pub(crate) fn collect(
        directory: &Path,
        held: impl FnOnce() -> Result<Vec<String>>,
    ) -> Result<BTreeMap<String, Self>> {
        let _guard = WRITING.lock();
        let held = held()?;
        let mut found = entries(&directory.join(DIRECTORY))?;
        found.retain(|(name, _)| super::is_volume_name(name));
        found.sort_by_cached_key(|(_, path)| path.metadata().and_then(|file| file.modified()).ok());

        let mut records = BTreeMap::new();
        let mut departures = 0..MAX_DEPARTURES;
        for (name, path) in found.into_iter().rev() {
            let record = Self::read(&path);
            if held.contains(&name) {
                records.insert(name, record);
            } else if record.departure.is_some() && departures.next().is_some() {
                records.insert(name, Self { claim: None, history: History::default(), ..record });
            } else if let Err(error) = files::remove(&path) {
                warn!("cannot remove the record of a volume that is gone: {error:#}");
            }
        }
        Ok(records)
    }

    pub(super) fn has_valid_names(&self) -> bool {
        let claim = self.claim.iter().flat_map(|claim| claim.name.splitn(2, '/'));
        let mut names = claim.chain(self.departure.iter().map(|departure| &*departure.target));
        names.all(|name| dns_subdomain(name).is_empty())
    }

    /// An unreadable record proves nothing.
    fn read(path: &Path) -> Self {
        let read = FORMAT.read(path).map(Option::unwrap_or_default).and_then(|record: Self| {
            ensure!(record.has_valid_names(), "{} has an invalid name", path.display());
            Ok(record)
        });
        read.inspect_err(|error| warn!("ignoring a volume's record: {error:#}")).unwrap_or_default()
    }
}

/// The names and paths in a directory, which need not exist.
pub(crate) fn entries(directory: &Path) -> Result<Vec<(String, PathBuf)>> {
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }

    let found = directory.read_dir()?.collect::<Result<Vec<_>, _>>()?;
    Ok(found.iter().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).collect())
}
