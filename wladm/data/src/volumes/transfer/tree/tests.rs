//! What a copy of a tree preserves, and what a malformed stream cannot do.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};

use flate2::write::GzEncoder;
use jiff::Timestamp;
use nix::libc::{S_IFDIR, S_IFLNK, S_IFREG};
use nix::unistd::{getgid, getuid, mkfifo};
use tempfile::tempdir;

use super::super::wire::write_line;
use super::*;

#[test]
fn a_copy_keeps_metadata_links_and_holes() {
    let (source, staging) = (tempdir().unwrap(), tempdir().unwrap());
    let (from, odd) = (source.path(), OsStr::from_bytes(b"\xff\n"));
    fs::create_dir(from.join("d")).unwrap();
    fs::write(from.join(odd), vec![7; 600_000]).unwrap();
    fs::hard_link(from.join(odd), from.join("d/second")).unwrap();
    fs::set_permissions(from.join(odd), Permissions::from_mode(0o4750)).unwrap();
    symlink("/nonexistent", from.join("link")).unwrap();
    mkfifo(&from.join("fifo"), nix::sys::stat::Mode::S_IRUSR).unwrap();
    let sparse = File::create(from.join("sparse")).unwrap();
    sparse.write_all_at(b"x", 1 << 32).unwrap();
    sparse.set_len(1 << 33).unwrap();
    xattr::set(&from.join("sparse"), b"user.a", b"\0\n").unwrap();

    let mut stream = Vec::new();
    let stats = pack(from, crate::volumes::layout::begin_copy(&[]), &mut stream).unwrap();
    assert!(stats.files == 6 && stats.changed == 0 && stats.bytes < 4 << 20, "{stats:?}");
    assert_eq!(pack(from, Timestamp::UNIX_EPOCH, &mut Vec::new()).unwrap().changed, 6);
    let to = unpack(&mut &stream[..], staging.path()).unwrap();
    for name in ["", "d", "d/second", "link", "fifo", "sparse"] {
        let [before, after] = [from, &to].map(|root| {
            let found = root.join(name).symlink_metadata().unwrap();
            (found.mode(), found.uid(), found.modified().unwrap(), found.is_file().then_some(found.len()))
        });
        assert_eq!(before, after, "{name}");
    }
    assert!(fs::read(to.join(odd)).unwrap() == vec![7; 600_000]);
    assert_eq!(to.join(odd).metadata().unwrap().ino(), to.join("d/second").metadata().unwrap().ino());
    assert_eq!(to.join("link").read_link().unwrap().to_str(), Some("/nonexistent"));
    let (copy, mut bytes) = (File::open(to.join("sparse")).unwrap(), [1; 3]);
    copy.read_exact_at(&mut bytes, (1 << 32) - 1).unwrap();
    assert_eq!(&bytes, b"\0x\0");
    assert!(
        xattr::read_all(&copy).unwrap().contains(&(ByteString("user.a".into()), ByteString("\0\n".into())))
    );

    for length in [0, stream.len() / 2, stream.len() - 1] {
        assert!(unpack(&mut &stream[..length], tempdir().unwrap().path()).is_err(), "{length}");
    }
}

#[test]
fn no_stream_writes_outside_its_directory() {
    let outside = tempdir().unwrap();
    let (directory, end) = (outside.path().to_str().unwrap(), || Record::End { size: 0 });
    let inode = |name: &str, kind: u32| {
        let (name, target) = (ByteString(name.into()), ByteString(directory.into()));
        let (uid, gid) = (getuid().as_raw(), getgid().as_raw());
        Record::Inode(Inode { name, mode: kind | 0o700, uid, gid, target, ..Inode::default() })
    };
    for (records, is_valid) in [
        (vec![inode(&format!("{directory}/f"), S_IFREG), end()], false),
        (vec![inode("..", S_IFDIR), end()], false),
        (vec![inode("a", S_IFLNK), inode("f", S_IFREG), end(), end()], false),
        (vec![inode("a", S_IFLNK), end(), inode("a", S_IFDIR), inode("f", S_IFREG), end(), end()], true),
        ((0..=MAX_DEPTH).map(|_| inode("d", S_IFDIR)).chain((0..=MAX_DEPTH).map(|_| end())).collect(), false),
    ] {
        let mut out = GzEncoder::new(Vec::new(), Default::default());
        for record in [inode("", S_IFDIR)].into_iter().chain(records).chain([end()]) {
            write_line(&mut out, &record).unwrap();
        }
        let result = unpack(&mut &out.finish().unwrap()[..], tempdir().unwrap().path());
        assert_eq!((result.is_ok(), outside.path().read_dir().unwrap().count()), (is_valid, 0), "{result:?}");
    }
}

#[test]
fn a_file_from_a_clock_that_was_ahead_is_unchanged_and_a_step_back_hides_no_write() {
    let at = |minute: i64| Timestamp::from_second(minute * 60).unwrap();

    // The copy began at minute 1000, an hour ago.
    for (ctime, now, expected) in [
        (999, 1060, false),
        (1000, 1060, true),
        (1060, 1060, true),
        (1600, 1060, false),
        (1600, 1660, true),
        (1050, 1010, true),
        (450, 460, true),
    ] {
        let found = super::walk::may_have_changed((ctime * 60, 0), at(1000), at(now), Some(at(1060)));
        assert_eq!(found, expected, "{ctime} at {now}");
    }
    assert!(super::walk::may_have_changed((1600 * 60, 0), at(1000), at(1060), None), "on a file server");
}
