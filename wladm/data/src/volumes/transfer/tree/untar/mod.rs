//! Creates a tree from a tar stream that nobody vouches for. No entry replaces another, and no link is followed.

mod paths;

use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use nix::libc::{O_DIRECTORY, O_NOFOLLOW, S_IFDIR};
use nix::sys::stat::Mode;
use nix::unistd::{getegid, geteuid, mkfifo};

use self::paths::Paths;
use super::super::wire::CHUNK_BYTES;
use super::archive::{Entry, Kind, Layout, Reader, quoted};
use super::digest::{Checksum, Contents, Digest, Term};
use super::unpack::set_attributes;
use super::walk::MAX_HARD_LINKED_FILES;
use super::warnings::Warnings;
use super::{Inode, Stats, pinned, xattr};

/// For a directory that has no entry of its own.
const IMPLIED_MODE: u32 = 0o755;
/// As the provisioner creates it, so that a pod of any user can write.
const ROOT_MODE: u32 = 0o777;

/// Is called before each step of the work, with what the step adds to the disk. A file's data is announced as a whole.
/// An error ends the work.
type Admit<'a> = &'a mut dyn FnMut(Stats) -> Result<()>;

/// A tree that equals its archive.
#[derive(Debug)]
pub(crate) struct Unpacked {
    pub root: PathBuf,
    pub digest: Digest,
    pub warnings: Warnings,
    /// Whether the filesystem has changed a modification time, as it could not store it.
    pub has_rounded_times: bool,
    /// How many components precede a top entry's name in the archive.
    pub top_level: usize,
}

/// Creates the tree in `staging`, an empty directory that only this process uses, without the first `strip` components
/// of each path. Then reads it back, and fails unless it is as the archive says.
pub(crate) fn untar(
    input: &mut dyn Read,
    staging: &Path,
    strip: usize,
    admit: Admit<'_>,
) -> Result<Unpacked> {
    let mut tree = Tree {
        archive: Reader::new(input)?,
        root: staging.join("root"),
        paths: Paths::new(strip),
        digest: Digest::default(),
        linked: HashMap::new(),
        warnings: Warnings::default(),
        has_rounded_times: false,
        admit,
        buffer: vec![0; CHUNK_BYTES],
    };
    tree.create(&staging.join("root"), Path::new(""), &Kind::Directory, implied_directory(ROOT_MODE))?;

    while let Some(entry) = tree.archive.next_entry()? {
        let name = quoted(&entry.path);
        tree.add(entry).with_context(|| format!("the entry {name}"))?;
    }
    match strip {
        _ if tree.paths.has_root() => {}
        0 => bail!("the tar archive has no entries"),
        _ => bail!("--strip-components leaves no entries of the tar archive"),
    }

    let Tree { archive, linked, root, paths, digest, warnings, has_rounded_times, admit, .. } = tree;
    drop((archive, linked));
    let found = Digest::of(&root, &mut |_| admit(Stats::default()))?.digest;
    ensure!(found == digest, "the files on the disk differ from the archive: check that disk's filesystem");
    Ok(Unpacked { root, digest, warnings, has_rounded_times, top_level: paths.top_level })
}

struct Tree<'a, 'b> {
    archive: Reader<'a>,
    root: PathBuf,
    paths: Paths,
    /// Of what the archive has said so far.
    digest: Digest,
    /// The inodes with several names, by their numbers.
    linked: HashMap<u64, Term>,
    warnings: Warnings,
    has_rounded_times: bool,
    admit: Admit<'b>,
    buffer: Vec<u8>,
}

impl Tree<'_, '_> {
    fn add(&mut self, Entry { path, kind, inode, skipped, .. }: Entry) -> Result<()> {
        ensure!(!matches!(kind, Kind::Device), "it is a device");
        (self.admit)(Stats::default())?;
        let is_directory = matches!(kind, Kind::Directory);
        let relative = self.paths.relative(&path)?;
        let has_name = relative.as_ref().is_some_and(|relative| relative.file_name().is_some());
        ensure!(is_directory || has_name, "it has no name, or --strip-components would leave it out");

        let Some(relative) = relative else { return Ok(()) };
        for object in skipped {
            self.warnings.add(&format!("skipped {object}"), &relative);
        }
        if !has_name {
            return self.update_directory(&self.root.clone(), &relative, inode);
        }

        let (parent, path) = self.locate(&relative)?;
        match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                keeping_time(&parent, || self.create(&path, &relative, &kind, inode))
            }
            found => {
                ensure!(found?.is_dir() && is_directory, "the archive has that path twice");
                self.update_directory(&path, &relative, inode)
            }
        }
    }

    /// Opens the parent of an entry, and creates what is missing of it. The entry's path is valid while that is open.
    fn locate(&mut self, relative: &Path) -> Result<(File, PathBuf)> {
        let open = |path: &Path| File::options().read(true).custom_flags(O_DIRECTORY | O_NOFOLLOW).open(path);
        let mut directory = open(&self.root)?;
        let mut reached = PathBuf::new();

        for name in relative.parent().unwrap_or(Path::new("")) {
            let path = pinned(&directory).join(name);
            reached.push(name);
            match path.symlink_metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => keeping_time(&directory, || {
                    self.create(&path, &reached, &Kind::Directory, implied_directory(IMPLIED_MODE))
                })?,
                found => ensure!(
                    found?.is_dir(),
                    "its path leads through {}, which is a link or a file",
                    quoted(name.as_bytes())
                ),
            }
            directory = open(&path)?;
        }

        let path = pinned(&directory).join(relative.file_name().context("it has no name")?);
        Ok((directory, path))
    }

    fn create(&mut self, path: &Path, relative: &Path, kind: &Kind, inode: Inode) -> Result<()> {
        let (files, bytes, blocks) = match kind {
            Kind::File(layout) => (1, layout.data_bytes(), layout.blocks()),
            Kind::Directory => (1, 0, 1),
            Kind::Symlink | Kind::Fifo | Kind::Device => (1, 0, 0),
            Kind::HardLink(_) => (0, 0, 0),
        };
        (self.admit)(Stats { files, bytes, blocks, changed: 0 })?;

        let mut contents = Contents::default();
        match kind {
            Kind::File(layout) => contents = self.fill(path, layout)?,
            Kind::Directory => fs::create_dir(path)?,
            Kind::Symlink => symlink(OsStr::from_bytes(&inode.target.0), path)?,
            Kind::Fifo => mkfifo(path, Mode::empty())?,
            Kind::Device => unreachable!("`add` rejects devices"),
            Kind::HardLink(target) => return self.link(target, path, relative),
        }

        xattr::remove_acls(path)?;
        self.describe(path, relative, inode, contents)
    }

    /// Writes a regular file's data, and leaves its holes.
    fn fill(&mut self, path: &Path, layout: &Layout) -> Result<Contents> {
        let file = File::create_new(path)?;
        file.set_len(layout.size).with_context(|| format!("cannot give it its {} bytes", layout.size))?;

        let mut checksum = Checksum::new();
        for extent in &layout.extents {
            for offset in extent.clone().step_by(CHUNK_BYTES) {
                let data = &mut self.buffer[..(extent.end - offset).min(CHUNK_BYTES as u64) as usize];
                self.archive.read(data)?;
                (self.admit)(Stats::default())?;

                file.write_all_at(data, offset)?;
                checksum.update(offset, data);
            }
        }
        Ok(checksum.finish(layout.size))
    }

    fn link(&mut self, target: &[u8], path: &Path, relative: &Path) -> Result<()> {
        const OUTSIDE: &str = "its target is outside the volume";
        let target = self.paths.relative(target).context(OUTSIDE)?.context(OUTSIDE)?;
        let (_parent, source) = self.locate(&target).context("its target")?;
        let metadata = source.symlink_metadata().context("its target is not an earlier entry")?;
        ensure!(!metadata.is_dir(), "its target is a directory");
        fs::hard_link(&source, path)?;

        let is_full = self.linked.len() >= MAX_HARD_LINKED_FILES as usize;
        let term = match self.linked.entry(metadata.ino()) {
            MapEntry::Occupied(entry) => entry.into_mut(),
            MapEntry::Vacant(_) if is_full => {
                bail!("more than {MAX_HARD_LINKED_FILES} files have hard links")
            }
            MapEntry::Vacant(entry) => {
                let mut meter = |_: u64| (self.admit)(Stats::default());
                entry.insert(Term::read(&source, &target, &mut self.buffer, &mut meter)?)
            }
        };
        self.digest.link(term, relative);
        Ok(())
    }

    /// Replaces the attributes of a directory that an earlier entry has created or implied.
    fn update_directory(&mut self, path: &Path, relative: &Path, inode: Inode) -> Result<()> {
        self.digest.remove(Term::read(path, relative, &mut self.buffer, &mut |_| Ok(()))?);
        for (name, _) in xattr::read_all(&File::open(path)?)? {
            if !xattr::is_automatic(&name.0) {
                xattr::remove(path, &name.0)?;
            }
        }

        self.describe(path, relative, inode, Contents::default())
    }

    /// Sets the attributes of an inode, and adds it to the digest.
    fn describe(&mut self, path: &Path, relative: &Path, mut inode: Inode, contents: Contents) -> Result<()> {
        set_attributes(path, &inode)?;

        let metadata = path.symlink_metadata()?;
        let mtime = (metadata.mtime(), metadata.mtime_nsec());
        if mtime != inode.mtime {
            self.warnings.add("rounded a time that the node's filesystem cannot store", relative);
            self.has_rounded_times = true;
            inode.mtime = mtime;
        }

        self.digest.add(relative, &inode, contents);
        Ok(())
    }
}

fn implied_directory(mode: u32) -> Inode {
    Inode {
        mode: S_IFDIR | mode,
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        mtime: (Timestamp::now().as_second(), 0),
        ..Inode::default()
    }
}

/// Adds an entry to a directory, whose own entry may have set its time already.
fn keeping_time(directory: &File, add: impl FnOnce() -> Result<()>) -> Result<()> {
    let modified = directory.metadata()?.modified()?;
    add()?;
    Ok(directory.set_modified(modified)?)
}

#[cfg(test)]
mod oracle;
#[cfg(test)]
mod tests;
