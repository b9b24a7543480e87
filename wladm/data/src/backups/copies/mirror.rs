//! Copies an archive from one control plane to another, as it is. All functions block.
//!
//! The host that wants the archive listens, and invites the holder as for a volume. The holder's agent sends only to a
//! server with an API server's certificate, so no worker can obtain an archive.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use tracing::info;
use wladm_host::files;
use wladm_host::node::data_links;
use wladm_host::node::host::Host;

use super::index::Index;
use super::local;
use crate::backups::catalog::Name;
use crate::reserve::Reserve;
use crate::volumes::transfer::wire::{CHUNK_BYTES, read_line, write_line};
use crate::volumes::transfer::{self, Connection, MAX_TRANSFER_TIME, Transfers, respond, response};

/// The Node annotation that invites a control plane to send an archive.
pub const INVITATION: &str = "windlass.dev/archive-transfer";
/// The file in the mirror that is being received.
const INCOMING: &str = ".incoming";
/// Other writers use the disk too, so its space is checked again after this many bytes.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// Sends the archive that the inviting control plane names.
pub fn serve(host: &Host, invitation: &str) -> Result<()> {
    send(host, &mut transfer::dial(host, invitation)?)
}

/// Has the control plane `node` send an archive, and appends that to `file`.
pub(crate) fn fetch(transfers: &Transfers, node: &str, name: &Name, file: &File) -> Result<()> {
    let mut connection = transfers.open(node, INVITATION, MAX_TRANSFER_TIME)?;
    receive(&mut connection, name, file, &Reserve::of(&transfers.host)?)
}

/// Adds an archive to this host's mirror, if the disk has room. `fill` supplies its bytes.
pub(crate) fn store(
    host: &Host,
    name: &Name,
    index: &Index,
    fill: impl FnOnce(&File) -> Result<()>,
) -> Result<()> {
    let directory = local::mirror(host);
    let incoming = directory.join(INCOMING);
    let write = || {
        data_links::ensure_present(host)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&incoming)?;
        Reserve::of(host)?.ensure(&file, index.bytes, 1)?;

        fill(&file)?;
        ensure!(file.metadata()?.len() == index.bytes, "its size differs from that in its index");
        file.sync_all()?;

        // The index comes first, or a crash could leave an archive of unknown contents.
        let path = directory.join(name.to_string());
        index.write(&path)?;
        fs::rename(&incoming, path)?;
        directory.ancestors().take(2).try_for_each(|directory| Ok(File::open(directory)?.sync_all()?))
    };

    let written = write().with_context(|| format!("cannot copy {name} to {}", directory.display()));
    written.and(discard_incoming(host))
}

/// Removes what an interrupted [`store`] has left.
pub(crate) fn discard_incoming(host: &Host) -> Result<()> {
    files::remove(&local::mirror(host).join(INCOMING)).map(drop)
}

/// Where this host has an archive of its cluster.
pub(crate) fn find(host: &Host, name: &str) -> Result<PathBuf> {
    let found = local::indexed(host)?.into_iter().find(|archive| archive.name.to_string() == name);
    Ok(found.with_context(|| format!("{} no longer has it", host.machine.name))?.path)
}

/// Reads an archive's name, and responds with its size and then its bytes.
pub(super) fn send(host: &Host, connection: &mut Connection) -> Result<()> {
    let name: String = read_line(connection)?;
    let file = match find(host, &name).and_then(|path| Ok(File::open(path)?)) {
        Ok(file) => file,
        Err(error) => return respond(connection, Err(error)),
    };

    let bytes = respond(connection, Ok(file.metadata()?.len()))?;
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, connection.get_mut());
    io::copy(&mut file.take(bytes), &mut out)?;
    out.flush()?;
    info!(name, bytes, "sent an archive to another control plane");
    Ok(())
}

pub(super) fn receive(
    connection: &mut Connection,
    name: &Name,
    file: &File,
    reserve: &Reserve,
) -> Result<()> {
    write_line(connection.get_mut(), &name.to_string())?;
    connection.get_mut().flush()?;

    let mut remaining: u64 = response(connection)?;
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, file);
    while remaining > 0 {
        reserve.ensure(file, remaining, 0)?;
        let copied = io::copy(&mut connection.take(remaining.min(SPACE_CHECK_BYTES)), &mut out)?;
        ensure!(copied > 0, "the archive ends early");
        remaining -= copied;
    }
    Ok(out.flush()?)
}
