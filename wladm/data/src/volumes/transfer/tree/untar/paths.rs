//! Turns an archive's paths into paths inside a volume, and strips their leading directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::super::MAX_DEPTH;
use super::super::archive::quoted;

pub(super) struct Paths {
    /// How many components are stripped. As for GNU tar, `.` is one.
    strip: usize,
    /// The directory that is stripped, as far as it is known.
    stripped: PathBuf,
    /// Whether a path had all components of `stripped`.
    has_root: bool,
    /// How many components come before the top entry in the last path.
    pub top_level: usize,
}

impl Paths {
    pub(super) fn new(strip: usize) -> Self {
        Self { strip, stripped: PathBuf::new(), has_root: false, top_level: strip }
    }

    /// The path without `.`, if it stays inside the volume. It is empty for the root, and `None` for a directory above.
    pub(super) fn relative(&mut self, path: &[u8]) -> Result<Option<PathBuf>> {
        let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(OsStr::from_bytes);
        let depth = names.clone().skip(self.strip).filter(|name| *name != ".").count();
        ensure!(
            !path.starts_with(b"/"),
            "its path is absolute: create the archive with `tar -C DIRECTORY .`"
        );
        ensure!(names.clone().all(|name| name != ".."), "its path has ..");
        ensure!(!path.contains(&0), "its path has a null byte");
        ensure!(depth <= MAX_DEPTH, "it is more than {MAX_DEPTH} levels deep");

        let reaches_root = names.clone().count() >= self.strip;
        self.note_stripped(
            names.clone().take(self.strip).filter(|name| *name != ".").collect(),
            reaches_root,
        )?;

        let rest = names.skip(self.strip);
        if depth > 0 {
            self.top_level = self.strip + rest.clone().take_while(|name| *name == ".").count();
        }
        Ok(reaches_root.then(|| rest.filter(|name| *name != ".").collect()))
    }

    /// Whether any path was the volume's root, or inside it.
    pub(super) fn has_root(&self) -> bool {
        self.has_root
    }

    /// GNU tar would merge the directories that it strips. Here all paths must lead to one, so that none is lost.
    fn note_stripped(&mut self, stripped: PathBuf, reaches_root: bool) -> Result<()> {
        if stripped != self.stripped {
            let is_deeper = stripped.starts_with(&self.stripped) && !self.has_root;
            let is_above = self.stripped.starts_with(&stripped) && !reaches_root;
            ensure!(
                is_deeper || is_above,
                "it is outside {}, and --strip-components can only remove one directory's path",
                quoted(self.stripped.as_os_str().as_bytes())
            );
            if is_deeper {
                self.stripped = stripped;
            }
        }

        self.has_root |= reaches_root;
        Ok(())
    }
}
