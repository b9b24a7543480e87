//! The real hosts: each gets the helper, a copy of the wladm that is applied, which performs requests over SSH.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::execute::in_parallel;
use super::hosts::Hosts;
use super::released;
use super::remote::{Envelope, FORMAT, Request};
use super::shell::{Shell, Ssh, Unreachable};
use crate::cluster::record::{self, Cluster};
use crate::commands::model::file::{ClusterFile, HostSpec, State};
use crate::commands::model::kubeconfig::UserKubeconfig;
use crate::commands::model::observed::{ClusterView, HostState};
use crate::node::release;
use crate::orders::staging::{self, Manifest, Source, WLADM};
use crate::progress::Timeout;

pub(super) struct SshHosts<'a> {
    connections: BTreeMap<String, Connection<'a>>,
    /// Why each host was not reached. It stays skipped for the whole run.
    unreachable: BTreeMap<String, String>,
    kubeconfig: Option<&'a Path>,
    timeout: Timeout,
}

/// A host that has the helper.
struct Connection<'a> {
    shell: Shell<'a>,
    /// The binaries for the host's architecture.
    source: &'a Source,
    helper: String,
}

impl<'a> SshHosts<'a> {
    /// Connects to all hosts of `file` that are not lost.
    pub(super) async fn open(
        file: &'a ClusterFile,
        ssh: &'a Ssh<'a>,
        sources: &'a [Source],
        kubeconfig: Option<&'a Path>,
        timeout: Timeout,
    ) -> Result<Self> {
        let tasks = file.hosts.iter().filter(|host| host.state != State::Lost).map(|host| async move {
            match Connection::open(host, ssh, sources).await {
                Err(error) if !error.is::<Unreachable>() => {
                    Err(error.context(format!("cannot inspect {}", host.name)))
                }
                opened => Ok((host.name.clone(), opened)),
            }
        });
        let mut hosts =
            Self { connections: BTreeMap::new(), unreachable: BTreeMap::new(), kubeconfig, timeout };
        for (name, opened) in in_parallel(tasks).await? {
            match opened {
                Ok(connection) => hosts.connections.extend(connection.map(|one| (name, one))),
                Err(error) => hosts.unreachable.extend([(name, error.to_string())]),
            }
        }
        Ok(hosts)
    }

    async fn send_with_files(&self, host: &HostSpec, request: Request, files: &[PathBuf]) -> Result<Value> {
        let Connection { shell, helper, .. } = &self.connections[&host.name];
        let request =
            FORMAT.encode(&Envelope { timeout: self.timeout.timeout, request, has_model: true })? + "\0";
        let response = match shell.run(&format!("exec {helper} apply-step"), &request, files).await {
            Err(error) if error.is::<Unreachable>() => {
                bail!("the SSH connection was lost, and the step may still be running: run the command again")
            }
            response => response?,
        };
        serde_json::from_str(&response).context("unexpected output from the login shell")
    }
}

impl Hosts for SshHosts<'_> {
    async fn inspect(&self, host: &HostSpec) -> Result<HostState> {
        let Some(connection) = self.connections.get(&host.name) else {
            return Ok(self
                .unreachable
                .get(&host.name)
                .cloned()
                .map_or(HostState::Empty, HostState::Unreachable));
        };
        // A reset deletes the helper.
        if host.state == State::Absent && probe(&connection.shell).await?.is_none() {
            return Ok(HostState::Empty);
        }
        let response = self.send(host, Request::Inspect(self.release(host))).await?;
        let member = if released::matches(&response) {
            Some(released::decode_member(response, connection.record().await?)?)
        } else {
            serde_json::from_value(response)?
        };
        Ok(member.map_or(HostState::Empty, |member| HostState::Member(Box::new(member))))
    }

    async fn view(&self, host: &HostSpec, is_unfinished: bool) -> Result<ClusterView> {
        let response = self.send(host, Request::InspectCluster { is_unfinished }).await?;
        if released::matches(&response) {
            return released::decode_view(response, &host.name, self.connections[&host.name].record().await?);
        }
        Ok(serde_json::from_value(response)?)
    }

    async fn reset(&self, host: &HostSpec) -> Result<()> {
        self.wladm(host, &["reset", "--yes", "--force", &format!("--timeout={}", self.timeout.timeout)])
            .await?;
        if host.state == State::Present {
            let Connection { shell, source, .. } = &self.connections[&host.name];
            upload_helper(shell, source).await?;
        }
        Ok(())
    }

    fn release(&self, host: &HostSpec) -> Manifest {
        self.connections[&host.name].source.manifest.clone()
    }

    async fn stage(&self, host: &HostSpec) -> Result<()> {
        let Source { directory, manifest } = self.connections[&host.name].source;
        let mut names: Vec<String> = self.call(host, Request::Stage(manifest.clone())).await?;
        // A host must not name other files of the workstation.
        names.retain(|name| manifest.binaries.contains_key(name));
        if names.is_empty() {
            return Ok(());
        }
        let bytes: u64 = names.iter().map(|name| manifest.binaries[name].bytes).sum();
        eprintln!("  {}: Uploading {} MiB", host.name, bytes.div_ceil(1 << 20));
        let files = Vec::from_iter(names.iter().map(|name| directory.join(name)));
        self.send_with_files(host, Request::Receive(manifest.clone(), names), &files).await.map(drop)
    }

    async fn send(&self, host: &HostSpec, request: Request) -> Result<Value> {
        self.send_with_files(host, request, &[]).await
    }

    async fn kubeconfig(&self, cluster: &Cluster) -> Option<UserKubeconfig> {
        Some(UserKubeconfig::observe(self.kubeconfig?, cluster).await)
    }

    fn remove_kubeconfig(&self) -> Result<()> {
        self.kubeconfig.map(crate::files::remove).transpose().map(drop)
    }

    fn write_kubeconfig(&self, text: &str) -> Result<()> {
        let path = self.kubeconfig.expect("only an observed kubeconfig differs");
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        crate::files::write_secret(&path, text)?;
        println!("Wrote the kubeconfig. Try: {} get nodes", crate::suggestion::wlctl_with(&path));
        Ok(())
    }
}

impl<'a> Connection<'a> {
    /// Uploads the helper unless the host has it. Returns `None` for an empty host that is to stay so.
    async fn open(host: &'a HostSpec, ssh: &'a Ssh<'a>, sources: &'a [Source]) -> Result<Option<Self>> {
        let shell = ssh.log_in(host).await?;
        let Some([architecture, mut helper]) = probe(&shell).await? else { return Ok(None) };
        let source = sources.iter().find(|one| one.manifest.architecture == architecture);
        let source =
            source.with_context(|| staging::no_binaries(&architecture.escape_debug().to_string()))?;
        if !helper.ends_with(&source.manifest.binaries[WLADM].sha256) {
            helper = upload_helper(&shell, source).await?;
        }
        Ok(Some(Self { shell, source, helper }))
    }

    /// The host's copy of the record, of which a helper of the first 0.3.0 sends too little.
    async fn record(&self) -> Result<Cluster> {
        let json = self.shell.run(r"echo; tr -d '\n' </etc/windlass/cluster.json", "", &[]).await?;
        record::FORMAT.decode(json.as_bytes(), "the host's cluster.json")
    }
}

/// Returns the helper's path.
async fn upload_helper(shell: &Shell<'_>, source: &Source) -> Result<String> {
    let sha256 = &source.manifest.binaries[WLADM].sha256;
    let script = format!("set -- {sha256} {}\n{}", directories(), include_str!("upload.sh"));
    shell.run(&script, "", &[source.directory.join(WLADM)]).await
}

/// Returns the host's architecture and the helper of an earlier run; `None` for an empty host that is to stay so.
async fn probe(shell: &Shell<'_>) -> Result<Option<[String; 2]>> {
    let line = shell.run(&format!("set -- {}\n{}", directories(), include_str!("probe.sh")), "", &[]).await?;
    let [architecture, state, helper] = line.split(' ').collect::<Vec<_>>()[..] else {
        bail!("unexpected output from the login shell: {line:?}");
    };
    Ok((shell.host.state != State::Absent || state != "empty")
        .then(|| [architecture, helper].map(str::to_owned)))
}

fn directories() -> String {
    release::staging_directories().map(|path| path.display().to_string()).join(" ")
}
