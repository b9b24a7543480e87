//! Generated trees, packed by the real programs, must be unpacked as they were. `WINDLASS_TEST_SEED` chooses other trees.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::process::Command;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::fs::{XattrFlags, lgetxattr, llistxattr, lsetxattr};
use tempfile::tempdir;

use super::super::write_archive;
use super::*;

const ENTRIES: usize = 60;
const NAMES: [&[u8]; 8] =
    [b"f", b"a b", b"line\nbreak", b"\xff\xfe", "ü=%3D".as_bytes(), b"-", &[b'n'; 98], &[b'm'; 230]];
/// `cap_net_bind_service=ep`, as a `vfs_cap_data` of revision 2.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Shell commands that pack the current directory, and what each records beyond names, owners, modes and seconds.
const WRITERS: [(&str, &str); 13] = [
    ("tar -c .", "past"),
    ("tar -cSz --label=backup .", "past holes"),
    ("tar -cS --format=oldgnu --hole-detection=raw . | xz -1 -T2 --block-size=100k", "past holes"),
    ("tar -cS --xattrs --numeric-owner . | zstd", "past holes nanoseconds xattrs"),
    ("tar -c --xattrs --acls --sparse-version=0.0 .", "past holes nanoseconds xattrs"),
    ("tar -c --xattrs --sparse-version=0.1 . | pzstd -1", "past holes nanoseconds xattrs"),
    ("find . -depth -print0 | tar -cS --xattrs --no-recursion --null -T -", "past holes nanoseconds xattrs"),
    ("bsdtar --options hdrcharset=BINARY -czf - .", "past holes xattrs"),
    ("bsdtar --options hdrcharset=BINARY --format=pax -cJf - .", "past holes nanoseconds xattrs"),
    ("bsdtar --options hdrcharset=BINARY,xattrheader=LIBARCHIVE --zstd -cf - .", "past holes xattrs"),
    ("bsdtar --options hdrcharset=BINARY,xattrheader=SCHILY -cf - .", "past holes xattrs"),
    ("busybox tar -c .", ""),
    ("busybox tar -c . | busybox gzip", ""),
];

/// An entry as the system calls show it. It shares no code with the digest.
#[derive(Clone, Debug, PartialEq)]
struct Observed {
    mode: u32,
    owner: (u32, u32),
    mtime: (i64, i64),
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The length and the CRC of a file's bytes, or of a link's target.
    contents: (usize, u32),
    is_sparse: bool,
    /// The first in order of its inode's names.
    first_name: PathBuf,
}

#[test]
fn a_volume_equals_its_source_as_far_as_the_archive_records_it() {
    let seed = std::env::var("WINDLASS_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let source = tempdir().unwrap();
    generate(source.path(), &mut StdRng::seed_from_u64(seed));
    let original = observe(source.path());

    for (command, recorded) in WRITERS {
        let output =
            Command::new("bash").args(["-o", "pipefail", "-c", command]).current_dir(&source).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command}: {}", output.stderr.escape_ascii());
        compare(&output.stdout, &original, recorded, &format!("seed {seed}, {command}"));
    }

    let mut own = Vec::new();
    write_archive(source.path(), &mut own).unwrap();
    let digest = compare(&own, &original, "past holes nanoseconds xattrs", &format!("seed {seed}"));
    assert_eq!(digest, Digest::of(source.path(), &mut |_| Ok(())).unwrap().digest);

    let archive = tempfile::NamedTempFile::new().unwrap();
    fs::write(&archive, own).unwrap();
    let compared = Command::new("tar").arg("-df").arg(archive.path()).current_dir(&source).status();
    assert!(compared.unwrap().success(), "GNU tar finds that our own archive differs from the source");
}

fn compare(archive: &[u8], original: &BTreeMap<PathBuf, Observed>, recorded: &str, case: &str) -> Digest {
    let staging = tempdir().unwrap();
    let unpacked = untar(&mut &*archive, staging.path(), 0, &mut |_| Ok(()));
    let unpacked = unpacked.unwrap_or_else(|error| panic!("{case}: {error:#}"));
    assert_eq!(unpacked.warnings.lines(), [""; 0], "{case}");

    let copy = observe(&unpacked.root);
    let missing = Vec::from_iter(original.keys().filter(|path| !copy.contains_key(*path)));
    assert!(missing.is_empty() && copy.len() == original.len(), "{case}: lacks {missing:?}, or has more");
    for (path, mut found) in copy {
        let mut expected = original[&path].clone();
        if !recorded.contains("xattrs") {
            expected.xattrs.clear();
        }
        if !recorded.contains("holes") || !expected.is_sparse {
            found.is_sparse = expected.is_sparse;
        }
        if !recorded.contains("past") {
            expected.mtime.0 = expected.mtime.0.max(0);
        }
        if !recorded.contains("nanoseconds") {
            found.mtime.1 = expected.mtime.1;
        }
        assert_eq!(found, expected, "{case}: {path:?}");
    }
    unpacked.digest
}

fn generate(root: &Path, random: &mut StdRng) {
    let mut directories = vec![root.to_owned()];
    let mut others: Vec<PathBuf> = Vec::new();

    for number in 0..ENTRIES {
        let name = [NAMES.choose(random).unwrap(), number.to_string().as_bytes()].concat();
        let path = directories.choose(random).unwrap().join(OsStr::from_bytes(&name));
        match number % 10 {
            0 | 1 => {
                fs::create_dir(&path).unwrap();
                directories.push(path);
                continue;
            }
            2 => symlink(OsStr::from_bytes(NAMES.choose(random).unwrap()), &path).unwrap(),
            3 if number % 20 == 3 => mkfifo(&path, Mode::empty()).unwrap(),
            3 => {
                // Enough extents for the further records of GNU's map, and for a second record of the map 1.0.
                let file = File::create(&path).unwrap();
                file.set_len((1 << 20) + 77).unwrap();
                for index in 0..[0, 60, 3][number / 20] {
                    file.write_all_at(b"data", (index << 14) + random.random_range(0..4096)).unwrap();
                }
                if number / 20 == 2 {
                    file.write_all_at(b"end", (1 << 20) + 77).unwrap();
                }
            }
            4 | 5 => {
                // GNU tar and busybox archive each name of a FIFO or a symbolic link on its own.
                let files =
                    Vec::from_iter(others.iter().filter(|other| !other.is_symlink() && other.is_file()));
                if let Some(file) = files.choose(random) {
                    fs::hard_link(file, &path).unwrap();
                }
                continue;
            }
            _ => {
                let length = *[0, 1, 511, 512, 513, 4096, 9000].choose(random).unwrap();
                fs::write(&path, Vec::from_iter((0..length).map(|_| random.random::<u8>()))).unwrap();
            }
        }
        others.push(path);
    }

    // Only now, so that a directory has files that lack its default ACL.
    for path in others.iter().chain(&directories) {
        decorate(path, random);
    }
}

fn decorate(path: &Path, random: &mut StdRng) {
    let kind = path.symlink_metadata().unwrap().file_type();
    let set = |name: &str, value: &[u8]| lsetxattr(path, name, value, XattrFlags::empty()).unwrap();
    // In a user namespace, there are few IDs, and no trusted attributes.
    let is_host_root = fs::read_to_string("/proc/self/uid_map").unwrap().contains("4294967295");

    let ids = [0, 999, if is_host_root { 3_000_000 } else { 60_000 }];
    lchown(path, ids.choose(random).copied(), ids.choose(random).copied()).unwrap();
    if !kind.is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(random.random_range(0..=0o7777))).unwrap();
    }

    if (kind.is_file() || kind.is_dir()) && random.random() {
        set("user.checksum", &Vec::from_iter(0..20));
        set("user.a=b %25 ü", b"");
    }
    if kind.is_file() && is_host_root && random.random() {
        set("security.capability", &CAPABILITY);
    }
    if is_host_root && random.random() {
        set("trusted.note", b"30 path=other\n");
    }
    if !kind.is_symlink() && random.random() {
        set("system.posix_acl_access", &acl(random));
    }
    if kind.is_dir() && random.random() {
        set("system.posix_acl_default", &acl(random));
    }

    // bsdtar misstates the fraction of a time before 1970.
    let times = [(-86_400, 0), (0, 0), (1_700_000_000, 120_000_000), (1_800_000_000, 999_999_999)];
    let (seconds, nanoseconds) = *times.choose(random).unwrap();
    let time = TimeSpec::new(seconds, nanoseconds);
    utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink).unwrap();
}

/// With the user 1, who has a name, and the user 1034, whose number has a line break.
fn acl(random: &mut StdRng) -> Vec<u8> {
    let mut value = vec![2, 0, 0, 0];
    for (tag, id) in [(1u16, -1i32), (2, 1), (2, 1034), (4, -1), (8, 4), (0x10, -1), (0x20, -1)] {
        value.extend(tag.to_le_bytes());
        value.extend(random.random_range(0..8u16).to_le_bytes());
        value.extend(id.to_le_bytes());
    }
    value
}

fn observe(root: &Path) -> BTreeMap<PathBuf, Observed> {
    let mut paths = vec![PathBuf::new()];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        if root.join(&path).symlink_metadata().unwrap().is_dir() {
            let entries = fs::read_dir(root.join(&path)).unwrap();
            paths.extend(entries.map(|entry| path.join(entry.unwrap().file_name())));
        }
        next += 1;
    }
    paths.sort();

    let mut first_names = BTreeMap::new();
    let entry = |relative: PathBuf| {
        let path = root.join(&relative);
        let metadata = path.symlink_metadata().unwrap();
        let bytes = match path.read_link() {
            Ok(target) => target.into_os_string().into_vec(),
            Err(_) if metadata.is_file() => fs::read(&path).unwrap(),
            Err(_) => Vec::new(),
        };
        let mut crc = flate2::Crc::new();
        crc.update(&bytes);

        let observed = Observed {
            mode: metadata.mode(),
            owner: (metadata.uid(), metadata.gid()),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            xattrs: xattrs(&path),
            contents: (bytes.len(), crc.sum()),
            is_sparse: metadata.len() > 1 << 20 && metadata.blocks() * 512 < metadata.len() / 2,
            first_name: first_names.entry(metadata.ino()).or_insert_with(|| relative.clone()).clone(),
        };
        (relative, observed)
    };
    paths.into_iter().map(entry).collect()
}

/// Without SELinux's label, and the second names that XFS has for ACLs.
pub(super) fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut list = [0u8; 4096];
    let length = llistxattr(path, &mut list[..]).unwrap();
    let is_kept =
        |name: &&[u8]| !name.is_empty() && *name != b"security.selinux" && !name.starts_with(b"trusted.SGI_");

    let read = |name: &[u8]| {
        let mut value = [0u8; 4096];
        let length = lgetxattr(path, name, &mut value[..]).unwrap();
        (name.to_vec(), value[..length].to_vec())
    };
    list[..length].split(|byte| *byte == 0).filter(is_kept).map(read).collect()
}
