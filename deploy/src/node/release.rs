//! The binaries that a host runs. They are its own links or copies, so a package upgrade changes nothing that runs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;

use crate::config::Component;

/// Holds a directory of binaries for each release that the host has run.
pub(crate) const RELEASES: &str = "/var/lib/windlass/releases";

/// The directory of the running wladm, where the other binaries are installed too.
pub(crate) fn installed() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.parent().context("a binary is in a directory")?.to_owned())
}

/// Links or copies wladm and the components in `source` into a new directory below [`RELEASES`].
pub(crate) fn keep(source: &Path) -> Result<PathBuf> {
    let directory = Path::new(RELEASES).join(Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string());
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let components = Component::ALL.map(|component| format!("windlass-{}", component.name()));
    for name in components.iter().map(String::as_str).chain(["wladm"]) {
        let (from, to) = (source.join(name), directory.join(name));
        let keep = || {
            let from = from.canonicalize()?;
            fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
            File::open(&to)?.sync_all()
        };
        keep().with_context(|| format!("cannot copy {} to {}", from.display(), directory.display()))?;
    }
    File::open(&directory)?.sync_all()?;
    Ok(directory)
}
