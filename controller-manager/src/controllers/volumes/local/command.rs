//! Commands to a kubelet and its responses, which travel as annotations of its Node.

use std::path::{Component, Path};

use api::local_volume::ORDER_PREFIX;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use crate::annotations;

const MALFORMED: Command<'static> = Command::Failed("the Node's annotation for the volume is malformed");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    Create,
    /// The directory was created at this path.
    Created(&'a str),
    Grow,
    /// The volume now has at least this many bytes.
    Grown(i64),
    Delete,
    /// Deletes the directory only if it is empty. A kubelet of 0.2.0 ignores this, whereas its `delete` erases data.
    DeleteIfEmpty {
        sent: Timestamp,
    },
    Deleted,
    /// The command failed, for this reason.
    Failed(&'a str),
}

impl<'a> Command<'a> {
    pub(super) fn read(node: &'a Node, volume: &str) -> Option<Self> {
        let text = annotations::get(node, &annotation(volume))?;
        Some(match text.split_once(':').unwrap_or((text, "")) {
            ("create" | "create-shared", _) => Self::Create,
            ("grow", _) => Self::Grow,
            ("grown", bytes) => bytes.parse().map_or(MALFORMED, Self::Grown),
            ("delete" | "delete-shared", "") => Self::Delete,
            // Never `MALFORMED`, which may be retried as `delete`.
            ("delete-if-empty", sent) => Self::DeleteIfEmpty { sent: sent.parse().unwrap_or_default() },
            ("deleted", "") => Self::Deleted,
            ("created", path) if is_directory_of(Path::new(path), volume) => Self::Created(path),
            ("failed", why) => Self::Failed(why),
            _ => MALFORMED,
        })
    }
}

fn is_directory_of(path: &Path, volume: &str) -> bool {
    path.is_absolute() && path.ends_with(volume) && path.components().all(|part| part != Component::ParentDir)
}

/// The name of the annotation for a volume.
pub(super) fn annotation(volume: &str) -> String {
    format!("{ORDER_PREFIX}{volume}")
}

/// The volumes for which the node has a command or a response.
pub(super) fn volumes(node: &Node) -> impl Iterator<Item = &str> {
    let names =
        node.metadata.annotations.iter().flatten().filter_map(|(key, _)| key.strip_prefix(ORDER_PREFIX));
    names.filter(|name| name.starts_with(super::volume::NAME_PREFIX))
}
