//! An import's transfer. A control plane sends a tar stream to a node, whose agent unpacks it beside the volume and
//! reads it back. Only on the control plane's word does it then become the volume's data.
//!
//! | the control plane sends | the agent responds with a `Status`, or at any time with an error |
//! |---|---|
//! | the request | `Accepted` |
//! | the stream, in chunks | `Progress` while it works, and then `Verified` |
//! | `Commit` | `Installed` |

mod listing;
mod receive;
mod source;
#[cfg(test)]
mod tests;
mod upload;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use self::listing::Listing;
pub use self::listing::LoneDirectory;
pub(crate) use self::receive::serve;
pub use self::source::Source;
pub use self::upload::Upload;
use super::demand::Demand;
use super::model::Volume;
use super::transfer::tree::{Digest, Stats};

/// An agent rejects a field that it does not know, so that it ignores no later release's flag.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ImportRequest {
    volume: Volume,
    existing: Existing,
    /// Has the size of a directory. That of an archive is unknown.
    demand: Demand,
    strip_components: usize,
}

/// What the volume has before an import, and so what the import may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Existing {
    Nothing,
    EmptyDirectory,
    /// It is set aside.
    Data,
}

/// What a node has unpacked and verified. Its texts are the node's word.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub digest: Digest,
    pub listing: Listing,
    pub warnings: Vec<String>,
    has_rounded_times: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Status {
    Accepted,
    /// What is unpacked so far. The agent sends it to learn that the command has ended, as the write then fails.
    Progress(Stats),
    Verified(Report),
    /// With the directory that has the earlier data.
    Installed(Option<PathBuf>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Order {
    Commit,
}
