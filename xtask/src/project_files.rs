//! Lists the project's files, in a clone or in an unpacked source archive.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::command::output;

/// The files that git knows, relative to `root`. Without a repository, those that `.gitignore` does not exclude.
pub(crate) fn list(root: &Path) -> Result<Vec<PathBuf>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z"]).current_dir(root);
    let empty = tempfile::tempdir()?;
    if !root.join(".git").exists() {
        output(Command::new("git").args(["init", "--bare"]).arg(empty.path()))?;
        git.env("GIT_DIR", empty.path()).env("GIT_WORK_TREE", root).args(["--others", "--exclude-standard"]);
    }

    Ok(output(&mut git)?.split('\0').map(PathBuf::from).filter(|path| root.join(path).is_file()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_archive_needs_no_repository() {
        let root = tempfile::tempdir().unwrap();
        for name in [".gitignore", "built", "source"] {
            std::fs::write(root.path().join(name), "/built\n").unwrap();
        }
        assert_eq!(list(root.path()).unwrap(), [".gitignore", "source"].map(PathBuf::from));
    }
}
