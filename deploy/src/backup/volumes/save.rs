//! Writes the sections of all volumes. A node's failure is recorded in its section; only this host's ends the backup.

use std::fs::File;
use std::io::{Read, Write};

use anyhow::{Result, anyhow};
use client::{ListOptions, Target};
use k8s_openapi::api::core::v1::PersistentVolume;

use super::Outcome;
use super::transfer::{Request, Transfers, response};
use super::tree::Stats;
use super::volume::Volume;
use super::wire::{CHUNK_BYTES, ChunkReader, ChunkWriter, write_line};
use crate::backup::space;
use crate::health::backups::printable;

/// Fetches the volumes, one at a time, into `out`, which ends in `file`. Blocks.
pub(in crate::backup) fn save_all(mut transfers: Transfers, out: &mut dyn Write, file: &File) -> Result<()> {
    let (target, options) = (Target::of::<PersistentVolume>(), ListOptions::default());
    let page = transfers.runtime.block_on(transfers.client.list(&target, &options))?;
    let mut volumes: Vec<Volume> =
        page.items.iter().map(|json| client::decode(json)).collect::<Result<_, _>>()?;
    volumes.retain(|volume| !volume.is_being_reclaimed());
    volumes.sort_by_cached_key(Volume::label);
    for volume in volumes {
        write_line(out, &volume)?;
        let mut chunks = ChunkWriter(out);
        let outcome = match volume
            .node()
            .map(|node| fetch(&mut transfers, node, &volume, &mut chunks, file))
            .transpose()?
        {
            None => Outcome::Foreign,
            Some(Ok(stats)) => Outcome::Saved(stats),
            Some(Err(error)) => Outcome::Failed(printable(&format!("{error:#}"))),
        };
        chunks.finish()?;
        write_line(out, &outcome)?;
    }
    write_line(out, &None::<Volume>)
}

/// The outer error is this host's, and the inner one the node's.
fn fetch(
    transfers: &mut Transfers,
    node: &str,
    volume: &Volume,
    out: &mut dyn Write,
    file: &File,
) -> Result<Result<Stats>> {
    let mut connection = match transfers.request(node, &Request::Save(volume.clone())) {
        Ok(connection) => connection,
        Err(error) => return Ok(Err(error)),
    };
    let (mut data, mut buffer) = (ChunkReader::new(&mut connection), Vec::with_capacity(CHUNK_BYTES));
    // Half of the space stays for the other volumes.
    let (budget, start) = (space::spare_and_reserve(file)?.0 / 2, file.metadata()?.len());
    loop {
        if u128::from(file.metadata()?.len().saturating_sub(start)) > budget {
            return Ok(Err(anyhow!(
                "it needs more than {} MiB, half of the backup directory's free space",
                budget >> 20
            )));
        }
        buffer.clear();
        match data.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut buffer) {
            Ok(0) => return Ok(response(&mut connection)),
            Ok(_) => space::ensure_reserve(file).and_then(|()| out.write_all(&buffer))?,
            Err(error) => return Ok(Err(error.into())),
        }
    }
}
