//! The encodings that transfers and archives share: lines of JSON, and chunked data of unknown length.

use std::io::{self, BufRead, ErrorKind, Read, Write};

use anyhow::{Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) const MAX_LINE_BYTES: u64 = 4 << 20;
/// The most that a writer puts in one chunk.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn write_line(out: &mut dyn Write, message: &impl Serialize) -> Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    ensure!(line.len() as u64 <= MAX_LINE_BYTES, "a record exceeds {MAX_LINE_BYTES} bytes");
    Ok(out.write_all(line.as_bytes())?)
}

pub(crate) fn read_line<T: DeserializeOwned>(input: &mut dyn BufRead) -> Result<T> {
    let mut line = Vec::new();
    input.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
    ensure!(line.ends_with(b"\n"), "a record is truncated or too long");
    Ok(serde_json::from_slice(&line)?)
}

/// Writes chunks: a big-endian 32-bit length and the data. The length 0 ends them.
pub(crate) struct ChunkWriter<'a>(pub &'a mut dyn Write);

impl ChunkWriter<'_> {
    pub(crate) fn finish(self) -> io::Result<()> {
        self.0.write_all(&[0; 4])
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let chunk = &data[..data.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            self.0.write_all(&[&(chunk.len() as u32).to_be_bytes(), chunk].concat())?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads what a [`ChunkWriter`] wrote. Input that ends before the last chunk is an error.
pub(crate) struct ChunkReader<'a> {
    input: &'a mut dyn Read,
    remaining: usize,
    is_done: bool,
}

impl<'a> ChunkReader<'a> {
    pub(crate) fn new(input: &'a mut dyn Read) -> Self {
        Self { input, remaining: 0, is_done: false }
    }

    /// Skips the unread chunks.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink()).map(drop)
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 && !self.is_done {
            let mut length = [0; 4];
            self.input.read_exact(&mut length)?;
            self.remaining = u32::from_be_bytes(length) as usize;
            self.is_done = self.remaining == 0;
        }
        let wanted = buffer.len().min(self.remaining);
        if wanted == 0 {
            return Ok(0);
        }
        let count = self.input.read(&mut buffer[..wanted])?;
        self.remaining -= count;
        if count == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(count) }
    }
}
