//! The files of a release, laid out below an installation prefix such as /usr/local.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::toolchain::Toolchain;
use super::{BINARIES, licenses};
use crate::command::output;
use crate::{book, conda};

/// Fills `prefix` from the checkout and the built binaries.
pub(super) fn stage(root: &Path, toolchain: &Toolchain, binaries: &Path, prefix: &Path) -> Result<()> {
    let console = output(toolchain.command(&binaries.join("wlctl")).args(["console", "--licenses"]))
        .context("a release needs a wlctl with the console")?;
    let bin = prefix.join("bin");
    fs::create_dir_all(&bin)?;
    for name in BINARIES {
        output(toolchain.strip().arg("-o").arg(bin.join(name)).arg(binaries.join(name)))?;
        let version = output(toolchain.command(&bin.join(name)).arg("--version"))
            .with_context(|| format!("{name} for {} does not start", toolchain.architecture))?;
        ensure!(version.starts_with(name), "unexpected output of {name} --version: {version}");
    }
    for name in ["wladm", "wlctl"] {
        for (shell, path) in [
            ("bash", format!("share/bash-completion/completions/{name}")),
            ("fish", format!("share/fish/vendor_completions.d/{name}.fish")),
            ("zsh", format!("share/zsh/site-functions/_{name}")),
        ] {
            write(
                &prefix.join(path),
                output(toolchain.command(&bin.join(name)).args(["completion", shell]))?,
            )?;
        }
    }
    // The example ships as source: its image contains busybox, whose GPL would oblige us to ship busybox's source.
    for (source, target) in [
        ("deploy/systemd", "lib/systemd/system"),
        ("deploy/example/web", "share/windlass/example/web"),
        ("deploy/example/web.yaml", "share/windlass/example/web.yaml"),
        ("deploy/package/example.md", "share/windlass/example/README.md"),
        ("LICENSE", "share/doc/windlass/LICENSE"),
        ("NOTICE", "share/doc/windlass/NOTICE"),
    ] {
        copy(&root.join(source), &prefix.join(target))?;
    }
    let manual = prefix.join("share/doc/windlass/manual");
    if book::mdbook(root).is_available() {
        book::render(root, &manual)?;
        copy(&root.join("deploy/package/manual-notice"), &manual.join("NOTICE"))?;
    } else {
        eprintln!("warning: the manual is packaged as Markdown. To render it, {}", conda::INSTALL_HINT);
        copy(&root.join("docs"), &manual)?;
    }
    let pause = prefix.join("share/windlass/pause.tar");
    output(toolchain.command(&bin.join("wladm")).args(["image", "pause", "--output"]).arg(pause))?;
    let licenses = format!(
        "{}\nwlctl's console contains these npm packages.\n\n{console}",
        licenses::collect(root, toolchain.architecture)?
    );
    write(&prefix.join("share/doc/windlass/THIRD-PARTY-LICENSES"), licenses)?;
    normalize_modes(prefix)
}

/// Writes a file, creating its directory.
pub(super) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
    parent.and_then(|()| fs::write(path, content)).with_context(|| format!("cannot write {}", path.display()))
}

/// Copies a file, or the files below a directory, with their modes.
pub(crate) fn copy(source: &Path, target: &Path) -> Result<()> {
    if source.is_dir() {
        return entries(source)?
            .iter()
            .try_for_each(|path| copy(path, &target.join(path.strip_prefix(source)?)));
    }
    write(target, fs::read(source).with_context(|| format!("cannot read {}", source.display()))?)?;
    Ok(fs::set_permissions(target, fs::metadata(source)?.permissions())?)
}

/// What a directory contains, sorted by name.
pub(crate) fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Sets 0755 on directories and executables and 0644 on the rest, whatever the builder's umask.
pub(super) fn normalize_modes(path: &Path) -> Result<()> {
    let is_executable = fs::metadata(path)?.permissions().mode() & 0o100 != 0;
    fs::set_permissions(path, Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    if path.is_dir() {
        entries(path)?.iter().try_for_each(|entry| normalize_modes(entry))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkout_with_a_strict_umask_gives_files_that_everyone_can_use() {
        let directory = tempfile::tempdir().unwrap();
        let (source, target) = (directory.path().join("source"), directory.path().join("target"));
        for (name, mode) in [("web/start", 0o700), ("web.yaml", 0o600)] {
            write(&source.join(name), name).unwrap();
            fs::set_permissions(source.join(name), Permissions::from_mode(mode)).unwrap();
        }
        copy(&source, &target).unwrap();
        normalize_modes(&target).unwrap();
        let mode = |name| fs::metadata(target.join(name)).unwrap().permissions().mode() & 0o7777;
        assert_eq!([mode("web"), mode("web/start"), mode("web.yaml")], [0o755, 0o755, 0o644]);
        assert_eq!(fs::read_to_string(target.join("web/start")).unwrap(), "web/start");
    }
}
