//! The archive's framing: the line `windlass-backup VERSION`, one gzip stream of a line of JSON and the store's
//! snapshot, in version 2 the volumes, and the SHA-256 of all that.

use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

const TAG: &str = "windlass-backup ";
/// Also covers the formats of the record and the keys in the manifest.
pub(crate) const VERSION: u64 = 2;
/// Earlier releases can restore an archive without volumes.
const VERSION_WITHOUT_VOLUMES: u64 = 1;
const SNAPSHOT_TAG: &[u8; 6] = b"wlsnap";
/// Bytes of a SHA-256.
const CHECKSUM_BYTES: usize = 32;
const MAX_FIRST_LINE: u64 = 64;
const MAX_MANIFEST: u64 = 16 << 20;
/// The context of a read error, which is how an encrypted archive shows damage.
const UNREADABLE: &str = "the archive is damaged or incomplete";

/// The decompressed manifest and snapshot. After their end, the innermost reader is at the volumes.
pub(crate) type Body<R> = BufReader<GzDecoder<BufReader<R>>>;

/// Writes an archive with this line of JSON. `fill` supplies the snapshot.
pub(crate) fn write(
    out: impl Write,
    manifest: &str,
    fill: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    write_version(VERSION_WITHOUT_VOLUMES, out, manifest, fill, |_| Ok(()))
}

/// As [`write`], followed by what `append` supplies.
pub(crate) fn write_version(
    version: u64,
    out: impl Write,
    manifest: &str,
    fill: impl FnOnce(&mut dyn Write) -> Result<()>,
    append: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    let mut hashing = HashingWriter { out, sum: Sha256::new() };
    writeln!(hashing, "{TAG}{version}")?;
    // Level 1 expands incompressible data.
    let mut body = GzEncoder::new(hashing, Compression::new(2));
    writeln!(body, "{manifest}")?;
    fill(&mut body)?;
    let mut hashing = body.finish()?;
    append(&mut hashing)?;
    Ok(hashing.out.write_all(&hashing.sum.finalize())?)
}

/// Checks the version and the checksum of the whole archive, and returns that checksum.
pub(crate) fn check(mut file: impl Read + Seek) -> Result<Vec<u8>> {
    // The version comes first: a newer one may have another checksum.
    body(&mut file)?;
    file.rewind()?;
    trailing_sum(file)
        .context(UNREADABLE)?
        .context("the archive is damaged or incomplete: its checksum does not match")
}

/// Returns the manifest's line, and a reader of the snapshot that follows it.
pub(crate) fn open<R: Read + Seek>(file: R) -> Result<(Vec<u8>, Body<R>)> {
    let (mut body, mut line) = (body(file)?, Vec::new());
    body.by_ref().take(MAX_MANIFEST).read_until(b'\n', &mut line).context("the archive is damaged")?;
    Ok((line, body))
}

/// Checks the snapshot's tag and its own checksum.
pub(crate) fn check_snapshot(mut snapshot: impl Read) -> Result<()> {
    let mut tag = Vec::new();
    snapshot.by_ref().take(SNAPSHOT_TAG.len() as u64).read_to_end(&mut tag)?;
    ensure!(tag == SNAPSHOT_TAG, "its snapshot is not one of windlass-store");
    trailing_sum(tag.chain(snapshot))?.context("its snapshot is damaged: the checksum does not match")?;
    Ok(())
}

/// Checks the first line, and decompresses what follows.
fn body<R: Read + Seek>(mut file: R) -> Result<Body<R>> {
    file.rewind()?;
    let (mut reader, mut line) = (BufReader::new(file), Vec::new());
    reader.by_ref().take(MAX_FIRST_LINE).read_until(b'\n', &mut line).context(UNREADABLE)?;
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

/// The last bytes, if they are the SHA-256 of those before them.
fn trailing_sum(mut reader: impl Read) -> io::Result<Option<Vec<u8>>> {
    let (mut sum, mut tail) = (Sha256::new(), Vec::new());
    while reader.by_ref().take(64 << 10).read_to_end(&mut tail)? > 0 {
        let content = tail.len().saturating_sub(CHECKSUM_BYTES);
        sum.update(&tail[..content]);
        tail.drain(..content);
    }
    Ok((sum.finalize()[..] == tail[..]).then_some(tail))
}

pub struct HashingWriter<W> {
    pub out: W,
    pub sum: Sha256,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
