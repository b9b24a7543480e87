//! Finds executables on the `PATH` (Go's `exec.LookPath`).

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};

/// The distinct directories of `PATH`. An empty entry does not stand for the working directory.
pub(crate) fn directories() -> Vec<PathBuf> {
    let (path, mut seen) = (std::env::var_os("PATH").unwrap_or_default(), HashSet::new());
    std::env::split_paths(&path)
        .filter(|entry| !entry.as_os_str().is_empty() && seen.insert(entry.clone()))
        .collect()
}

/// Resolves a command. One with a slash is a path, and is not searched for.
pub(crate) fn find(command: &str) -> Option<PathBuf> {
    let directories = if command.contains('/') { vec![PathBuf::new()] } else { directories() };
    directories.iter().map(|directory| directory.join(command)).find(|path| is_executable(path))
}

/// Whether the path leads to a file that this user may execute.
pub(crate) fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}
