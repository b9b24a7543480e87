//! The archive's format: the line `windlass-backup VERSION`, one gzip stream of a line of JSON and the store's
//! snapshot, and the SHA-256 of all that.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cluster::record::Cluster;
use crate::pki::keys::{CAS, Keys};

const TAG: &str = "windlass-backup ";
/// Also covers the formats of the record and the keys in the manifest.
const VERSION: u64 = 1;
const SNAPSHOT_TAG: &[u8; 6] = b"wlsnap";
/// Bytes of a SHA-256.
const SUM: usize = 32;
const LONGEST_FIRST_LINE: u64 = 64;
const LONGEST_MANIFEST: u64 = 16 << 20;

/// All that an archive holds besides the snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub created: Timestamp,
    pub reason: String,
    /// The control plane that wrote it.
    pub node: String,
    /// The version of wladm there.
    pub release: String,
    pub cluster: Cluster,
    pub keys: Keys,
}

/// An archive whose checksums, configuration and keys have been checked.
pub(super) struct Archive {
    pub path: PathBuf,
    pub manifest: Manifest,
    /// Tells it from other archives.
    pub sum: String,
    file: File,
}

/// Writes an archive. `fill` supplies the snapshot.
pub(super) fn write(
    out: impl Write,
    manifest: &Manifest,
    fill: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    let mut summed = Summed { out, sum: Sha256::new() };
    writeln!(summed, "{TAG}{VERSION}")?;
    let mut body = GzEncoder::new(summed, Compression::fast());
    writeln!(body, "{}", serde_json::to_string(manifest)?)?;
    fill(&mut body)?;
    let Summed { mut out, sum } = body.finish()?;
    Ok(out.write_all(&sum.finalize())?)
}

/// Reads the manifest alone, without checking the archive.
pub(super) fn manifest(path: &Path) -> Result<Manifest> {
    let read = || read_manifest(&mut body(&File::open(path)?)?);
    read().with_context(|| format!("cannot use {}", path.display()))
}

impl Archive {
    /// Reads all of the file.
    pub(super) fn open(path: &Path) -> Result<Self> {
        Self::check(path).with_context(|| format!("cannot use {}", path.display()))
    }

    /// The store's snapshot, from its beginning.
    pub(super) fn snapshot(&self) -> Result<impl Read> {
        let mut body = body(&self.file)?;
        body.skip_until(b'\n')?;
        Ok(body)
    }

    fn check(path: &Path) -> Result<Self> {
        ensure!(path.metadata()?.is_file(), "it is not a regular file");
        let mut file = File::open(path)?;
        // The version comes first: a newer one may have another checksum.
        body(&file)?;
        file.rewind()?;
        let sum = trailing_sum(&file)?
            .context("the archive is damaged or incomplete: its checksum does not match")?;

        let mut body = body(&file)?;
        let manifest = read_manifest(&mut body)?;
        manifest.cluster.config.validate().context("its configuration is invalid")?;
        CAS.iter().try_for_each(|name| manifest.keys.ca(name).map(drop))?;
        let mut tag = Vec::new();
        body.by_ref().take(SNAPSHOT_TAG.len() as u64).read_to_end(&mut tag)?;
        ensure!(tag == SNAPSHOT_TAG, "its snapshot is not one of windlass-store");
        trailing_sum(tag.chain(body))?.context("its snapshot is damaged: the checksum does not match")?;
        Ok(Self { path: path.to_owned(), manifest, sum, file })
    }
}

/// Checks the first line, and decompresses what follows.
fn body(mut file: &File) -> Result<impl BufRead> {
    file.rewind()?;
    let (mut reader, mut line) = (BufReader::new(file), Vec::new());
    reader.by_ref().take(LONGEST_FIRST_LINE).read_until(b'\n', &mut line)?;
    let version = String::from_utf8_lossy(&line).strip_prefix(TAG).and_then(|rest| rest.trim().parse().ok());
    let version: u64 =
        version.context("it is not an archive of `wladm backup`, or its beginning is damaged")?;
    ensure!(
        version <= VERSION,
        "backup format version {version} is newer than this wladm supports (version {VERSION}); \
         use the release that wrote it, or a later one"
    );
    Ok(BufReader::new(GzDecoder::new(reader)))
}

fn read_manifest(body: &mut impl BufRead) -> Result<Manifest> {
    let mut line = Vec::new();
    body.take(LONGEST_MANIFEST).read_until(b'\n', &mut line).context("the archive is damaged")?;
    serde_json::from_slice(&line).context("cannot read its manifest")
}

/// The last bytes in hexadecimal, if they are the SHA-256 of those before them.
fn trailing_sum(mut reader: impl Read) -> io::Result<Option<String>> {
    let (mut sum, mut tail) = (Sha256::new(), Vec::new());
    while reader.by_ref().take(64 << 10).read_to_end(&mut tail)? > 0 {
        let content = tail.len().saturating_sub(SUM);
        sum.update(&tail[..content]);
        tail.drain(..content);
    }
    Ok((sum.finalize()[..] == tail[..]).then(|| crate::text::hex(&tail)))
}

struct Summed<W> {
    out: W,
    sum: Sha256,
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
