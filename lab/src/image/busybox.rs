//! Finds the busybox that `FROM busybox` stands for.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use wladm_host::command::{install_command, run};
use wladm_host::node::release;

/// Returns a busybox from PATH or beside wladm: the first static one, or else the first.
pub(super) fn find() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    find_in(std::env::split_paths(&path).chain([release::installed()?]))
}

/// Returns the loader and the shared libraries that a binary needs.
pub(super) fn libraries(binary: &Path) -> Result<Vec<String>> {
    if is_static(binary) {
        return Ok(Vec::new());
    }

    let listing = run("ldd", &[&*binary.to_string_lossy()])
        .with_context(|| format!("cannot list the libraries of {}", binary.display()))?;
    Ok(listing.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned).collect())
}

fn find_in(directories: impl IntoIterator<Item = PathBuf>) -> Result<PathBuf> {
    let candidates = directories.into_iter().map(|directory| directory.join("busybox"));
    let found =
        candidates.filter(|path| path.is_file()).min_by_key(|path| !is_static(path)).with_context(|| {
            format!("FROM busybox needs this machine's busybox: {}", install_command(&["busybox"]))
        })?;
    Ok(std::path::absolute(found)?)
}

/// A dynamic binary names its loader, that of glibc or musl, near its start.
fn is_static(path: &Path) -> bool {
    fs::read(path).is_ok_and(|binary| {
        binary.starts_with(b"\x7fELF") && !binary.windows(4).take(4096).any(|part| part == b"/ld-")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_static_busybox_is_preferred() {
        let root = tempfile::tempdir().unwrap();
        let directories =
            ["\x7fELF/lib64/ld-linux-x86-64.so.2", "\x7fELF/lib/ld-musl-x86_64.so.1", "#!/bin/sh", "\x7fELF"]
                .map(|content| {
                    let directory = tempfile::tempdir_in(&root).unwrap().keep();
                    fs::write(directory.join("busybox"), content).unwrap();
                    directory
                });

        assert_eq!(find_in(directories.clone()).unwrap(), directories[3].join("busybox"));
        assert_eq!(find_in(directories[..3].to_vec()).unwrap(), directories[0].join("busybox"));
    }

    #[test]
    fn a_dynamic_binary_runs_with_only_its_libraries() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().to_str().unwrap();
        for file in libraries(Path::new("/bin/sh")).unwrap().iter().map(String::as_str).chain(["/bin/sh"]) {
            run("install", &["-D", file, &format!("{root}{file}")]).unwrap();
        }

        assert_eq!(run("chroot", &[root, "/bin/sh", "-c", "printf ok"]).unwrap(), "ok");
    }
}
