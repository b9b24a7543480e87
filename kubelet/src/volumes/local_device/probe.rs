//! Finds out what a block device holds. Upstream: `GetDiskFormat`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::error::io_error;
use crate::volumes::tools::{command, run};

/// Signatures lie within this distance of a device's ends. The farthest is LUKS2's second header, at 4 MiB.
const SIGNATURE_BYTES: u64 = 5 << 20;

/// What the signatures on a device say.
pub(super) enum Contents {
    /// The device is readable, and has no signature.
    Blank,
    /// A filesystem of this type, and nothing else.
    Filesystem(String),
    /// A list of signatures for the user, such as those of a partition table, LVM, RAID or two filesystems.
    Other(String),
}

/// Probes the device without writing to it. Blocks.
pub(super) fn contents(device: &Path) -> io::Result<Contents> {
    // wipefs lists nothing, and succeeds, if it cannot read. While the device is open, what was read stays cached.
    let mut file = File::open(device)?;
    read_ends(&mut file).map_err(|error| io_error("cannot read the device", error))?;

    // Unlike blkid, wipefs lists all signatures, including those with a bad checksum and a lone backup GPT.
    let listed =
        run(command("wipefs").args(["--no-act", "--noheadings", "--output=TYPE,USAGE"]).arg(device), 0)?;
    let signatures: BTreeSet<Vec<_>> = listed.lines().map(|line| line.split_whitespace().collect()).collect();
    Ok(match signatures.first().map(Vec::as_slice) {
        None => Contents::Blank,
        Some([fs_type, "filesystem"]) if signatures.len() == 1 => Contents::Filesystem((*fs_type).to_owned()),
        Some(_) => Contents::Other(Vec::from_iter(signatures.iter().map(|words| describe(words))).join(", ")),
    })
}

fn describe(signature: &[&str]) -> String {
    match signature {
        [name, "partition-table"] => format!("a {name} partition table"),
        [name, ..] => (*name).to_owned(),
        [] => "an unknown format".to_owned(),
    }
}

fn read_ends(device: &mut File) -> io::Result<()> {
    let size = device.seek(SeekFrom::End(0))?;
    if size == 0 {
        return Err(io::Error::other("its size is 0"));
    }

    let length = size.min(SIGNATURE_BYTES);
    let mut buffer = vec![0; length as usize];
    [0, size - length].into_iter().try_for_each(|offset| device.read_exact_at(&mut buffer, offset))
}
