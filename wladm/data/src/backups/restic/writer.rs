//! Stores the volumes of one backup. All methods block.

use std::fs;
use std::io::Read;

use anyhow::{Context, Result};
use wladm_host::config::ResticLocation;
use wladm_host::node::mounts;
use wladm_host::text::Text;

use super::child::Watch;
use super::limits::{self, Size};
use super::workspace::Workspace;
use super::{ROOT, Repository, Secrets, Snapshot, Tags};
use crate::backups::catalog::{self, Name};
use crate::reserve::{GuardedReader, Reserve};
use crate::volumes::model::Volume;
use crate::volumes::transfer::Transfers;
use crate::volumes::transfer::tree::{self, Stats};

pub(crate) struct Writer {
    pub repository: Repository,
    archive: Name,
    cluster_id: String,
    reserve: Reserve,
}

/// A whole volume on this host's disk. Dropping it frees the space.
pub(crate) struct Unpacked {
    workspace: Workspace,
    size: Size,
    pub stats: Stats,
}

impl Writer {
    /// Fails if the repository cannot take a backup, so that no pod is paused in vain.
    pub(crate) fn open(transfers: &Transfers, location: &ResticLocation, archive: Name) -> Result<Self> {
        let secrets = transfers.runtime.block_on(Secrets::read(&transfers.client, location, None))?;
        Self::new(Repository::new(&transfers.host, location, &secrets)?, archive)
    }

    pub(super) fn new(repository: Repository, archive: Name) -> Result<Self> {
        repository.probe()?;

        let cluster_id = catalog::cluster_id(&repository.host.keys()?);
        let reserve = Reserve::of(&repository.host)?;
        Ok(Self { repository, archive, cluster_id, reserve })
    }

    /// Unpacks the tree that a node sends. The outer error is this host's.
    pub(crate) fn receive(&self, data: &mut dyn Read) -> Result<Result<Unpacked>> {
        let workspace = Workspace::new(&self.repository.host)?;
        let staging = workspace.path.join("staging");
        let root = workspace.path.join(ROOT);
        fs::create_dir(&staging)?;

        let mut unpack = || {
            let mut guarded =
                GuardedReader { input: data, reserve: &self.reserve, disk: &workspace.directory };
            let (unpacked, stats) = tree::unpack_counting(&mut guarded, &staging)?;
            fs::rename(unpacked, &root)?;
            process::remove_tree(&staging)?;

            // restic would read a huge sparse file for days, and could not restore it.
            let size = limits::measure(&root)?;
            let room = self.reserve.ensure(&workspace.directory, size.holes, 0);
            room.context("restic fills the holes of sparse files")?;
            anyhow::Ok((size, stats))
        };
        let unpacked =
            unpack().with_context(|| format!("cannot unpack it on {}", self.repository.host.machine.name));
        Ok(unpacked.map(|(size, stats)| Unpacked { workspace, size, stats }))
    }

    /// Makes the snapshot of a volume.
    pub(crate) fn store(
        &self,
        Unpacked { workspace, size, .. }: Unpacked,
        volume: &Volume,
        is_consistent: bool,
        watch: Watch<'_>,
    ) -> Result<Snapshot> {
        let repository = &self.repository;
        let tags = Tags {
            cluster_id: self.cluster_id.clone(),
            archive: self.archive.clone(),
            volume: volume.name().to_owned(),
            claim: volume.label(),
            is_consistent,
        };
        let is_local =
            matches!(&repository.location, ResticLocation::Directory(path) if !mounts::outlasts_host(path));

        let id = repository.back_up(&workspace.path, &tags, size.bytes, watch)?;
        Ok(Snapshot {
            tree: repository.tree(&id)?,
            id,
            repository: Text(repository.location.clone()),
            host: is_local.then(|| repository.host.machine.name.clone()),
            bytes: size.bytes,
        })
    }
}
