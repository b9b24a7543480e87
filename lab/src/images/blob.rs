//! A range of an open file, so that a layer is read where it lies, and only if a node needs it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use wladm_host::command::spawn_error;

/// Images may be too large for a /tmp in memory.
pub(super) const SCRATCH: &str = "/var/tmp";
const MAX_JSON_BYTES: u64 = 16 << 20;
const DECOMPRESSORS: [(&[u8], &str); 3] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz")];

/// Reading consumes the range. Each clone has its own position.
#[derive(Clone, Debug)]
pub(super) struct Blob {
    pub file: Arc<File>,
    pub offset: u64,
    pub size: u64,
}

impl Blob {
    /// Opens a file, or reads a named pipe to its end.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if path.is_file() { Self::whole(file) } else { Self::spool(file) }
    }

    /// Copies a stream into a temporary file.
    pub(super) fn spool(mut input: impl Read) -> Result<Self> {
        let mut file = tempfile::tempfile_in(SCRATCH)?;
        io::copy(&mut input, &mut file).with_context(|| format!("cannot copy the image to {SCRATCH}"))?;
        Self::whole(file)
    }

    /// Runs a command on `input`, and keeps its output in a temporary file.
    pub(super) fn output_of(command: &mut Command, mut input: impl Read) -> Result<Self> {
        let binary = command.get_program().display().to_string();
        let file = tempfile::tempfile_in(SCRATCH)?;
        let child = command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| spawn_error(&binary, error))?;
        let written = io::copy(&mut input, &mut child.stdin.take().expect("it is piped"));
        let output = child.wait_with_output()?;
        ensure!(
            output.status.success(),
            "{binary} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        written?;
        Self::whole(file)
    }

    /// Returns the content without its compression, if it has any.
    pub(super) fn decompressed(&self) -> Result<Self> {
        let mut start = Vec::new();
        self.clone().take(8).read_to_end(&mut start)?;
        match DECOMPRESSORS.iter().find(|(magic, _)| start.starts_with(magic)) {
            Some((_, binary)) => Self::output_of(Command::new(binary).arg("-dc"), self.clone()),
            None => Ok(self.clone()),
        }
    }

    pub(super) fn text(&self) -> Result<String> {
        ensure!(self.size <= MAX_JSON_BYTES, "a JSON document has more than {MAX_JSON_BYTES} bytes");
        Ok(io::read_to_string(self.clone())?)
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        Ok(serde_json::from_str(&self.text()?)?)
    }

    fn whole(file: File) -> Result<Self> {
        Ok(Self { offset: 0, size: file.metadata()?.len(), file: Arc::new(file) })
    }
}

impl Read for Blob {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.size.min(buffer.len() as u64) as usize;
        let count = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        self.offset += count as u64;
        self.size -= count as u64;
        Ok(count)
    }
}
