//! Checksums of the entries of an export, which are equal on any filesystem that holds the same data.
//!
//! They cover an entry's path, type, mode, owner, time in seconds, link, contents and extended attributes, which include
//! ACLs and capabilities.

use std::io::Read;

use anyhow::Result;
use sha2::{Digest, Sha256};
use wladm_data::volumes::transfer::tree::Inode;
use wladm_data::volumes::transfer::tree::archive::{self, Kind, Layout, Reader};

/// The file that marks a directory whose import has not been verified yet.
pub(super) const MARKER: &str = ".windlass-import";
/// Holes begin and end at multiples of this.
const BLOCK: usize = 512;
const DEVICE_CHUNK_BYTES: u64 = 4 << 20;

pub(super) type Checksum = [u8; 32];

/// What an export consists of.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    /// A sorted POSIX archive of GNU tar.
    Tar,
    /// The bytes of a block device.
    Device,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Totals {
    pub entries: u64,
    /// With the holes of sparse files.
    pub bytes: u64,
}

/// Reads an export to its end, and gives `each` the name and the checksum of each entry.
pub(super) fn read(
    format: Format,
    input: &mut dyn Read,
    each: &mut dyn FnMut(&str, Checksum) -> Result<()>,
) -> Result<Totals> {
    let mut totals = Totals::default();
    let mut add = |Entry { name, bytes, checksum }| {
        // mkfs creates the second.
        if name != format!("./{MARKER}") && name != "./lost+found/" {
            each(&name, checksum)?;
            totals.entries += 1;
            totals.bytes = totals.bytes.saturating_add(bytes);
        }
        anyhow::Ok(())
    };

    match format {
        Format::Tar => {
            let mut archive = Reader::new(input)?;
            while let Some(entry) = next_file(&mut archive)? {
                add(entry)?;
            }
        }
        Format::Device => {
            let mut offset = 0;
            while let Some(chunk) = next_chunk(input, offset)? {
                offset += chunk.bytes;
                add(chunk)?;
            }
        }
    }
    Ok(totals)
}

struct Entry {
    name: String,
    bytes: u64,
    checksum: Checksum,
}

fn next_chunk(input: &mut dyn Read, offset: u64) -> Result<Option<Entry>> {
    let mut chunk = Vec::new();
    let bytes = input.take(DEVICE_CHUNK_BYTES).read_to_end(&mut chunk)? as u64;
    Ok((bytes > 0).then(|| Entry {
        name: format!("the data from byte {offset}"),
        bytes,
        checksum: Sha256::digest(&chunk).into(),
    }))
}

fn next_file(archive: &mut Reader<'_>) -> Result<Option<Entry>> {
    let Some(archive::Entry { path, kind, inode, foreign_xattrs, .. }) = archive.next_entry()? else {
        return Ok(None);
    };
    let Inode { mode, uid, gid, mtime: (seconds, _), device, target, xattrs, .. } = inode;

    // The marker changes the time of the top directory.
    let time = (path != b"./").then_some(seconds);
    let link = if let Kind::HardLink(earlier) = &kind { earlier } else { &target.0 };
    let bytes = if let Kind::File(layout) = &kind { layout.size } else { 0 };
    let mut hash = Sha256::new_with_prefix(format!(
        "{:?}",
        (&path, mode, uid, gid, time, link, device, xattrs, foreign_xattrs, bytes)
    ));

    if let Kind::File(layout) = &kind {
        hash_data(archive, layout, &mut hash)?;
    }
    Ok(Some(Entry { name: String::from_utf8_lossy_owned(path), bytes, checksum: hash.finalize().into() }))
}

/// Leaves out blocks of zeros, since filesystems differ in which of them they store.
fn hash_data(archive: &mut Reader<'_>, layout: &Layout, hash: &mut Sha256) -> Result<()> {
    for extent in &layout.extents {
        for offset in extent.clone().step_by(BLOCK) {
            let mut block = [0; BLOCK];
            archive.read(&mut block[..(extent.end - offset).min(BLOCK as u64) as usize])?;

            if block != [0; BLOCK] {
                hash.update(offset.to_le_bytes());
                hash.update(block);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt;
    use std::path::Path;
    use std::process::Command;

    use rustix::fs::{XattrFlags, setxattr};

    use super::*;

    const GNU_TAR: &str = "tar --numeric-owner --xattrs --sparse -cf -";
    const BSDTAR: &str = "bsdtar --format=pax -cf -";

    fn shell(directory: &Path, script: &str) -> Vec<u8> {
        let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn checksums(archive: &[u8]) -> BTreeMap<String, Checksum> {
        let mut all = BTreeMap::new();
        let mut each = |name: &str, checksum: Checksum| {
            all.insert(name.to_owned(), checksum);
            anyhow::Ok(())
        };

        read(Format::Tar, &mut &*archive, &mut each).unwrap();
        all
    }

    fn tree() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::write(path("file"), "text").unwrap();
        setxattr(path("file"), "user.lines", b"a\nb", XattrFlags::empty()).unwrap();
        File::create(path("sparse")).unwrap().write_all_at(b"end", 1 << 20).unwrap();

        shell(
            root.path(),
            "mkdir directory; mkfifo fifo; ln -s file link; chmod 644 file; touch -hd @1000 *",
        );
        root
    }

    #[test]
    fn gnu_tar_and_bsdtar_give_the_same_checksums_with_or_without_holes() {
        let tree = tree();
        let expected = checksums(&shell(tree.path(), &format!("{GNU_TAR} .")));
        assert_eq!(
            Vec::from_iter(expected.keys().map(String::as_str)),
            ["./", "./directory/", "./fifo", "./file", "./link", "./sparse"]
        );

        for tar in [BSDTAR, "tar --numeric-owner --xattrs -cf -"] {
            assert_eq!(checksums(&shell(tree.path(), &format!("{tar} ."))), expected, "{tar}");
        }
    }

    #[test]
    fn a_change_on_the_disk_changes_the_checksum_of_that_entry_alone() {
        type Change = fn(&Path);

        let changes: [(&str, Change); 7] = [
            ("./file", |root| _ = shell(root, "chmod 600 file")),
            ("./file", |root| _ = shell(root, "touch -d @1001 file")),
            ("./file", |root| _ = shell(root, "printf next >file; touch -d @1000 file")),
            ("./file", |root| {
                setxattr(root.join("file"), "user.lines", b"a\nc", XattrFlags::empty()).unwrap()
            }),
            ("./link", |root| _ = shell(root, "ln -sf fifo link; touch -hd @1000 link")),
            ("./sparse", |root| _ = shell(root, "truncate -s 2M sparse; touch -d @1000 sparse")),
            ("./fifo", |root| _ = shell(root, "rm fifo; touch -d @1000 fifo")),
        ];

        for tar in [GNU_TAR, BSDTAR] {
            for (number, (name, change)) in changes.into_iter().enumerate() {
                let tree = tree();
                let pack = || checksums(&shell(tree.path(), &format!("{tar} .")));
                let before = pack();
                change(tree.path());

                let mut after = pack();
                after.retain(|name, checksum| before[name] != *checksum);
                assert_eq!(Vec::from_iter(after.into_keys()), [name], "{tar}: change {number}");
            }
        }
    }

    #[test]
    fn owners_device_numbers_and_the_attributes_of_other_filesystems_count() {
        let tree = tree();
        let device = "-C /dev --mtime=@0 --transform=s/.*/device/";

        for pair in [
            ["--owner=:1 file".to_owned(), "--owner=:2 file".to_owned()],
            ["--group=:1 file".to_owned(), "--group=:2 file".to_owned()],
            ["null", "zero"].map(|name| format!("{device} {name}")),
            ["lzo", "zstd"].map(|value| format!("--pax-option=SCHILY.xattr.btrfs.compression:={value} file")),
        ] {
            let [one, other] = pair
                .each_ref()
                .map(|words| checksums(&shell(tree.path(), &format!("set -f; {GNU_TAR} {words}"))));
            assert!(one.keys().eq(other.keys()) && one != other, "{pair:?}");
        }
    }
}
