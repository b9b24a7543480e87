//! How archives are named, in the backup directory and in a bucket, and which ones retention removes.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::pki::keys::Keys;
use wladm_host::store::history::{Ancestry, LocalHistory};

use super::archive;

/// The reason of the archives that the agent writes and removes.
pub(crate) const SCHEDULED: &str = "scheduled";
/// Appended to the reason of an archive with all local volumes, except any that their own contents or size kept out.
pub(crate) const VOLUMES: &str = "-volumes";
/// Appended to the reason of an archive that lacks local volumes for another reason, such as a node that is down.
pub(crate) const INCOMPLETE: &str = "-incomplete";
/// Separates a writer's name from the time of its cluster's last restore on a fresh host.
const RESTORED: &str = "-restored-";
const PLAIN: &str = ".backup";
const ENCRYPTED: &str = ".backup.age";
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";
/// Begins the name of the file of [`record_order`], in the backup directory.
const ORDER_PREFIX: &str = ".order";

/// `CLUSTER_NODE_TIME_REASON.backup`, or `CLUSTER_NODE_TIME_REASON.ID.backup.age`. DNS names have no underscore, so
/// hosts can share a directory. Sorts by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub created: Timestamp,
    cluster: String,
    node: String,
    pub reason: String,
    /// Present if the archive is encrypted, as retention then cannot read whose it is.
    pub cluster_id: Option<String>,
}

impl Name {
    /// The name of a new archive of `host`.
    pub(crate) fn new(host: &Host, created: Timestamp, reason: &str) -> Result<Self> {
        let config = &host.cluster.config;
        Ok(Self {
            created,
            cluster: config.name.clone(),
            node: writer(host),
            reason: reason.replace(|one: char| !one.is_ascii_alphanumeric(), "-"),
            cluster_id: if config.backup.recipients.is_empty() {
                None
            } else {
                Some(cluster_id(&host.keys()?))
            },
        })
    }

    /// Parses a file name, unless wladm would not have written it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (stem, id) = match text.strip_suffix(ENCRYPTED) {
            Some(rest) => rest.rsplit_once('.').map(|(stem, id)| (stem, Some(id.to_owned())))?,
            None => (text.strip_suffix(PLAIN)?, None),
        };
        let [cluster, node, time, reason] =
            Vec::from_iter(stem.split('_').map(str::to_owned)).try_into().ok()?;
        let created = TimeZone::UTC.to_timestamp(DateTime::strptime(TIME, time).ok()?).ok()?;
        Some(Self { created, cluster, node, reason, cluster_id: id })
            .filter(|name| name.to_string() == text && !text.contains('/'))
    }

    /// Whether the archive was written with volumes, even if it lacks some.
    pub(crate) fn has_volumes(&self) -> bool {
        self.reason.ends_with(VOLUMES) || self.reason.ends_with(INCOMPLETE)
    }

    /// The [`writer`] of the archive.
    pub(crate) fn writer(&self) -> &str {
        &self.node
    }

    /// Whether one host wrote both archives of one cluster, by the same schedule.
    pub(crate) fn is_in_series_of(&self, other: &Self) -> bool {
        let series =
            |name: &Self| (name.cluster.clone(), name.node.clone(), name.reason.replace(INCOMPLETE, VOLUMES));
        series(self) == series(other)
    }

    /// Whether the archive is in the past of a cluster with this ancestry. A rehearsal's archives have the real
    /// cluster's ID and volume names, but not its data.
    pub(crate) fn is_of_history(&self, ancestry: &Ancestry) -> bool {
        ancestry.includes(self.fresh_start(), self.created)
    }

    /// When the writer's cluster was last restored on a fresh host, in seconds.
    pub(crate) fn fresh_start(&self) -> Option<i64> {
        let suffix = self.node.rsplit_once(RESTORED).map(|(_, hex)| hex).filter(|hex| hex.len() == 8)?;
        i64::from_str_radix(suffix, 16).ok()
    }

    /// Where `host` keeps this archive.
    pub(crate) fn path(&self, host: &Host) -> PathBuf {
        directory(host).join(self.to_string())
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}_{}_{}_{}", self.cluster, self.node, self.created.strftime(TIME), self.reason)?;
        match &self.cluster_id {
            Some(id) => write!(formatter, ".{id}{ENCRYPTED}"),
            None => formatter.write_str(PLAIN),
        }
    }
}

/// Where `host` keeps its archives.
pub fn directory(host: &Host) -> PathBuf {
    host.path(&host.cluster.config.backup.directory)
}

/// Whether a file name has an archive's extension.
pub fn is_archive(name: &str) -> bool {
    name.ends_with(PLAIN) || name.ends_with(ENCRYPTED)
}

/// The names of the archives in `directory`.
pub(crate) fn archives(directory: &Path) -> Result<Vec<String>> {
    let names = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect()),
    };
    let names: Vec<_> = names.with_context(|| format!("cannot read {}", directory.display()))?;
    Ok(names.into_iter().filter_map(|name| name.into_string().ok()).filter(|name| is_archive(name)).collect())
}

/// The scheduled archives that `host` wrote of this cluster, in the order of writing. One that was renamed, or whose
/// manifest cannot be read, is not among them.
pub(crate) fn scheduled(host: &Host) -> Result<Vec<Name>> {
    // An earlier cluster on this host may have had the same name, and its archives may be all that is left of it.
    let own = cluster_id(&host.keys()?);
    let writer = writer(host);
    let is_own = |name: &Name| {
        let from_manifest = || Some(cluster_id(&archive::manifest(&name.path(host)).ok()?.keys));
        name.cluster == host.cluster.config.name
            && name.node == writer
            && name.reason.starts_with(SCHEDULED)
            && name.cluster_id.clone().or_else(from_manifest).is_some_and(|id| id == own)
    };
    let mut all = Vec::from_iter(
        archives(&directory(host))?.iter().filter_map(|name| Name::parse(name)).filter(is_own),
    );

    // An archive that the file lacks was written after it.
    let order = fs::read_to_string(order_file(host)).unwrap_or_default();
    let position = |name: &str| order.lines().position(|line| line == name).unwrap_or(usize::MAX);
    all.sort_by_cached_key(|name| (position(&name.to_string()), name.clone()));
    Ok(all)
}

/// Makes `next`, which is about to be written, the last of the [`scheduled`] archives. A file lists the earlier ones for
/// as long as a wrong clock has left their dates out of order.
pub(super) fn record_order(host: &Host, next: &Name) -> Result<()> {
    let names = scheduled(host)?;
    if names.iter().chain([next]).is_sorted() {
        return files::remove(&order_file(host)).map(drop);
    }

    let lines = Vec::from_iter(names.iter().map(Name::to_string));
    files::write_secret(&order_file(host), lines.join("\n")).map(drop)
}

fn order_file(host: &Host) -> PathBuf {
    directory(host).join(format!("{ORDER_PREFIX}_{}_{}", host.cluster.config.name, writer(host)))
}

/// The archives in the series of `verified` that have `keep` newer ones. `names` begin with the oldest, and `verified`
/// counts as the newest. Archives with volumes have a retention of their own.
pub(crate) fn expired(mut names: Vec<Name>, verified: &Name, keep: usize) -> Vec<Name> {
    names.retain(|name| name != verified && name.is_in_series_of(verified));
    names.truncate((names.len() + 1).saturating_sub(keep));
    names
}

/// Removes the [`expired`] archives of the state from the backup directory.
pub(crate) fn prune(host: &Host, verified: &Name, keep: usize) -> Result<()> {
    expired(scheduled(host)?, verified, keep)
        .iter()
        .try_for_each(|name| files::remove(&name.path(host)).map(drop))
}

/// The NODE of an archive's name. A rehearsal has the real cluster's keys and bucket, and perhaps its node's name, so a
/// restore on a fresh host starts a new series. Neither side then prunes or displaces the other's archives.
pub(crate) fn writer(host: &Host) -> String {
    let name = &host.machine.name;
    match LocalHistory::find(host).map(|local| local?.lineage.fresh_start) {
        Ok(None) => name.clone(),
        Ok(Some(time)) => format!("{name}{RESTORED}{:x}", time.as_second()),
        Err(_) => format!("{name}-unknown-history"),
    }
}

/// The restores on fresh hosts that have led to this cluster.
pub(crate) fn ancestry(host: &Host) -> Ancestry {
    LocalHistory::find(host).ok().flatten().unwrap_or_default().lineage.ancestry()
}

/// Distinguishes clusters of the same name.
pub(crate) fn cluster_id(keys: &Keys) -> String {
    keys.cluster_id().chars().take(8).collect()
}
