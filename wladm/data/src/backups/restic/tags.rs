//! The tags of a snapshot. They let a user find a claim's data, and they say which snapshots are this cluster's.

use crate::backups::catalog::Name;

/// Every snapshot of wladm has this tag.
pub(super) const WINDLASS: &str = "windlass";
const CONSISTENT: &str = "consistent";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Tags {
    pub cluster_id: String,
    /// The name that the backup's archive has unless it lacks a volume.
    pub archive: Name,
    pub volume: String,
    pub claim: String,
    pub is_consistent: bool,
}

impl Tags {
    /// `None` unless wladm would have written these tags.
    pub(super) fn parse(tags: &[String]) -> Option<Self> {
        let value = |key: &str| tags.iter().find_map(|tag| tag.strip_prefix(key)).map(str::to_owned);
        Some(Self {
            cluster_id: value("cluster=")?,
            archive: Name::parse(&value("archive=")?)?,
            volume: value("volume=")?,
            claim: value("claim=")?,
            is_consistent: tags.iter().any(|tag| tag == CONSISTENT),
        })
    }

    /// The value of restic's `--tag`.
    pub(super) fn to_argument(&self) -> String {
        let Self { cluster_id, archive, volume, claim, is_consistent } = self;
        let consistency = if *is_consistent { CONSISTENT } else { "may-be-inconsistent" };
        format!(
            "{WINDLASS},cluster={cluster_id},archive={archive},volume={volume},claim={claim},{consistency}"
        )
    }
}
