//! The archives with volumes on this host: those in the backup directory, and the mirrored ones below it. All functions
//! block.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use tracing::{info, warn};
use wladm_host::files;
use wladm_host::node::host::Host;

use super::index::{self, Index};
use super::retention::Retention;
use crate::backups::archive::Archive;
use crate::backups::catalog::{self, Name};
use crate::backups::encryption::Identities;
use crate::backups::volume_data::verified_entries;

/// Hosts may share the backup directory, so each has its own subdirectory for the archives that it fetches.
const MIRROR_PREFIX: &str = "mirror-";
/// An index is written just before its archive gets its name. One that is still alone after this time has lost it.
const ORPHANED_AFTER: Duration = Duration::from_hours(1);

pub(super) struct LocalArchive {
    pub name: Name,
    pub path: PathBuf,
    /// `None` if the index is missing or unreadable, or describes a file of another size.
    pub index: Option<Index>,
}

impl LocalArchive {
    fn read(name: Name, directory: &Path) -> Self {
        let path = directory.join(name.to_string());
        let fits = |index: &Index| path.metadata().is_ok_and(|file| file.len() == index.bytes);
        Self { index: Index::read(&path).ok().flatten().filter(fits), name, path }
    }
}

/// The backup directory, and all mirrors in it.
pub(crate) fn directories(host: &Host) -> Vec<PathBuf> {
    let top = catalog::directory(host);
    let mut entries = files::entries(&top);
    entries.retain(|(name, path)| name.starts_with(MIRROR_PREFIX) && path.is_dir());
    [top].into_iter().chain(entries.into_iter().map(|(_, path)| path)).collect()
}

/// Where this host keeps the archives that it has fetched.
pub(super) fn mirror(host: &Host) -> PathBuf {
    catalog::directory(host).join(format!("{MIRROR_PREFIX}{}", catalog::writer(host)))
}

/// The archives of this cluster's history that have an index, whoever wrote them.
pub(super) fn indexed(host: &Host) -> Result<Vec<LocalArchive>> {
    let cluster_id = catalog::cluster_id(&host.keys()?);
    let ancestry = catalog::ancestry(host);

    let mut archives = all(host)?;
    archives.retain(|LocalArchive { name, index, .. }| {
        name.is_of_history(&ancestry) && index.as_ref().is_some_and(|index| index.cluster_id == cluster_id)
    });
    Ok(archives)
}

/// Gives an index to the unencrypted archives of earlier releases. Each is read once, and then added to `tried`.
pub(crate) fn add_indexes(host: &Host, tried: &mut BTreeSet<PathBuf>) -> Result<()> {
    for LocalArchive { name, path, .. } in all(host)? {
        if name.cluster_id.is_some() || index::path(&path).exists() || !tried.insert(path.clone()) {
            continue;
        }

        let archive = Archive::open(&path, Identities::default());
        if let Err(error) =
            archive.and_then(|archive| Index::of(&archive, &verified_entries(&archive)?)?.write(&path))
        {
            warn!("cannot index an archive: {error:#}");
        }
    }
    Ok(())
}

/// Deletes the expired ones of the scheduled archives that this host has written or fetched, except `spared`.
pub(crate) fn prune(host: &Host, retention: &Retention, spared: Option<&Name>) -> Result<()> {
    let top = catalog::directory(host);
    let own = catalog::scheduled(host)?.into_iter().filter(Name::has_volumes);
    let mut series = Vec::from_iter(own.map(|name| LocalArchive::read(name, &top)));

    // An earlier cluster on this host may have left archives in the mirror.
    let mirror = mirror(host);
    series.extend(indexed(host)?.into_iter().filter(|archive| archive.path.starts_with(&mirror)));

    let kept = retention.kept(series.iter().map(|archive| (&archive.name, archive.index.as_ref())));
    for LocalArchive { name, path, .. } in &series {
        if !kept.contains(name) && spared != Some(name) {
            files::remove(path)?;
            files::remove(&index::path(path))?;
            info!(path = %path.display(), "deleted an expired backup");
        }
    }
    [top, mirror].iter().try_for_each(|directory| remove_orphaned_indexes(directory))
}

/// The names of all archives with volumes, with or without an index.
pub(super) fn names(host: &Host) -> Result<Vec<Name>> {
    Ok(all(host)?.into_iter().map(|archive| archive.name).collect())
}

fn all(host: &Host) -> Result<Vec<LocalArchive>> {
    let mut archives = Vec::new();
    for directory in directories(host) {
        let files = catalog::archives(&directory)?;
        let names = files.iter().filter_map(|file| Name::parse(file)).filter(Name::has_volumes);
        archives.extend(names.map(|name| LocalArchive::read(name, &directory)));
    }
    Ok(archives)
}

/// Removes the indexes of archives that an administrator has deleted or renamed.
fn remove_orphaned_indexes(directory: &Path) -> Result<()> {
    for (file, path) in files::entries(directory) {
        let archive = file.strip_prefix('.').and_then(|file| file.strip_suffix(index::SUFFIX));
        let is_old =
            || path.metadata().ok()?.modified().ok()?.elapsed().ok().filter(|age| *age > ORPHANED_AFTER);
        if archive.is_some_and(|name| catalog::is_archive(name) && !directory.join(name).exists())
            && is_old().is_some()
        {
            files::remove(&path)?;
        }
    }
    Ok(())
}
