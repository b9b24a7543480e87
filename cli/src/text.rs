//! Reads files and standard input, as bytes or as text in any encoding that [`decode`] knows.

use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

static IS_STDIN_CONSUMED: AtomicBool = AtomicBool::new(false);

/// Whether standard input has been read as a file.
pub(crate) fn is_stdin_consumed() -> bool {
    IS_STDIN_CONSUMED.load(Ordering::Relaxed)
}

/// Reads a text file; `-` is standard input.
pub(crate) fn read(path: &Path) -> Result<String> {
    let source = if path == Path::new("-") { "STDIN".into() } else { path.to_string_lossy() };
    decode(&bytes(path)?, &source)
}

/// Decodes a file's content. An error names `source` and the line.
pub(crate) fn decode(bytes: &[u8], source: &str) -> Result<String> {
    input::decode(bytes).map_err(|error| anyhow::anyhow!("error reading {source}: {error}"))
}

/// Reads a file as it is; `-` is standard input.
pub(crate) fn bytes(path: &Path) -> Result<Vec<u8>> {
    if path != Path::new("-") {
        return std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    }
    ensure!(
        !IS_STDIN_CONSUMED.swap(true, Ordering::Relaxed),
        "standard input cannot be used for multiple arguments"
    );
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
    Ok(bytes)
}
