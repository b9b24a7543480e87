//! Atomic file replacement: write a temporary file, fsync it, rename it, and fsync the directory.

use std::fs::{self, DirBuilder, File, Metadata};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, symlink};
use std::path::{Path, PathBuf};

/// A file could not be replaced.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}", path.display())]
pub struct WriteError {
    /// The file that was to be replaced.
    pub path: PathBuf,
    /// The system call's error.
    #[source]
    pub source: io::Error,
}

/// Keeps the [`io::ErrorKind`]. Render the result with [`crate::error_chain`] to see the cause.
impl From<WriteError> for io::Error {
    fn from(error: WriteError) -> Self {
        Self::new(error.source.kind(), error)
    }
}

/// Replaces a file so that readers see either the old or the new content, even after a power failure. Blocks.
#[derive(Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    mode: u32,
    owner: Option<u32>,
    preserved: Option<&'a Metadata>,
    directory_mode: Option<u32>,
    sync: bool,
    is_concurrent: bool,
}

impl<'a> AtomicFile<'a> {
    /// Defaults: mode 0o666 less the umask, fsync, an existing directory, and `PATH.tmp` as the temporary file.
    pub fn new(path: &'a Path) -> Self {
        Self {
            path,
            mode: 0o666,
            owner: None,
            preserved: None,
            directory_mode: None,
            sync: true,
            is_concurrent: false,
        }
    }

    /// Creates the file with `mode` less the umask.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    /// Makes the user `owner`, if given, the file's owner.
    pub fn owner(self, owner: Option<u32>) -> Self {
        Self { owner, ..self }
    }

    /// Gives the file exactly the permissions, owner and group of `old`, if given.
    pub fn preserve(self, old: Option<&'a Metadata>) -> Self {
        Self { preserved: old, ..self }
    }

    /// Creates missing parent directories with `mode` less the umask.
    pub fn create_directories(self, mode: u32) -> Self {
        Self { directory_mode: Some(mode), ..self }
    }

    /// With `false`, skips both fsyncs: a power failure can then leave the file empty.
    pub fn sync(self, sync: bool) -> Self {
        Self { sync, ..self }
    }

    /// Uses a random temporary name, for a file that several processes may write. A crash leaves that file behind.
    pub fn concurrent(self) -> Self {
        Self { is_concurrent: true, ..self }
    }

    /// Replaces the path with a regular file.
    pub fn write(self, content: impl AsRef<[u8]>) -> Result<(), WriteError> {
        self.replace(|temporary| {
            let mut file = File::options().write(true).create_new(true).mode(self.mode).open(temporary)?;
            if let Some(old) = self.preserved {
                let new = file.metadata()?;
                if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
                    fchown(&file, Some(old.uid()), Some(old.gid()))?;
                }
                file.set_permissions(old.permissions())?;
            } else if self.owner.is_some() {
                fchown(&file, self.owner, None)?;
            }
            file.write_all(content.as_ref())?;
            if self.sync { file.sync_all() } else { Ok(()) }
        })
    }

    /// Replaces the path with a symbolic link to `target`.
    pub fn symlink(self, target: impl AsRef<Path>) -> Result<(), WriteError> {
        self.replace(|temporary| symlink(target, temporary))
    }

    fn replace(&self, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), WriteError> {
        let replace = || {
            let path = std::path::absolute(self.path)?;
            let directory = path.parent().unwrap_or(&path);
            if let Some(mode) = self.directory_mode {
                DirBuilder::new().recursive(true).mode(mode).create(directory)?;
            }
            let temporary = if self.is_concurrent {
                directory.join(format!(".tmp-{:016x}", RandomState::new().hash_one(&path)))
            } else {
                path.with_added_extension("tmp")
            };
            // A crash may have left one. If it cannot be removed, `create` fails.
            let _ = fs::remove_file(&temporary);
            if let Err(error) = create(&temporary).and_then(|()| fs::rename(&temporary, &path)) {
                let _ = fs::remove_file(&temporary);
                return Err(error);
            }
            if self.sync { File::open(directory)?.sync_all() } else { Ok(()) }
        };
        replace().map_err(|source| WriteError { path: self.path.to_owned(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_files_and_links_and_leaves_no_temporary_file() {
        let root = tempfile::tempdir().unwrap();
        let (file, link) = (root.path().join("a/file"), root.path().join("a/link"));
        let error = AtomicFile::new(&file).write("lost").unwrap_err();
        assert_eq!(error.path, file);
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::NotFound);

        AtomicFile::new(&file).create_directories(0o700).concurrent().mode(0o600).write("old").unwrap();
        fs::write(file.with_added_extension("tmp"), "left by a crash").unwrap();
        AtomicFile::new(&file).preserve(Some(&file.metadata().unwrap())).write("new").unwrap();
        for target in ["missing", "file"] {
            AtomicFile::new(&link).sync(false).symlink(target).unwrap();
        }
        assert_eq!(fs::read(&link).unwrap(), b"new");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(root.path().join("a")).unwrap().count(), 2);
    }
}
