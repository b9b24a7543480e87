//! The data of volumes in a restic repository. A control plane unpacks each volume and runs restic on it, and the
//! backup's archive names the snapshot. See docs/decisions/0017-restic-on-a-control-plane.md.

mod child;
mod fetch;
mod limits;
mod repository;
mod tags;
#[cfg(test)]
pub(super) mod tests;
mod workspace;
mod writer;

use serde::{Deserialize, Serialize};
use wladm_host::config::ResticLocation;
use wladm_host::text::Text;

pub(crate) use self::fetch::fetch;
pub(super) use self::limits::Unkeepable;
pub(crate) use self::repository::{Listed, Repository, Secrets};
pub(super) use self::tags::Tags;
pub(crate) use self::workspace::remove_abandoned;
pub(super) use self::writer::{Unpacked, Writer};

/// The one directory at the top of each snapshot.
const ROOT: &str = "volume";

/// What an archive and its index record of a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The short ID, which is all that restic 0.14 reports. The volume's tag makes it unique.
    pub id: String,
    /// The short ID of its root tree, which changes if `restic repair` or `rewrite` drops any data.
    #[serde(default)]
    pub tree: String,
    pub repository: Text<ResticLocation>,
    /// The control plane on whose own disk the repository is. `None` if it outlasts every host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The size of the files with their holes, which restic fills.
    pub bytes: u64,
}
