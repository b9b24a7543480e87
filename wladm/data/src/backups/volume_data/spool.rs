//! One volume's verified tree, in a file without a name beside the archive. It is encrypted if the archive is.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use anyhow::{Result, anyhow};
use wladm_host::config::BackupConfig;

use super::fetch::{Cause, Unsaved};
use crate::backups::encryption::{self, Identities};
use crate::reserve::Reserve;
use crate::space;
use crate::volumes::transfer::tree::{self, Stats};
use crate::volumes::transfer::wire::CHUNK_BYTES;

pub(super) struct Spool {
    file: File,
    identities: Identities,
}

/// Copies what is read from `input` to `out`.
struct Tee<'a> {
    input: &'a mut dyn Read,
    out: &'a mut dyn Write,
    has_room: &'a mut dyn FnMut(u64) -> bool,
    /// Why the reading was ended, if not by `input`.
    stop: Option<Stop>,
}

enum Stop {
    Full,
    Failed(io::Error),
}

impl Spool {
    /// Reads a tree of at most `limit` bytes. The outer error is this host's. Blocks.
    pub(super) fn fill(
        directory: &Path,
        config: &BackupConfig,
        reserve: &Reserve,
        limit: u64,
        input: &mut dyn Read,
    ) -> Result<Result<(Self, Stats), Unsaved>> {
        let file = tempfile::tempfile_in(directory)?;
        let mut written = 0;
        let mut has_room = |bytes| {
            written += bytes;
            written <= limit && reserve.ensure(&file, bytes, 0).is_ok()
        };

        let mut verified = Ok(Stats::default());
        let mut buffered = BufWriter::with_capacity(CHUNK_BYTES, &file);
        let identities = encryption::write(&mut buffered, config, |out| {
            let mut tee = Tee { input, out, has_room: &mut has_room, stop: None };
            verified = match (tree::verify(&mut tee), tee.stop) {
                (_, Some(Stop::Failed(error))) => return Err(error.into()),
                (_, Some(Stop::Full)) => Err(too_large(limit)),
                (result, None) => result.map_err(unreadable),
            };
            Ok(())
        })?;
        buffered.flush()?;
        drop(buffered);

        Ok(verified.map(|stats| (Self { file, identities }, stats)))
    }

    /// Passes the tree's stream to `write`, and frees its space. Blocks.
    pub(super) fn drain(self, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> Result<()> {
        let mut input = BufReader::with_capacity(CHUNK_BYTES, self.identities.open(&self.file)?);
        loop {
            let data = input.fill_buf()?;
            if data.is_empty() {
                return Ok(());
            }

            write(data)?;
            let count = data.len();
            input.consume(count);
        }
    }
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        let stop = match (self.has_room)(count as u64) {
            true => self.out.write_all(&buffer[..count]).err().map(Stop::Failed),
            false => Some(Stop::Full),
        };

        self.stop = self.stop.take().or(stop);
        if self.stop.is_some() { Err(io::Error::other("the copy was ended")) } else { Ok(count) }
    }
}

fn too_large(limit: u64) -> Unsaved {
    let error = anyhow!(
        "it needs more than {}, its share of the backup directory: add space there, or keep fewer archives",
        space::display(limit)
    );
    Unsaved { cause: Cause::Share, error }
}

fn unreadable(error: anyhow::Error) -> Unsaved {
    Unsaved { cause: Cause::Node, error: error.context("the node sent data that cannot be restored") }
}
