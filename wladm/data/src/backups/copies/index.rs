//! The list of an archive's volumes, in the file `.ARCHIVE.index` beside it. It needs no key, and holds no data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wladm_host::files;
use wladm_host::format::Format;

use crate::backups::archive::Archive;
use crate::backups::catalog::{self, Name};
use crate::backups::restic::Snapshot;
use crate::backups::volume_data::{Consistency, Entry};
use crate::volumes::history::{History, Provenance};

pub(super) const FORMAT: Format = Format { name: "archive index", version: 1 };
pub(super) const SUFFIX: &str = ".index";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Index {
    pub cluster_id: String,
    /// The archive's size.
    pub bytes: u64,
    /// The volumes that were saved.
    pub copies: Vec<VolumeCopy>,
    /// The URL of the bucket to which the archive was uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// The PersistentVolume's name. It outlasts moves, and differs for a claim that was created again.
    pub volume: String,
    /// `NAMESPACE/NAME`, or its [`digest`] in a bucket. A volume without a claim has its own name here.
    pub claim: String,
    pub consistency: Consistency,
    /// The same for all volumes that a pod used together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// `None` in the index of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    /// Whether a restore had rolled `history` back, and the disks were not compared yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unverified: bool,
    /// Where the data is, if not in the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Snapshot>,
}

impl Index {
    pub(crate) fn of(archive: &Archive, entries: &[Entry]) -> Result<Self> {
        let copy = |entry: &Entry| {
            Some(VolumeCopy {
                volume: entry.volume().name().to_owned(),
                claim: entry.volume().label(),
                consistency: entry.consistency()?,
                group: entry.copy()?.group.clone(),
                history: Some(entry.volume().history()),
                unverified: entry.volume().awaits_verification(),
                snapshot: entry.snapshot().cloned(),
            })
        };
        Ok(Self {
            cluster_id: catalog::cluster_id(&archive.manifest.keys),
            bytes: archive.bytes()?,
            copies: entries.iter().filter_map(copy).collect(),
            bucket: None,
        })
    }

    /// The index of the archive at this path, if it has one.
    pub(crate) fn read(archive: &Path) -> Result<Option<Self>> {
        FORMAT.read(&path(archive))
    }

    /// Stores the index beside the archive at this path.
    pub(crate) fn write(&self, archive: &Path) -> Result<()> {
        files::write_secret(&path(archive), FORMAT.encode(self)?).map(drop)
    }

    /// The volumes that have a consistent copy.
    pub(super) fn consistent_volumes(&self) -> BTreeSet<&str> {
        self.copies.iter().filter(|copy| copy.doubt().is_none()).map(|copy| copy.volume.as_str()).collect()
    }

    /// The index without the names that tenants chose, for a bucket whose operator can read no archive.
    pub(super) fn redacted(&self) -> Self {
        let redact = |copy: &VolumeCopy| VolumeCopy {
            volume: copy.volume.clone(),
            claim: digest(&copy.claim),
            consistency: match copy.doubt() {
                None => Consistency::Consistent,
                Some(_) => {
                    Consistency::MayBeInconsistent("`wladm backup verify` gives the reason".to_owned())
                }
            },
            group: copy.group.clone(),
            history: copy.history.clone(),
            unverified: copy.unverified,
            snapshot: copy.snapshot.clone(),
        };
        Self { copies: self.copies.iter().map(redact).collect(), ..self.clone() }
    }
}

impl VolumeCopy {
    /// The claim or, where that is redacted, the volume's name.
    pub(crate) fn label(&self) -> &str {
        if self.claim.contains('/') { &self.claim } else { &self.volume }
    }

    pub(super) fn provenance(&self, archive: &Name) -> Provenance<'static> {
        Provenance::Archive {
            created: archive.created,
            is_consistent: self.doubt().is_none(),
            generation: self.history.as_ref().map(History::generation),
        }
    }

    /// Why the copy may be inconsistent, if it may.
    pub fn doubt(&self) -> Option<&str> {
        match &self.consistency {
            Consistency::Consistent => None,
            Consistency::MayBeInconsistent(why) => Some(why),
        }
    }
}

/// The same for a claim's `NAMESPACE/NAME` and for its redacted form.
pub(super) fn digest(claim: &str) -> String {
    if claim.contains('/') { wladm_host::text::hex(&Sha256::digest(claim)[..16]) } else { claim.to_owned() }
}

/// Where the index of the archive at this path is.
pub(super) fn path(archive: &Path) -> PathBuf {
    archive.with_file_name(format!(".{}{SUFFIX}", archive.file_name().unwrap_or_default().display()))
}
