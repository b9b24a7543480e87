//! Makes a Debian package of the staged tree and the files in deploy/package.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::VERSION;
use super::elf::GlibcVersion;
use super::package::Package;
use super::tree::{copy, normalize_modes, write};
use crate::command::output;

/// Writes the package to `deb`. Moves `prefix` into a directory that it creates beside `deb`.
pub(super) fn build(input: &Package, glibc: Option<GlibcVersion>, prefix: &Path, deb: &Path) -> Result<()> {
    let &Package { root, toolchain, time, xz_level, .. } = input;
    let (sources, work) = (root.join("deploy/package"), deb.with_file_name("deb"));
    let package = work.join("debian/windlass");
    let (usr, doc) = (package.join("usr"), package.join("usr/share/doc/windlass"));
    fs::create_dir_all(&package)?;
    fs::rename(prefix, &usr)?;
    // Debian's zsh reads site-functions only below /usr/local.
    fs::rename(usr.join("share/zsh/site-functions"), usr.join("share/zsh/vendor-completions"))?;

    let control = sources.join("control");
    let control =
        fs::read_to_string(&control).with_context(|| format!("cannot read {}", control.display()))?;
    let maintainer = control.lines().find_map(|line| line.strip_prefix("Maintainer: "));
    let maintainer = maintainer.context("deploy/package/control names no Maintainer")?;
    let date = time.strftime("%a, %d %b %Y %H:%M:%S +0000");
    let changelog = format!(
        "windlass ({VERSION}) stable; urgency=medium\n\n  * Windlass {VERSION}.\n\n -- {maintainer}  {date}\n"
    );
    write(&work.join("debian/changelog"), &changelog)?;
    write(&work.join("debian/control"), control.as_str())?;
    write(&doc.join("changelog"), &changelog)?;
    output(Command::new("gzip").args(["--best", "--no-name"]).arg(doc.join("changelog")))?;
    copy(&sources.join("copyright"), &doc.join("copyright"))?;

    let files = output(Command::new("find").args(["usr", "-type", "f"]).current_dir(&package))?;
    let mut files: Vec<_> = files.lines().collect();
    files.sort_unstable();
    write(
        &package.join("DEBIAN/md5sums"),
        output(Command::new("md5sum").args(files).current_dir(&package))?,
    )?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&sources.join(script), &package.join("DEBIAN").join(script))?;
    }
    // dpkg-shlibdeps knows only this machine's libraries. Debian 10 calls libgcc-s1 libgcc1.
    let libraries = glibc.map(|glibc| format!("libc6 (>= {glibc}), libgcc-s1 | libgcc1")).unwrap_or_default();
    output(
        Command::new("dpkg-gencontrol")
            .args(["-Pdebian/windlass", &format!("-Vshlibs:Depends={libraries}")])
            .env("DEB_HOST_ARCH", toolchain.architecture.to_string())
            .current_dir(&work),
    )?;
    normalize_modes(&package)?;
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zxz", &format!("-z{xz_level}"), "--build"])
            .args([&package, deb])
            .env("SOURCE_DATE_EPOCH", time.as_second().to_string()),
    )?;
    Ok(())
}
