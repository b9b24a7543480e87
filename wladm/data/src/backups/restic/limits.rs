//! What restic cannot keep of a tree. It would alter some of that without an error. All functions block.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use rustix::fs::{FallocateFlags, fallocate, lgetxattr, llistxattr};
use rustix::io::Errno;

use crate::space;
use crate::volumes::transfer::tree::BLOCK_BYTES;
use crate::volumes::transfer::wire::CHUNK_BYTES;

/// restic holds a directory's listing in memory.
const MAX_DIRECTORY_ENTRIES: usize = 1_000_000;
/// PATH_MAX, less what the path of a restore's work directory may add.
const MAX_PATH_BYTES: usize = 3800;
/// restic reads a file again for each of its names. That may add this multiple of the volume's data, and [`FREE_REREAD_BYTES`].
const MAX_REREAD_FACTOR: u64 = 100;
const FREE_REREAD_BYTES: u64 = 10 << 30;
/// The kernel's limit on the list of a file's attribute names.
const MAX_XATTR_LIST_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    /// The length of all files, with their holes.
    pub bytes: u64,
    pub holes: u64,
}

/// The context of an error that the volume's own files have caused.
#[derive(Debug)]
pub(crate) struct Unkeepable;

impl fmt::Display for Unkeepable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("its files exceed a limit of restic")
    }
}

/// Fails if restic could not restore the tree as it is, or could not read it in time.
pub(super) fn measure(root: &Path) -> Result<Size> {
    let mut size = Size::default();
    let mut read = 0_u64;
    let mut names = vec![0; MAX_XATTR_LIST_BYTES];
    walk(root, root, &mut |path, metadata| {
        if metadata.is_symlink() {
            ensure!(path.read_link()?.to_str().is_some(), "its link target is not UTF-8");
        }
        let length = match llistxattr(path, &mut names[..]) {
            Err(Errno::OPNOTSUPP) => 0,
            length => length?,
        };
        ensure!(str::from_utf8(&names[..length]).is_ok(), "an attribute's name is not UTF-8");

        // A file with several names takes its space once.
        if metadata.is_file() {
            let links = metadata.nlink().max(1);
            let holes = metadata.len().saturating_sub(metadata.blocks() * 512);
            size.bytes = size.bytes.saturating_add(metadata.len() / links);
            size.holes = size.holes.saturating_add(holes / links);
            read = read.saturating_add(metadata.len());
        }
        Ok(())
    })
    .context(Unkeepable)?;

    let allowed =
        (size.bytes - size.holes).saturating_mul(MAX_REREAD_FACTOR).saturating_add(FREE_REREAD_BYTES);
    if read - size.bytes > allowed {
        let error = anyhow!("its hard links would have restic read {}", space::display(read));
        return Err(error.context(Unkeepable));
    }
    Ok(size)
}

/// Turns all blocks of zeros into holes, so that a volume with sparse files takes no more space than it did.
pub(super) fn punch_holes(root: &Path) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    walk(root, root, &mut |path, metadata| {
        // Any write drops a file's capabilities.
        if !metadata.is_file() || lgetxattr(path, "security.capability", &mut buffer[..]).is_ok() {
            return Ok(());
        }

        let file = File::options().read(true).write(true).open(path)?;
        punch_zeros(&file, metadata.len(), &mut buffer)?;
        file.set_permissions(metadata.permissions())?;
        Ok(file.set_modified(metadata.modified()?)?)
    })
}

fn punch_zeros(file: &File, size: u64, buffer: &mut [u8]) -> Result<()> {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let punch = |start: u64, end: u64| match start < end {
        true => fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, end - start),
        false => Ok(()),
    };

    let mut data_end = 0;
    for offset in (0..size).step_by(buffer.len()) {
        let length = (size - offset).min(buffer.len() as u64) as usize;
        file.read_exact_at(&mut buffer[..length], offset)?;

        for (block, start) in buffer[..length].chunks(BLOCK).zip((offset..).step_by(BLOCK)) {
            if block != &[0; BLOCK][..block.len()] {
                punch(data_end, start)?;
                data_end = start + BLOCK_BYTES;
            }
        }
    }
    Ok(punch(data_end, size.next_multiple_of(BLOCK_BYTES))?)
}

/// Visits `path` and all below it. No other process changes the tree.
fn walk(root: &Path, path: &Path, visit: &mut dyn FnMut(&Path, &Metadata) -> Result<()>) -> Result<()> {
    let relative = path.strip_prefix(root)?;
    let context = || format!("the file {:.200}", format!("{:?}", Path::new("/").join(relative)));
    ensure!(relative.as_os_str().len() <= MAX_PATH_BYTES, "{}: its path is too long", context());

    let metadata = path.symlink_metadata().with_context(context)?;
    visit(path, &metadata).with_context(context)?;
    if metadata.is_dir() {
        for (count, entry) in fs::read_dir(path)?.enumerate() {
            ensure!(
                count < MAX_DIRECTORY_ENTRIES,
                "{}: it has more than {MAX_DIRECTORY_ENTRIES} entries",
                context()
            );
            walk(root, &entry?.path(), visit)?;
        }
    }
    Ok(())
}
