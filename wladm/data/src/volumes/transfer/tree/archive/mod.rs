//! The tar format as GNU tar, bsdtar and busybox write it: see tar(5) of libarchive, and the appendix "Tar Internals" of
//! GNU tar's manual.
//!
//! The tar crate cannot read it exactly. It splits extended headers at line breaks, yields holes as zeros, and knows no
//! sparse files in the pax format.

mod acl;
mod decompress;
mod header;
mod pax;
mod reader;
mod sparse;
mod writer;

pub use reader::{Entry, Kind, Reader};
pub use sparse::Layout;
pub(crate) use writer::write_archive;

/// Headers have this size, and data is padded to it.
const RECORD_BYTES: usize = 512;
/// How much of a name a message quotes.
const MAX_QUOTED_BYTES: usize = 200;

/// The start of a name from an archive, in quotes and in printable ASCII.
pub(super) fn quoted(name: &[u8]) -> String {
    format!("\"{}\"", name[..name.len().min(MAX_QUOTED_BYTES)].escape_ascii())
}

/// How many zeros follow data of this length.
fn padding(length: u64) -> usize {
    (length.wrapping_neg() % RECORD_BYTES as u64) as usize
}

fn decimal(text: &[u8]) -> anyhow::Result<u64> {
    let digits = str::from_utf8(text).ok().filter(|text| !text.starts_with('+'));
    let number = digits.and_then(|digits| digits.parse::<i64>().ok()?.try_into().ok());
    number.ok_or_else(|| anyhow::anyhow!("{} is not a valid number", quoted(text)))
}
