//! Finds the static busybox that `FROM busybox` stands for.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use deploy::command::{install_command, is_in_path};
use deploy::node::release;

use crate::suggest;

/// Debian's busybox-static is only unpacked, since installing it would remove the package busybox.
const UNPACK: &str = "apt-get download busybox-static && dpkg-deb -x busybox-static_*.deb static && \
                      PATH=$PATH:$PWD/static/bin:$PWD/static/usr/bin";

/// Returns the first static busybox in PATH, or else the one beside wladm.
pub(super) fn find() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    find_in(std::env::split_paths(&path).chain([release::installed()?]))
}

fn find_in(directories: impl IntoIterator<Item = PathBuf>) -> Result<PathBuf> {
    let candidates = directories.into_iter().map(|directory| directory.join("busybox"));
    let candidates = Vec::from_iter(candidates.filter(|path| path.is_file()));
    if let Some(found) = candidates.iter().find(|path| is_static(path)) {
        return Ok(std::path::absolute(found)?);
    }

    let Some(dynamic) = candidates.first() else {
        bail!("FROM busybox needs a static busybox: {}", suggest::as_root(&install_command(&["busybox"])));
    };
    let example =
        if is_in_path("apt-get") { format!(", for example with `{UNPACK}`") } else { String::new() };
    bail!("{} needs libraries: put a static busybox in PATH or beside wladm{example}", dynamic.display())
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
    fn a_dynamic_busybox_is_skipped_and_its_package_is_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let directories =
            ["\x7fELF/lib64/ld-linux-x86-64.so.2", "\x7fELF/lib/ld-musl-x86_64.so.1", "#!/bin/sh", "\x7fELF"]
                .map(|content| {
                    let directory = tempfile::tempdir_in(&root).unwrap().keep();
                    fs::write(directory.join("busybox"), content).unwrap();
                    directory
                });

        assert_eq!(find_in(directories.clone()).unwrap(), directories[3].join("busybox"));
        let error = find_in(directories.into_iter().take(3)).unwrap_err().to_string();
        assert!(error.contains("needs libraries") && !error.contains(" install "), "{error}");
    }
}
