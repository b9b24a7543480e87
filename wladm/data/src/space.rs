//! Keeps copies of volumes from filling a disk that the store or pods need.

use std::fs::File;
use std::io;

use nix::sys::statvfs::fstatvfs;

/// A tenth of a filesystem stays free, but at most this.
const MAX_RESERVED_BYTES: u64 = 4 << 30;

/// The bytes that the filesystem of `file` has beyond its reserve, and that reserve.
pub(crate) fn spare_and_reserve(file: &File) -> io::Result<(u128, u128)> {
    let stats = fstatvfs(file)?;
    let bytes = |blocks: u128| blocks * u128::from(stats.fragment_size());
    let reserve = (bytes(stats.blocks().into()) / 10).min(MAX_RESERVED_BYTES.into());
    Ok((bytes(stats.blocks_available().into()).saturating_sub(reserve), reserve))
}

/// Fails if the filesystem of `file` has only its reserve left.
pub(crate) fn ensure_reserve(file: &File) -> io::Result<()> {
    if let (0, reserve) = spare_and_reserve(file)? {
        let message = format!("the disk is nearly full: {} MiB must stay free", reserve >> 20);
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(())
}

/// Formats a size in bytes.
pub fn display(bytes: u64) -> String {
    match bytes {
        ..10_000_000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        _ => format!("{} MiB", bytes.div_ceil(1 << 20)),
    }
}
