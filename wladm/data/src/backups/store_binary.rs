//! Runs `windlass-store snapshot`. Snapshots pass through pipes, so no second copy lands on a disk. All calls block.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use wladm_host::config::Component;
use wladm_host::node::host::Host;
use wladm_host::node::{StoreStart, release, services};

use super::archive::Archive;

const NAME: &str = "windlass-store";

/// A `windlass-store` that has the `snapshot` commands, which that of the first release lacks.
pub(crate) struct StoreBinary(PathBuf);

/// What a snapshot holds.
#[derive(Deserialize)]
pub(crate) struct Summary {
    pub revision: i64,
    pub keys: u64,
}

/// Fails if the host's store is etcd.
pub(crate) fn ensure_windlass(host: &Host) -> Result<()> {
    let store = &host.binaries.store;
    ensure!(
        host.binaries.has_windlass_store(),
        "this host's store is {}, and wladm backs up and restores only {NAME}: use etcd's own `etcdctl snapshot`",
        store.display()
    );
    Ok(())
}

impl StoreBinary {
    /// Finds the binary that `host` runs, or else the one beside wladm.
    pub(crate) fn find(host: Option<&Host>) -> Result<Self> {
        let own = host.filter(|host| ensure_windlass(host).is_ok());
        let own = own.map(|host| host.binaries.binary(Component::Store));
        let beside = release::installed()?.join(NAME);
        let has_snapshot_command = |path: &PathBuf| {
            Command::new(path)
                .args(["snapshot", "--help"])
                .output()
                .is_ok_and(|output| output.status.success())
        };
        own.into_iter().chain([beside.clone()]).find(has_snapshot_command).map(Self).with_context(|| {
            format!(
                "{} is missing or older than wladm: install all binaries in one directory",
                beside.display()
            )
        })
    }

    /// Loads the archive's snapshot as a restore would.
    pub(crate) fn verify(&self, archive: &Archive) -> Result<Summary> {
        Ok(serde_json::from_slice(&feed(self.spawn("verify", &[])?, archive)?)?)
    }

    /// Fills the empty data directory of the member of `host`.
    pub(crate) fn restore(&self, host: &Host, archive: &Archive, bump: i64) -> Result<()> {
        let store = Some(StoreStart::new_cluster(std::slice::from_ref(&host.machine)));
        let mut flags = services::component(&Host { store, ..host.clone() }, Component::Store).arguments;
        flags.push(format!("--bump-revision={bump}"));
        feed(self.spawn("restore", &flags)?, archive).map(drop)
    }

    /// Writes a snapshot of the stopped member of `host`.
    pub(crate) fn export(&self, host: &Host, out: &mut dyn Write) -> Result<()> {
        self.export_with(&services::component(host, Component::Store).arguments, out)
    }

    /// Writes a snapshot from root's `copy` of the data directory and the log of `host`.
    pub(crate) fn export_copy(&self, host: &Host, copy: &Path, out: &mut dyn Write) -> Result<()> {
        let mut flags = services::component(host, Component::Store).arguments;
        flags.retain(|flag| {
            !["--data-dir=", "--wal-dir=", "--run-as-user="].iter().any(|name| flag.starts_with(name))
        });
        flags.push(format!("--data-dir={}", copy.display()));
        self.export_with(&flags, out)
    }

    fn export_with(&self, flags: &[String], out: &mut dyn Write) -> Result<()> {
        let mut child = self.spawn("export", flags)?;
        let copied = io::copy(&mut child.stdout.take().context("its output is a pipe")?, out);
        let ended = finish(child);
        copied?;
        ended.map(drop)
    }

    fn spawn(&self, verb: &str, flags: &[String]) -> Result<Child> {
        let mut command = Command::new(&self.0);
        // Standard error is read last, and a log would fill that pipe.
        command.args(["snapshot", verb, "-"]).args(flags).env("RUST_LOG", "error");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        child.with_context(|| format!("cannot run {}", self.0.display()))
    }
}

fn feed(mut child: Child, archive: &Archive) -> Result<Vec<u8>> {
    let mut input = child.stdin.take().context("its input is a pipe")?;
    let copied = archive.snapshot().and_then(|mut snapshot| Ok(io::copy(&mut snapshot, &mut input)?));
    drop(input);
    let output =
        finish(child).with_context(|| format!("cannot load the snapshot in {}", archive.path.display()))?;
    copied?;
    Ok(output)
}

fn finish(child: Child) -> Result<Vec<u8>> {
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{NAME} failed ({}): {}", output.status, stderr.trim());
    Ok(output.stdout)
}
