//! Creates a tree from a tar stream that nobody vouches for. No entry replaces another, and no link is followed.

use std::cell::Cell;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use flate2::Crc;
use flate2::bufread::MultiGzDecoder;
use nix::fcntl::AT_FDCWD;
use nix::libc::{S_IFIFO, S_IFLNK, S_IFMT, S_IFREG};
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use tar::{Archive, Entry, EntryType};

use super::super::wire::CHUNK_BYTES;
use super::digest::{Digest, Summary, checksum};
use super::{BLOCK_BYTES, MAX_DEPTH, xattr};
use crate::backups::space;

/// The tar crate reads long names, extended headers and maps of holes into memory, whatever their size.
const MAX_HEADER_BYTES: u64 = 4 << 20;
const TAR_BLOCK_BYTES: u64 = 512;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// For a directory that has no entry of its own.
const IMPLIED_MODE: u32 = 0o755;
/// As the provisioner creates it, so that a pod of any user can write.
const ROOT_MODE: u32 = 0o777;

/// Creates the tree in `staging`, an empty directory that only this process uses. Returns its root, and the digest of
/// what the stream said.
pub(crate) fn untar(input: &mut dyn Read, staging: &Path) -> Result<(PathBuf, Digest)> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    let is_compressed = input.fill_buf()?.starts_with(&GZIP_MAGIC);
    let input: Box<dyn Read + '_> =
        if is_compressed { Box::new(MultiGzDecoder::new(input)) } else { Box::new(input) };

    let root = staging.join("root");
    fs::create_dir(&root)?;
    fs::set_permissions(&root, Permissions::from_mode(ROOT_MODE))?;
    let mut tree = Tree { disk: File::open(&root)?, root, digest: Digest::default(), buffer: Vec::new() };

    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Rationed { input, allowance: &allowance });
    let mut has_entry = false;
    for entry in archive.entries()? {
        // The crate's errors quote the input, whatever it is.
        let quoted = |error: io::Error| {
            anyhow!("{:.80}", error.to_string().replace(|one: char| !one.is_ascii() || one.is_control(), "?"))
        };
        let mut entry = entry.map_err(quoted).context("it is not a whole tar archive, plain or in gzip")?;
        allowance.set(u64::MAX);

        let name = entry.path_bytes().escape_ascii().to_string();
        tree.add(&mut entry).with_context(|| format!("the entry \"{name:.200}\""))?;
        io::copy(&mut entry, &mut io::sink())?;
        allowance.set(MAX_HEADER_BYTES);
        has_entry = true;
    }

    // The crate also ends where a stream is cut between two entries. Otherwise it has read one of two blocks of zeros.
    allowance.set(u64::MAX);
    let mut rest = 0;
    for byte in BufReader::new(archive.into_inner()).bytes() {
        ensure!(byte? == 0, "data follows the end of the tar archive");
        rest += 1;
    }
    ensure!(rest >= TAR_BLOCK_BYTES, "the tar archive is cut short");
    ensure!(has_entry, "the tar archive has no entries");
    Ok((tree.root, tree.digest))
}

/// A reader that fails once its allowance is spent.
struct Rationed<'a, R> {
    input: R,
    allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("an entry's headers are too long"))?);
        Ok(count)
    }
}

struct Tree {
    root: PathBuf,
    disk: File,
    digest: Digest,
    buffer: Vec<u8>,
}

impl Tree {
    fn add(&mut self, entry: &mut Entry<'_, impl Read>) -> Result<()> {
        let kind = entry.header().entry_type();
        // `git archive` begins with a comment.
        if kind == EntryType::XGlobalHeader {
            return Ok(());
        }
        space::ensure_reserve(&self.disk)?;

        let attributes = Attributes::read(entry)?;
        let relative = inside(&entry.path()?)?;
        let path = self.root.join(&relative);
        let parent = self.directory(relative.parent().unwrap_or(Path::new("")))?;
        let before = parent.metadata()?;
        let existing = path.symlink_metadata().ok();
        ensure!(
            existing.as_ref().is_none_or(|found| found.is_dir() && kind.is_dir()),
            "the archive has that path twice"
        );

        let (format, contents) = match kind {
            EntryType::Directory if existing.is_some() => (None, (0, 0)),
            EntryType::Directory => fs::create_dir(&path).map(|()| (None, (0, 0)))?,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                (Some(S_IFREG), self.fill(&path, entry)?)
            }
            EntryType::Symlink => {
                let target = entry.link_name()?.context("it has no target")?;
                symlink(&target, &path)?;
                (Some(S_IFLNK), checksum(target.as_os_str().as_bytes())?)
            }
            EntryType::Fifo => nix::unistd::mkfifo(&path, Mode::empty()).map(|()| (Some(S_IFIFO), (0, 0)))?,
            EntryType::Link => {
                self.link(&entry.link_name()?.context("it has no target")?, &relative)?;
                return set_time(&parent, before.mtime(), before.mtime_nsec());
            }
            EntryType::Char | EntryType::Block => bail!("it is a device"),
            other => bail!("it has the unsupported type {:?}", char::from(other.as_byte())),
        };

        // The directory's own entry may have set its time already.
        set_time(&parent, before.mtime(), before.mtime_nsec())?;
        attributes.apply(&path, kind)?;
        if let Some(format) = format {
            let mode = if format == S_IFLNK { 0o777 } else { attributes.mode };
            self.digest.add(&relative, Summary { mode: format | mode, owner: attributes.owner, contents });
        }
        Ok(())
    }

    /// Returns a directory of the tree, and creates what is missing of its path.
    fn directory(&self, relative: &Path) -> Result<PathBuf> {
        let mut path = self.root.clone();
        for name in relative {
            path.push(name);
            match path.symlink_metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    DirBuilder::new().mode(IMPLIED_MODE).create(&path)?
                }
                found => {
                    ensure!(found?.is_dir(), "its path leads through {name:?}, which is a link or a file")
                }
            }
        }
        Ok(path)
    }

    /// Writes a regular file, with holes for its blocks of zeros. Returns its length and CRC-32.
    fn fill(&mut self, path: &Path, entry: &mut Entry<'_, impl Read>) -> Result<(u64, u32)> {
        let file = File::create_new(path)?;
        let mut crc = Crc::new();
        let mut length = 0;
        let is_sparse = entry.header().entry_type().is_gnu_sparse();

        loop {
            self.buffer.clear();
            if entry.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut self.buffer)? == 0 {
                break;
            }
            crc.update(&self.buffer);

            let block = if is_sparse { BLOCK_BYTES as usize } else { CHUNK_BYTES };
            for part in self.buffer.chunks(block) {
                if !is_sparse || part.iter().any(|byte| *byte != 0) {
                    file.write_all_at(part, length)?;
                }
                length += part.len() as u64;
            }
            space::ensure_reserve(&self.disk)?;
        }

        ensure!(length == entry.size(), "the tar archive is cut short");
        file.set_len(length)?;
        Ok((length, crc.sum()))
    }

    fn link(&mut self, target: &Path, relative: &Path) -> Result<()> {
        let target = inside(target).context("its target is outside the volume")?;
        self.directory(target.parent().unwrap_or(Path::new("")))?;
        let source = self.root.join(target);
        let metadata = source.symlink_metadata().context("its target is not an earlier entry")?;
        ensure!(!metadata.is_dir(), "its target is a directory");

        fs::hard_link(&source, self.root.join(relative))?;
        self.digest.add(relative, Summary::read(&source, &metadata)?);
        Ok(())
    }
}

struct Attributes {
    mode: u32,
    owner: (u32, u32),
    mtime: i64,
    extended: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Attributes {
    fn read(entry: &mut Entry<'_, impl Read>) -> Result<Self> {
        let mut extended = Vec::new();
        for record in entry.pax_extensions()?.into_iter().flatten() {
            let record =
                record.context("an attribute or a name has a line break: import from a directory instead")?;
            let key = record.key_bytes();
            ensure!(
                !key.starts_with(b"GNU.sparse."),
                "it is sparse in the pax format: create the archive with --format=gnu, or with bsdtar --format=gnutar"
            );
            ensure!(
                !key.starts_with(b"SCHILY.acl."),
                "it has an ACL as text: use --xattrs --xattrs-include='*' instead of --acls"
            );

            // As in a backup, the kubelet labels the files anew.
            let name = key.strip_prefix(b"SCHILY.xattr.").filter(|name| *name != b"security.selinux");
            extended.extend(name.map(|name| (name.to_vec(), record.value_bytes().to_vec())));
        }

        let header = entry.header();
        let id = |number: u64| {
            u32::try_from(number).ok().filter(|id| *id != u32::MAX).context("its owner is out of range")
        };
        Ok(Self {
            mode: header.mode()? & !S_IFMT & 0o7777,
            owner: (id(header.uid()?)?, id(header.gid()?)?),
            mtime: header.mtime()?.cast_signed(),
            extended,
        })
    }

    /// In this order, as a change of owner clears the setuid bit and capabilities.
    fn apply(&self, path: &Path, kind: EntryType) -> Result<()> {
        lchown(path, Some(self.owner.0), Some(self.owner.1))?;
        if !kind.is_symlink() {
            fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        }
        for (name, value) in &self.extended {
            ensure!(!kind.is_symlink() && !kind.is_fifo(), "a special file has extended attributes");
            let set = xattr::set(&File::open(path)?, name, value);
            set.with_context(|| format!("cannot set the extended attribute {}", name.escape_ascii()))?;
        }
        set_time(path, self.mtime, 0)
    }
}

/// The path without `.`, if it stays inside the tree.
fn inside(path: &Path) -> Result<PathBuf> {
    let mut relative = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => relative.push(name),
            Component::CurDir => {}
            Component::ParentDir => bail!("its path has .."),
            Component::RootDir | Component::Prefix(_) => {
                bail!("its path is absolute: create the archive with `tar -C DIRECTORY .`")
            }
        }
    }
    ensure!(relative.iter().count() <= MAX_DEPTH, "it is more than {MAX_DEPTH} levels deep");
    Ok(relative)
}

fn set_time(path: &Path, seconds: i64, nanoseconds: i64) -> Result<()> {
    let time = TimeSpec::new(seconds as _, nanoseconds as _);
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tar::{Builder, Header};

    use super::*;

    /// An archive of `(type, path, link)`, written past the crate's own checks.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (kind, path, link) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(0);
            header.set_size(0);
            header.set_cksum();
            builder.append(&header, io::empty()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn error_of(data: &[u8]) -> String {
        format!("{:#}", untar(&mut &*data, tempfile::tempdir().unwrap().path()).unwrap_err())
    }

    #[test]
    fn gnu_tars_archives_keep_owners_modes_links_and_holes() {
        let source = tempfile::tempdir().unwrap();
        let script = "mkdir -p a/empty; echo data > a/f; ln a/f hard; ln -s /nowhere soft; mkfifo pipe; \
                      truncate -s 8M sparse; echo x >> sparse; touch $(printf 'n%.0s' $(seq 200)); \
                      chown -h 3000000:70 a/f soft; chmod 4750 a/f; chmod 2700 a; touch -d 2001-01-01 a";
        assert!(Command::new("sh").args(["-ec", script]).current_dir(&source).status().unwrap().success());
        let (expected, _) = Digest::of(source.path(), &mut drop).unwrap();

        for flags in [&["--sparse", "--gzip"][..], &["--format=pax"]] {
            let data = Command::new("tar")
                .args(flags)
                .args(["-c", "."])
                .current_dir(&source)
                .output()
                .unwrap()
                .stdout;
            let staging = tempfile::tempdir().unwrap();
            let (root, digest) = untar(&mut &data[..], staging.path()).unwrap();

            assert_eq!([digest, Digest::of(&root, &mut drop).unwrap().0], [expected; 2]);
            let directory =
                |root: &Path| root.join("a").metadata().map(|found| (found.mode(), found.mtime())).unwrap();
            assert_eq!(directory(&root), directory(source.path()));
            assert_eq!(root.join("hard").metadata().unwrap().nlink(), 2);
            assert_eq!(root.join("sparse").metadata().unwrap().blocks() < 100, flags[0] == "--sparse");
        }
    }

    #[test]
    fn no_entry_reaches_outside_or_replaces_another() {
        use EntryType::{Char, Directory, Link, Regular, Symlink};
        let outside = tempfile::tempdir().unwrap();
        let away = outside.path().to_str().unwrap();
        let file = format!("{away}/f");

        for (entries, expected) in [
            (&[(Regular, &*file, "")][..], "absolute"),
            (&[(Regular, "a/../../f", "")], "has .."),
            (&[(Symlink, "l", away), (Regular, "l/f", "")], "which is a link"),
            (&[(Symlink, "l", &file), (Regular, "l", "")], "twice"),
            (&[(Symlink, "l", away), (Directory, "l/", "")], "twice"),
            (&[(Link, "h", &file)], "outside the volume"),
            (&[(Symlink, "l", away), (Link, "h", "l/f")], "which is a link"),
            (&[(Link, "h", "absent")], "not an earlier entry"),
            (&[(Char, "null", "")], "device"),
            (&[], "no entries"),
        ] {
            let error = error_of(&archive(entries));
            assert!(error.contains(expected), "{entries:?}: {error}");
        }
        assert_eq!(fs::read_dir(away).unwrap().count(), 0);
    }

    #[test]
    fn a_stream_that_is_cut_anywhere_or_has_endless_headers_is_rejected() {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_metadata(&fs::metadata("/etc/passwd").unwrap());
        header.set_size(700);
        for name in ["a", "b"] {
            builder.append_data(&mut header, name, &[7; 700][..]).unwrap();
        }
        let whole = builder.into_inner().unwrap();

        untar(&mut &whole[..], tempfile::tempdir().unwrap().path()).unwrap();
        for length in (0..whole.len()).step_by(64) {
            assert!(error_of(&whole[..length]).contains("tar archive"), "{length}");
        }
        assert!(error_of(&[&whole[..], &whole].concat()).contains("data follows"));

        header.set_entry_type(EntryType::GNULongName);
        header.set_size(1 << 40);
        header.set_cksum();
        let mut endless = header.as_bytes().chain(io::repeat(b'n'));
        let error = untar(&mut endless, tempfile::tempdir().unwrap().path()).unwrap_err();
        assert!(format!("{error:#}").contains("too long"), "{error:#}");
    }
}
