//! Reaches a host through the system's ssh, so that its keys, agent, known hosts and jump hosts apply.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::file::{HostSpec, State};
use super::remote::{Envelope, FORMAT, Request};
use crate::node::release;
use crate::node::supervisor::SERVICE_PATH;
use crate::orders::action;
use crate::orders::staging::{self, BUFFER_BYTES, Source, WLADM};
use crate::progress::Timeout;

/// No prompts, since several connections run at once; and a dead host ends its connection within a minute.
const OPTIONS: [&str; 4] = ["-T", "-oBatchMode=yes", "-oConnectTimeout=20", "-oServerAliveInterval=15"];
/// The exit code of ssh for its own errors.
const SSH_FAILED: i32 = 255;
/// Limit of each output stream of a remote command.
const MAX_OUTPUT_BYTES: u64 = 32 << 20;

/// A host that has the helper: a copy of the wladm that is applied, which performs the requests.
pub(super) struct Connection<'a> {
    shell: Shell<'a>,
    /// The binaries for the host's architecture.
    pub source: &'a Source,
    helper: String,
    timeout: Timeout,
}

/// Runs scripts on a host as root.
struct Shell<'a> {
    host: &'a HostSpec,
    config: Option<&'a Path>,
}

impl<'a> Connection<'a> {
    /// Uploads the helper unless the host has it. Returns `None` for an empty host that is to stay so.
    pub(super) async fn open(
        host: &'a HostSpec,
        config: Option<&'a Path>,
        sources: &'a [Source],
        timeout: Timeout,
    ) -> Result<Option<Self>> {
        let shell = Shell { host, config };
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

impl Shell<'_> {
    /// Runs `script` with `text` and then `files` as its input, and returns the last line of its output.
    async fn run(&self, script: &str, text: &str, files: &[PathBuf]) -> Result<String> {
        let (destination, mut command) = (self.host.destination(), Command::new("ssh"));
        if let Some(config) = self.config {
            command.arg("-F").arg(config);
        }
        command.args(OPTIONS).args(["--", &destination, &as_root(script)]).kill_on_drop(true);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.context("cannot run ssh: install OpenSSH's client")?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((mut stdin, stdout), stderr) = pipes.expect("all streams are piped");
        let send = async move {
            stdin.write_all(text.as_bytes()).await?;
            for path in files {
                let mut file = BufReader::with_capacity(BUFFER_BYTES, tokio::fs::File::open(path).await?);
                tokio::io::copy_buf(&mut file, &mut stdin).await?;
            }
            anyhow::Ok(())
        };
        let receive = async move {
            let mut output = Vec::new();
            stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await.map(|_| output)
        };
        let prefix = format!("  {}: ", self.host.name);
        let (sent, output, error) =
            tokio::join!(send, receive, action::relay(stderr.take(MAX_OUTPUT_BYTES), &prefix));
        match (child.wait().await?, error) {
            (status, _) if status.success() => sent?,
            (_, Some(error)) => bail!(error),
            (status, None) if status.code() == Some(SSH_FAILED) => {
                bail!("ssh failed: `ssh {destination}` must log in without a question or password")
            }
            (status, None) => {
                bail!("the remote command failed ({status}); it needs root, or sudo without a password")
            }
        }
        Ok(String::from_utf8_lossy(&output?).lines().last().unwrap_or_default().to_owned())
    }
}

/// The command line for the login shell. The script is encoded because csh and fish quote differently from sh.
fn as_root(script: &str) -> String {
    let script = BASE64_STANDARD.encode(format!("set -eu; umask 022; export PATH={SERVICE_PATH}\n{script}"));
    format!(r#"sh -c 's=; [ "$(id -u)" = 0 ] || s="sudo -nH"; exec $s sh -c "$(echo {script} | base64 -d)"'"#)
}
