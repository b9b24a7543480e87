//! What becomes of a lab whose release is too old for this wladm: a running one is left alone, and a stopped one starts
//! on the new binaries, since no two releases then run together.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use wladm_host::node::host::Host;
use wladm_host::node::release;
use wladm_host::releases::skew::{self, Skew};
use wladm_host::releases::{self, version_of};

use super::state::{Lab, Setup};
use super::{machine, preflight};

/// Fails if a node is too old, or has the unfinished upgrade of another release.
pub(crate) fn ensure_can_upgrade(lab: &Lab) -> Result<()> {
    ensure_not_too_old(lab)?;

    for machine in &lab.machines {
        let name = &machine.name;
        let host = Host::find(&lab.root(name))?.with_context(|| {
            format!("{name} is not set up: run `{}`, then `{}`", lab.suggest("stop"), lab.suggest("start"))
        })?;
        releases::ensure_supported(&host).context("nothing was changed")?;
    }
    Ok(())
}

/// Fails if a node has binaries that this wladm must not run beside its own.
pub(crate) fn ensure_not_too_old(lab: &Lab) -> Result<()> {
    objection(lab)?.map_or(Ok(()), Err)
}

/// Gives the binaries of this wladm to a stopped lab that is too old. Fails if such a lab runs, or `bin_dir` asks for
/// other binaries.
pub(crate) fn leave_old_release(mut lab: Lab, bin_dir: Option<&Path>) -> Result<()> {
    let Some(objection) = objection(&lab)? else { return Ok(()) };
    let directory = release::installed()?;
    let is_running = lab.machines.iter().any(|machine| machine::init_of(&lab, &machine.name).is_some());
    if is_running || bin_dir.is_some_and(|wanted| wanted.canonicalize().ok().as_ref() != Some(&directory)) {
        return Err(objection);
    }

    lab.binaries.directory = directory;
    preflight::check(&lab)?;
    eprintln!(
        "The lab's release is too old, so it starts on the binaries in {}.",
        lab.binaries.directory.display()
    );
    switch_binaries(&lab, std::env::current_exe()?)
}

/// The lab's file comes first: if this is interrupted, a node that is still old has it repeated.
fn switch_binaries(lab: &Lab, wladm: PathBuf) -> Result<()> {
    lab.save()?;

    for machine in &lab.machines {
        let Some(mut host) = Host::find(&lab.root(&machine.name))? else { continue };
        releases::forget(&host)?;
        host.binaries.directory.clone_from(&lab.binaries.directory);
        host.wladm.clone_from(&wladm);
        host.save()?;
    }
    Ok(())
}

/// The error for the first node that is too old. The hosts of an empty lab are the user's, like real ones.
fn objection(lab: &Lab) -> Result<Option<anyhow::Error>> {
    if lab.setup == Setup::Empty {
        return Ok(None);
    }

    for machine in &lab.machines {
        let host = Host::find(&lab.root(&machine.name))?;
        let version =
            version_of(&host.map_or_else(|| lab.binaries.directory.join("wladm"), |host| host.wladm));
        if Skew::of(&version).is_too_old()
            && let Err(error) = skew::ensure_supported(&machine.name, &version)
        {
            return Ok(Some(anyhow!(
                "{error}. Nothing was changed.\nOr run `{}` and `{}`, which starts the lab on this release for good.",
                lab.suggest("stop"),
                lab.suggest("start")
            )));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::disk;

    /// Writes a directory whose wladm has this version.
    fn binaries(directory: &Path, version: &str) -> PathBuf {
        let script = directory.join("script");
        let binaries = directory.join(version);
        fs::create_dir(&binaries).unwrap();
        fs::write(&script, format!("#!/bin/sh\necho wladm {version}\n")).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();

        // A child that another test forks would keep a file busy that this process has written.
        wladm_host::command::run("cp", &[&script, &binaries.join("wladm")]).unwrap();
        binaries
    }

    #[test]
    fn an_old_lab_is_not_upgraded_until_all_its_nodes_have_the_new_binaries() {
        let directory = tempfile::tempdir().unwrap();
        let mut lab = Lab { directory: directory.path().to_owned(), setup: Setup::Direct, ..Lab::example() };
        lab.binaries.directory = binaries(directory.path(), "0.4.0");
        for machine in &lab.machines {
            let mut host = disk::install(&lab, machine, lab.root(&machine.name)).unwrap();
            host.wladm = lab.binaries.directory.join("wladm");
            host.save().unwrap();
        }

        let error = ensure_can_upgrade(&lab).unwrap_err().to_string();
        assert!(error.starts_with("cp1 runs release 0.4.0") && error.contains("go through 0.5.0"), "{error}");

        lab.binaries.directory = binaries(directory.path(), env!("CARGO_PKG_VERSION"));
        assert!(ensure_not_too_old(&lab).is_err(), "the nodes' own state counts");
        switch_binaries(&lab, lab.binaries.directory.join("wladm")).unwrap();
        ensure_can_upgrade(&lab).unwrap();
        assert_eq!(Host::find(&lab.root("cp1")).unwrap().unwrap().binaries, lab.binaries);
    }
}
