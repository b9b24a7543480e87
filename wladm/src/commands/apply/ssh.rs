//! Installs the helper on a host, and sends it requests over SSH.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;

use super::file::{HostSpec, State};
use super::remote::{Envelope, FORMAT, Request};
use super::shell::{Shell, Ssh};
use crate::node::release;
use crate::orders::staging::{self, Source, WLADM};
use crate::progress::Timeout;

/// A host that has the helper: a copy of the wladm that is applied, which performs the requests.
pub(super) struct Connection<'a> {
    shell: Shell<'a>,
    /// The binaries for the host's architecture.
    pub source: &'a Source,
    helper: String,
    timeout: Timeout,
}

impl<'a> Connection<'a> {
    /// Uploads the helper unless the host has it. Returns `None` for an empty host that is to stay so.
    pub(super) async fn open(
        host: &'a HostSpec,
        ssh: &'a Ssh<'a>,
        sources: &'a [Source],
        timeout: Timeout,
    ) -> Result<Option<Self>> {
        let shell = ssh.log_in(host).await?;
        let directories = release::staging_directories().map(|path| path.display().to_string()).join(" ");
        let probe =
            shell.run(&format!("set -- {directories}\n{}", include_str!("probe.sh")), "", &[]).await?;
        let [architecture, state, helper] = probe.split(' ').collect::<Vec<_>>()[..] else {
            bail!("unexpected output from the login shell: {probe:?}");
        };
        if host.state == State::Absent && state == "empty" {
            return Ok(None);
        }
        let source = sources.iter().find(|one| one.manifest.architecture == architecture);
        let source =
            source.with_context(|| staging::no_binaries(&architecture.escape_debug().to_string()))?;
        let (sha256, mut helper) = (&source.manifest.binaries[WLADM].sha256, helper.to_owned());
        if !helper.ends_with(sha256) {
            let script = format!("set -- {sha256} {directories}\n{}", include_str!("upload.sh"));
            helper = shell.run(&script, "", &[source.directory.join(WLADM)]).await?;
        }
        Ok(Some(Self { shell, source, helper, timeout }))
    }

    /// Sends a request, and prints the host's progress until it responds.
    pub(super) async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        self.call_with_files(request, &[]).await
    }

    /// Runs a wladm command on the host, and returns its output.
    pub(super) async fn wladm(&self, arguments: &[&str]) -> Result<String> {
        self.call(Request::Run(arguments.iter().map(|one| (*one).to_owned()).collect())).await
    }

    /// Sends the binaries that the host lacks.
    pub(super) async fn stage(&self) -> Result<()> {
        let Source { directory, manifest } = self.source;
        let mut names: Vec<String> = self.call(Request::Stage(manifest.clone())).await?;
        // A host must not name other files of the workstation.
        names.retain(|name| manifest.binaries.contains_key(name));
        if names.is_empty() {
            return Ok(());
        }
        let bytes: u64 = names.iter().map(|name| manifest.binaries[name].bytes).sum();
        eprintln!("  {}: Uploading {} MiB", self.shell.host.name, bytes.div_ceil(1 << 20));
        let files = Vec::from_iter(names.iter().map(|name| directory.join(name)));
        self.call_with_files(Request::Receive(manifest.clone(), names), &files).await
    }

    async fn call_with_files<T: DeserializeOwned>(&self, request: Request, files: &[PathBuf]) -> Result<T> {
        let request = FORMAT.encode(&Envelope { timeout: self.timeout.timeout, request })? + "\0";
        let response = self.shell.run(&format!("exec {} apply-step", self.helper), &request, files).await?;
        serde_json::from_str(&response)
            .context("unexpected response: run the wladm of the release that you apply")
    }
}
