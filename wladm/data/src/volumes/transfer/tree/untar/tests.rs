//! What an archive cannot do, what is rejected or skipped, and what the digest notices.

use std::io;
use std::process::Command;

use tar::EntryType::{Char, Directory, Link, Regular, Symlink, XGlobalHeader, XHeader};
use tar::{Builder, EntryType, Header};
use tempfile::{TempDir, tempdir};

use super::oracle::xattrs;
use super::*;

/// An archive of `(type, path, link)`, written past the crate's own checks. The link of an extended header is its
/// records, separated by semicolons.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, path, link) in entries {
        let mut header = Header::new_gnu();
        let mut data = String::new();
        if matches!(kind, XHeader | XGlobalHeader) {
            data.extend(link.split(';').map(|record| format!("{:03} {record}\n", record.len() + 5)));
        } else {
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        }

        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.set_size(data.len() as u64);
        header.set_cksum();
        builder.append(&header, data.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn run(directory: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", output.stderr.escape_ascii());
    output.stdout
}

/// What the script prints in an empty directory.
fn packed(script: &str) -> Vec<u8> {
    run(tempdir().unwrap().path(), script)
}

fn import(data: &[u8], strip: usize) -> Result<(Unpacked, TempDir), String> {
    let staging = tempdir().unwrap();
    let unpacked = untar(&mut &*data, staging.path(), strip, &mut |_| Ok(()));
    unpacked.map(|unpacked| (unpacked, staging)).map_err(|error| format!("{error:#}"))
}

#[track_caller]
fn assert_rejected(data: &[u8], strip: usize, cause: &str) {
    let error = import(data, strip).expect_err(cause);
    assert!(error.contains(cause), "{error} lacks {cause:?}");
}

#[test]
fn no_entry_reaches_outside_or_replaces_another() {
    let outside = tempdir().unwrap();
    let away = outside.path().to_str().unwrap();
    let file = format!("{away}/f");

    for (entries, cause) in [
        (&[(Regular, &*file, "")][..], "absolute"),
        (&[(Regular, "a/../../f", "")], "has .."),
        (&[(XHeader, "x", "path=../f"), (Regular, "f", "")], "has .."),
        (&[(XHeader, "x", "GNU.sparse.name=../f"), (Regular, "f", "")], "has .."),
        (&[(XHeader, "x", "path=a\0b"), (Regular, "f", "")], "null byte"),
        (&[(Symlink, "l", away), (Regular, "l/f", "")], "which is a link"),
        (&[(Symlink, "l", &file), (Regular, "l", "")], "twice"),
        (&[(Symlink, "l", away), (Directory, "l/", "")], "twice"),
        (&[(Symlink, ".", away)], "no name"),
        (&[(Link, "h", &file)], "outside the volume"),
        (&[(Symlink, "l", away), (Link, "h", "l/f")], "which is a link"),
        (&[(Link, "h", "absent")], "not an earlier entry"),
        (&[(Char, "null", "")], "device"),
        (&[], "no entries"),
    ] {
        assert_rejected(&archive(entries), 0, cause);
    }
    assert_eq!(fs::read_dir(away).unwrap().count(), 0);
}

#[test]
fn headers_that_cannot_be_followed_are_rejected_with_the_cause() {
    for (records, cause) in [
        ("uid=4294967295", "owner is out of range"),
        ("size=-1", "not a valid number"),
        ("mtime=soon", "not a valid number"),
        ("SCHILY.acl.access=user::rw-,user:lisa:r--,group::r--,mask::r--,other::---", "--xattrs"),
        ("SCHILY.acl.access=user::rw-,user:7:r--,group::r--,other::---", "system.posix_acl_access"),
        ("SCHILY.xattr.system.posix_acl_access=x", "ACL is malformed"),
        ("GNU.sparse.size=9;GNU.sparse.map=5,5", "map of holes"),
        ("GNU.sparse.size=9;GNU.sparse.map=0,5", "does not match its data"),
        ("GNU.sparse.major=2;GNU.sparse.realsize=9", "unknown format"),
        ("no value", "malformed"),
    ] {
        assert_rejected(&archive(&[(XHeader, "x", records), (Regular, "f", "")]), 0, cause);
    }

    for (script, cause) in [
        ("true", "is empty"),
        ("seq 1000", "not a tar archive"),
        ("echo Password:", "not a tar archive"),
        ("bsdtar -cjf - .", "compressed with bzip2"),
        ("bsdtar --format=zip -cf - .", "zip"),
        ("tar -c --listed-incremental=state .", "incremental"),
        ("tar -c --listed-incremental=state --format=pax .", "incremental"),
        ("tar -c . | zstd --long=28", "128 MiB of memory"),
        ("tar -c . | xz --lzma2=preset=0,dict=192MiB", "128 MiB of memory"),
        ("tar -cz .; echo more than a header", "gzip data is damaged"),
        ("tar -c .; tar -c .", "data follows"),
    ] {
        assert_rejected(&packed(script), 0, cause);
    }
}

#[test]
fn a_stream_that_is_cut_damaged_or_endless_is_rejected() {
    let files = "seq 200 > a; cp a b; truncate -s 1M b; tar -cS -b1 --format=pax a b";
    for compressor in ["cat", "gzip", "xz -0", "zstd"] {
        let mut whole = packed(&format!("{files} | {compressor}"));
        import(&whole, 0).unwrap();

        let step = if compressor == "cat" { 256 } else { 31 };
        for length in (step..whole.len()).step_by(step).chain([whole.len() - 1]) {
            assert_rejected(&whole[..length], 0, "cut short");
        }

        // For the compressors, this is a byte of a checksum or a footer.
        let position = whole.len() - 3;
        whole[position] ^= 1;
        assert_rejected(&whole, 0, if compressor == "cat" { "data follows" } else { "damaged" });
    }

    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(1 << 40);
    header.set_cksum();
    let whole = archive(&[(Regular, "f", "")]);
    for (start, cause) in [(&header.as_bytes()[..], "too long"), (&whole[..], "data follows")] {
        let error = untar(&mut start.chain(io::repeat(0)), tempdir().unwrap().path(), 0, &mut |_| Ok(()));
        assert!(format!("{:#}", error.unwrap_err()).contains(cause), "{cause}");
    }
}

#[test]
fn a_sparse_file_has_its_own_path_at_any_length() {
    let tree = "for i in 1 $(seq 80 100) 150 200; do d=$(printf %0${i}d 0); mkdir $d; truncate -s 1M $d/f $d/$d; done";
    let source = tempdir().unwrap();
    let expected = run(source.path(), &format!("{tree}; find . | sort"));

    for writer in [
        "tar -cS .",
        "tar -cS --format=pax .",
        "tar -c --format=pax --sparse-version=0.1 .",
        "bsdtar -cf - .",
    ] {
        let (unpacked, _staging) = import(&run(source.path(), writer), 0).unwrap();
        assert!(run(&unpacked.root, "find . | sort") == expected, "{writer}");
    }
}

#[test]
fn compressed_members_may_be_several_and_padded() {
    for compressor in ["gzip", "xz -0", "zstd"] {
        let script = format!(
            "seq 500 > BZh91; tar -cf t BZh91; head -c 700 t | {compressor}; tail -c +701 t | {compressor}; head -c 999 /dev/zero"
        );
        assert_eq!(import(&packed(&script), 0).unwrap().0.digest.bytes, 1892, "{compressor}");
    }
}

#[test]
fn extended_headers_count_as_for_gnu_tar_and_what_linux_lacks_is_a_warning() {
    let text = "SCHILY.acl.access=user::rw-\nuser:7:rw-\t#effective:r--\ngroup::---\nmask::r--\nother::---\n";
    let foreign = "SCHILY.xattr.com.apple.provenance=1;SCHILY.xattr.user.a=1;SCHILY.xattr.security.selinux=x";
    let (unpacked, _staging) = import(
        &archive(&[
            (XGlobalHeader, "g", "comment=abc;uid=70"),
            (XHeader, "x", &format!("{text};{foreign};mtime=-1.25")),
            (Regular, "f", ""),
            (XHeader, "x", &format!("{foreign};uid=;SCHILY.fflags=nodump;ACME.color=red")),
            (Symlink, "l", "f"),
            (Regular, "old/", ""),
        ]),
        0,
    )
    .unwrap();

    let [file, link, old] =
        ["f", "l", "old"].map(|name| unpacked.root.join(name).symlink_metadata().unwrap());
    assert_eq!((file.uid(), file.mode() & 0o777, link.uid(), old.is_dir()), (70, 0o640, 0, true));
    assert_eq!((file.mtime(), file.mtime_nsec()), (-2, 750_000_000));
    let names = Vec::from_iter(xattrs(&unpacked.root.join("f")).into_keys());
    assert_eq!(names, [&b"system.posix_acl_access"[..], b"user.a"]);
    assert_eq!(
        unpacked.warnings.lines(),
        [
            r#"skipped the attribute "com.apple.provenance", which Linux cannot store, at "f" and 1 more"#,
            r#"skipped the attribute "user.a", which Linux cannot store, at "l""#,
            r#"skipped the file flags "nodump", at "l""#,
            r#"skipped the unknown header "ACME.color", at "l""#,
        ]
    );
}

#[test]
fn nothing_inherits_from_the_directory_of_volumes_or_from_a_parent() {
    let staging = tempdir().unwrap();
    run(staging.path(), "setfacl -d -m u:1000:rwx .; chmod g+s .");
    let default = "SCHILY.acl.default=u::rwx,u:1000:rwx,g::rwx,m::rwx,o::rwx";
    let data = archive(&[(XHeader, "x", default), (Directory, "d", ""), (Regular, "d/implied/f", "")]);

    let root = untar(&mut &data[..], staging.path(), 0, &mut |_| Ok(())).unwrap().root;
    for (path, mode, count) in
        [("", 0o777, 0), ("d", 0o644, 1), ("d/implied", 0o755, 0), ("d/implied/f", 0o644, 0)]
    {
        let path = root.join(path);
        assert_eq!(
            (path.metadata().unwrap().mode() & 0o7777, xattrs(&path).len()),
            (mode, count),
            "{path:?}"
        );
    }
}

#[test]
fn leading_directories_are_stripped_as_by_gnu_tar_unless_something_would_be_lost() {
    let tree = "mkdir -p a/b/c; echo row > a/b/c/f; ln a/b/c/f a/b/g; chmod 710 a/b";
    for (members, strip) in [("a", 2), ("a/b", 2), (".", 3)] {
        let data = packed(&format!("{tree}; tar -c {members}"));
        let (unpacked, _staging) = import(&data, strip).unwrap();
        let listing = run(&unpacked.root, "stat -c %a .; stat -c '%n %h' g; find . | sort");
        assert_eq!(str::from_utf8(&listing).unwrap(), "710\ng 2\n.\n./c\n./c/f\n./g\n", "{members}");
    }

    for (entries, strip, cause) in [
        (&[(Regular, "README", ""), (Regular, "a/f", "")][..], 1, "would leave it out"),
        (&[(Regular, "a/f", ""), (Regular, "b/g", "")], 1, "outside \"a\""),
        (&[(Regular, "a/b/f", ""), (Directory, "c", "")], 2, "outside \"a/b\""),
        (&[(Regular, "./f", ""), (Regular, "a/g", "")], 1, "outside"),
        (&[(Regular, "/a/f", "")], 1, "absolute"),
        (&[(Regular, "../f", "")], 1, "has .."),
        (&[(Directory, "a", "")], 2, "leaves no entries"),
    ] {
        assert_rejected(&archive(entries), strip, cause);
    }
}

#[test]
fn the_work_follows_the_stored_data_and_is_announced_before_it_is_done() {
    // The links would multiply the work if each had the file read again.
    let tree =
        "truncate -s 8T f; echo x >> f; for i in $(seq 20); do ln f l$i; done; mkdir -p a/b; : > a/b/c";
    for writer in ["tar -cS", "tar -cS --format=pax", "bsdtar -cf -"] {
        let data = packed(&format!("{tree}; {writer} f l* a/b/c"));
        let mut steps = Vec::new();
        let mut record = |step: Stats| {
            steps.push(step);
            ensure!(steps.len() < 100, "too many steps");
            Ok(())
        };

        let unpacked = untar(&mut &data[..], tempdir().unwrap().path(), 0, &mut record).unwrap();
        assert_eq!((unpacked.digest.files, unpacked.digest.bytes), (22, (8 << 40) + 2), "{writer}");
        let total = |field: fn(&Stats) -> u64| steps.iter().map(field).sum::<u64>();
        assert_eq!((total(|step| step.files), total(|step| step.blocks)), (5, 4), "{writer}");
    }

    let staging = tempdir().unwrap();
    let mut refuse = |step: Stats| if step.bytes > 0 { bail!("full") } else { Ok(()) };
    untar(&mut &packed("seq 9 > f; tar -c f")[..], staging.path(), 0, &mut refuse).unwrap_err();
    assert!(!staging.path().join("root/f").exists());
}

#[test]
fn the_digest_notices_each_change_but_not_whether_zeros_are_a_hole() {
    let digest = |change: &str| {
        let tree = tempdir().unwrap();
        let script = format!(
            "mkdir d; echo a > f; ln f g; echo a > h; ln h i; ln -s f l; mkfifo p; truncate -s 9K s; keep() {{ find . -exec touch -hd @1 {{}} +; }}; {change}"
        );
        run(tree.path(), &script);
        Digest::of(tree.path(), &mut |_| Ok(())).unwrap().digest
    };

    let original = digest("keep");
    assert_eq!(digest("head -c 9K /dev/zero > s; keep"), original);
    for change in [
        "echo b > f; keep",
        "truncate -s 10K s; keep",
        "mv d e; keep",
        "chmod 711 .; keep",
        "chmod +t d; keep",
        "chown -h 1 l; keep",
        "chgrp 1 d; keep",
        "ln -sf g l; keep",
        "ln -f h g; ln -f f i; keep",
        "setfacl -m u:1:r f; keep",
        "setfacl -m u:1:r p; keep",
        "setfacl -d -m u:1:r d; keep",
        "setfattr -n user.a d; keep",
        "keep; touch -d @1.5 d",
    ] {
        assert_ne!(digest(change), original, "{change}");
    }

    let staging = tempdir().unwrap();
    let mut tamper = |_: Stats| {
        _ = xattr::set(&staging.path().join("root/a"), b"user.extra", b"");
        Ok(())
    };
    let data = archive(&[(Regular, "a", ""), (Link, "b", "a")]);
    let error = untar(&mut &data[..], staging.path(), 0, &mut tamper).unwrap_err();
    assert!(error.to_string().contains("differ from the archive"), "{error:#}");
}
