//! Reads a snapshot back, as the stream that a node takes. All functions block.

use std::io::{self, BufWriter, PipeReader, Read, Write};
use std::thread::JoinHandle;

use anyhow::{Context, Result, anyhow, bail};
use jiff::Timestamp;
use wladm_host::config::ResticLocation;
use wladm_host::progress::{Progress, Timeout};

use super::workspace::Workspace;
use super::{ROOT, Repository, Secrets, Snapshot, limits};
use crate::backups::s3;
use crate::backups::volume_data::Entry;
use crate::reserve::Reserve;
use crate::volumes::transfer::Transfers;
use crate::volumes::transfer::tree::{self, Stats};

/// A restored snapshot as a [`tree`]. Dropping it frees the space.
pub(crate) struct Stream {
    pipe: PipeReader,
    packer: Option<JoinHandle<Result<()>>>,
    _workspace: Workspace,
}

/// Restores the snapshot that has the data of `entry` on this host's disk. `None` if the archive has the data itself.
pub(crate) fn fetch(transfers: &Transfers, entry: &Entry) -> Result<Option<Stream>> {
    let Transfers { host, client, runtime, .. } = transfers;
    let Some((snapshot, copy)) = entry.snapshot().zip(entry.copy()) else { return Ok(None) };
    let mut progress = Progress::new(Timeout { timeout: transfers.timeout.as_secs() });
    progress.show(&format!("Reading the snapshot {} of {}", snapshot.id, entry.volume().label()));
    let restore = |location: &ResticLocation| {
        let secrets = runtime.block_on(Secrets::read(client, location, s3::environment_credentials()?))?;
        Stream::restore(
            &Repository::new(host, location, &secrets)?,
            snapshot,
            entry.volume().name(),
            copy.stats,
        )
    };

    // The user may have moved the repository since.
    let configured = host.cluster.config.backup.restic.as_ref().map(|restic| &restic.repository);
    let locations =
        [&snapshot.repository].into_iter().chain(configured.filter(|other| **other != snapshot.repository));
    let mut errors = Vec::new();
    for location in locations {
        match restore(&location.0) {
            Ok(stream) => return Ok(Some(stream)),
            Err(error) => errors.push(format!("{}: {error:#}", location.0)),
        }
    }

    let holder = snapshot.host.as_ref().filter(|holder| **holder != host.machine.name);
    errors.extend(
        holder.map(|holder| format!("the repository is on the disk of {holder}, so run this command there")),
    );
    bail!("cannot read the snapshot {} from {}", snapshot.id, errors.join("; "))
}

impl Stream {
    pub(super) fn restore(
        repository: &Repository,
        snapshot: &Snapshot,
        volume: &str,
        stats: Stats,
    ) -> Result<Self> {
        let (all, unreadable) = repository.list_readable()?;
        let Some(listed) = all.iter().find(|listed| listed.is(snapshot, volume)) else {
            let altered = all.iter().find(|listed| listed.stems_from(snapshot, volume));
            let altered =
                altered.ok_or_else(|| unreadable.unwrap_or(anyhow!("the repository does not have it")))?;
            bail!(
                "a repair or rewrite has changed its files: choose another archive, or see what is left with `{}`",
                command!("restic restore {}", altered.id.get(..8).unwrap_or(&altered.id))
            );
        };

        let workspace = Workspace::new(&repository.host)?;
        let room = Reserve::of(&repository.host)?.ensure(&workspace.directory, snapshot.bytes, stats.files);
        room.context(
            "cannot unpack it on this host: use another control plane, or set backup.restic.workDirectory",
        )?;
        repository.restore(&listed.id, &workspace.path, snapshot.bytes)?;

        let root = workspace.path.join(ROOT);
        if snapshot.bytes > stats.bytes {
            limits::punch_holes(&root)?;
        }

        let (pipe, writer) = io::pipe()?;
        let packer = std::thread::Builder::new().spawn(move || {
            let mut out = BufWriter::new(writer);
            tree::pack(&root, Timestamp::now(), &mut out)?;
            Ok(out.flush()?)
        })?;
        Ok(Self { pipe, packer: Some(packer), _workspace: workspace })
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        if let Some(packer) = self.packer.take_if(|_| count == 0 && !buffer.is_empty()) {
            let packed = packer.join().map_err(|_| io::Error::other("a backup thread panicked"))?;
            packed.map_err(|error| io::Error::other(format!("{error:#}")))?;
        }
        Ok(count)
    }
}
