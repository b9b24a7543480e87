//! Which release a host runs and ran before, and whether it may return to that one.

pub mod journal;
pub mod skew;

use std::path::Path;

use anyhow::{Context, Result, ensure};

use self::journal::Journal;
use self::skew::Skew;
use crate::config::new_fields::NEW_FIELDS;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::release;

/// Whether an upgrade of `host` has begun and not ended.
pub fn is_pending(host: &Host) -> Result<bool> {
    Ok(Journal::open(host)?.pending.is_some())
}

/// The version of the binary `wladm`; empty if it does not run.
pub fn version_of(wladm: &Path) -> Vec<u64> {
    release::version(&crate::command::run(&wladm.to_string_lossy(), &["--version"]).unwrap_or_default())
}

/// Fails if this wladm must not change the binaries of `host`: its release is out of reach, or the upgrade of another
/// release is unfinished there.
pub fn ensure_supported(host: &Host) -> Result<()> {
    let name = &host.machine.name;
    let Some(pending) = Journal::open(host)?.pending else {
        return skew::ensure_supported(name, &version_of(&host.wladm));
    };

    let owner = version_of(&pending.to.wladm);
    ensure!(
        matches!(Skew::of(&owner), Skew::SameMinor | Skew::Unknown),
        "{name} has an unfinished upgrade or rollback of release {}: first end it there, with `{}` or its --rollback",
        skew::dotted(&owner),
        command!("{} upgrade", pending.to.wladm.display())
    );
    skew::ensure_supported(name, &version_of(&pending.from.wladm))
}

/// Forgets the previous release and any unfinished upgrade of a stopped host that gets other binaries at once.
pub fn forget(host: &Host) -> Result<()> {
    Journal::close(host)
}

/// Fails if `host` cannot go to the release of `wladm`, and says what is in the way.
pub fn ensure_can_run(host: &Host, wladm: &Path) -> Result<()> {
    let version = version_of(wladm);
    if version.is_empty() {
        // A binary that does not run here is reported by the checks that follow.
        return Ok(());
    }

    ensure!(
        Skew::of(&version).is_supported(),
        "{} is of release {}, so nothing was changed: the wladm of {} goes only to the minor release before or after its own",
        wladm.display(),
        skew::dotted(&version),
        env!("CARGO_PKG_VERSION")
    );
    NEW_FIELDS.ensure_readable_by(&host.cluster.config, &version)
}

/// Fails if `host` has no release to return to, or must not run that release.
pub fn ensure_can_roll_back(host: &Host) -> Result<()> {
    let journal = Journal::open(host)?;
    let earlier = match journal.pending {
        Some(pending) if pending.is_undoing => return Ok(()),
        Some(pending) => pending.from,
        None => journal.previous.context("this host has no previous release to return to")?,
    };
    ensure_can_run(host, &earlier.wladm)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    use super::journal::{Pending, Release};
    use super::*;

    /// A wladm that is `offset` minor releases from this one. `None` gives one that does not run.
    fn wladm(root: &Path, offset: Option<i64>) -> PathBuf {
        let Some(offset) = offset else { return root.join("missing") };
        let path = root.join(format!("wladm{offset}"));
        let script = root.join("script");
        let version = skew::dotted(&skew::minor_release(offset));

        fs::write(&script, format!("#!/bin/sh\necho wladm {version}\n")).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        // A child that another test forks would keep a file busy that this process has written.
        crate::command::run("cp", &[&script, &path]).unwrap();
        path
    }

    fn release(host: &Host, offset: Option<i64>) -> Release {
        Release::planned(host, host.binaries.clone(), wladm(&host.root, offset)).unwrap()
    }

    fn outcome(result: Result<()>) -> String {
        result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
    }

    #[test]
    fn a_host_needs_a_supported_release_and_no_journal_of_another() {
        for (running, unfinished, expected) in [
            (Some(0), None, "accepted"),
            (Some(-1), None, "accepted"),
            (None, None, "accepted"),
            (Some(-2), None, "too old"),
            (Some(2), None, "too new"),
            (Some(0), Some((-1, 0)), "accepted"),
            (Some(-1), Some((-2, -1)), "unfinished upgrade"),
            (Some(-1), Some((-1, -1)), "unfinished upgrade"),
            (Some(0), Some((0, 1)), "unfinished upgrade"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let host = Host { wladm: wladm(root.path(), running), ..Host::example(root.path()) };
            let pending = unfinished.map(|(from, to)| Pending {
                from: release(&host, Some(from)),
                to: release(&host, Some(to)),
                is_undoing: false,
                restarts_runtime: false,
            });
            Journal { previous: None, pending }.save(&host).unwrap();

            let found = outcome(ensure_supported(&host));
            assert!(found.contains(expected), "{running:?} {unfinished:?}: {found}");
        }
    }

    #[test]
    fn a_rollback_reaches_only_the_previous_minor_release() {
        for (previous, expected) in [(0, "accepted"), (-1, "accepted"), (-2, "nothing was changed")] {
            let root = tempfile::tempdir().unwrap();
            let host = Host::example(root.path());
            Journal { previous: Some(release(&host, Some(previous))), pending: None }.save(&host).unwrap();

            let found = outcome(ensure_can_roll_back(&host));
            assert!(found.contains(expected), "{previous}: {found}");
        }
    }
}
