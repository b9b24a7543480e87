//! The real hosts: each gets the helper, a copy of the wladm that is applied, which performs requests over SSH.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::join_all;
use serde_json::Value;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::node::release;
use wladm_host::operation::Holder;
use wladm_host::orders::staging::{self, Manifest, Source, WLADM};
use wladm_host::progress::Timeout;
use wladm_host::prompt;
use wladm_host::releases::skew::{self, Skew};

use super::execute::in_parallel;
use super::hosts::Hosts;
use super::limits::Limits;
use super::precondition::Installation;
use super::remote::{Envelope, FORMAT, Request};
use super::session::Session;
use super::shell::{Shell, Ssh, Unreachable};
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::{ClusterView, HostState, Member};

pub(super) struct SshHosts<'a> {
    connections: BTreeMap<String, Connection<'a>>,
    /// Why each host was not reached. It stays skipped for the whole run.
    unreachable: BTreeMap<String, String>,
    /// Why each other host has no connection. That is the error of its inspection.
    failed: BTreeMap<String, String>,
    kubeconfig: Option<&'a Path>,
    timeout: Timeout,
    run: Mutex<RunState>,
}

/// What a run holds and has seen, by host name.
#[derive(Default)]
struct RunState {
    /// `None` while the run only looks.
    holder: Option<Holder>,
    sessions: BTreeMap<String, Session>,
    /// Lacks the hosts whose installation this run has changed since their inspection.
    inspected: BTreeMap<String, Installation>,
}

/// The output of probe.sh.
struct Probe {
    architecture: String,
    machine: Identity,
    helpers: Vec<String>,
}

/// What tells a machine from all others, by its own word.
#[derive(PartialEq)]
struct Identity {
    digest: String,
    is_empty: bool,
}

/// A host that has the helper.
struct Connection<'a> {
    shell: Shell<'a>,
    /// The binaries for the host's architecture.
    source: &'a Source,
    helper: String,
    machine: Identity,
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
        let tasks =
            file.hosts.iter().filter(|host| host.state != State::Lost).map(|host| async move {
                Ok((host.name.clone(), Connection::open(host, ssh, sources).await))
            });
        let mut hosts = Self {
            connections: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            failed: BTreeMap::new(),
            kubeconfig,
            timeout,
            run: Mutex::default(),
        };
        for (name, opened) in in_parallel(tasks).await? {
            match opened {
                Ok(connection) => hosts.connections.extend(connection.map(|one| (name, one))),
                Err(error) if error.is::<Unreachable>() => {
                    hosts.unreachable.extend([(name, error.to_string())])
                }
                Err(error) => hosts.failed.extend([(name, format!("{error:#}"))]),
            }
        }

        let machines =
            Vec::from_iter(hosts.connections.values().map(|host| (host.shell.host, &host.machine)));
        hosts.failed.extend(duplicates(&machines));
        hosts.connections.retain(|name, _| !hosts.failed.contains_key(name));
        Ok(hosts)
    }

    fn run(&self) -> MutexGuard<'_, RunState> {
        self.run.lock().expect("no holder panics")
    }

    fn encode(&self, host: &HostSpec, request: Request) -> Result<String> {
        let run = self.run();
        let envelope = Envelope {
            timeout: self.timeout.timeout,
            request,
            has_model: true,
            holder: run.holder.clone(),
            has_session: run.sessions.contains_key(&host.name),
            installation: run.inspected.get(&host.name).cloned(),
        };
        Ok(FORMAT.encode(&envelope)? + "\0")
    }

    async fn send_with_files(&self, host: &HostSpec, request: Request, files: &[PathBuf]) -> Result<Value> {
        let connection = &self.connections[&host.name];
        let reinstalls = matches!(request, Request::Install { .. } | Request::TakeRole { .. });
        let limits = Limits::of(&request, host, self.timeout);
        let request = self.encode(host, request)?;
        if reinstalls {
            self.run().inspected.remove(&host.name);
        }

        let response = match connection.shell.run_within(limits, &connection.script(), &request, files).await
        {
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
        if let Some(error) = self.failed.get(&host.name) {
            bail!("{error}");
        }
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
        let member: Option<Member> = self.call(host, Request::Inspect(self.release(host))).await?;

        self.run().inspected.insert(host.name.clone(), Installation::of(member.as_ref()));
        Ok(member.map_or(HostState::Empty, |member| HostState::Member(Box::new(member))))
    }

    async fn view(&self, host: &HostSpec) -> Result<ClusterView> {
        self.call(host, Request::InspectCluster { is_unfinished: false }).await
    }

    async fn confirm(&self) -> Result<()> {
        prompt::confirm("", "add --yes to carry out this plan")
    }

    async fn lock(&self, host: &HostSpec) -> Result<()> {
        let connection = &self.connections[&host.name];
        if self.run().sessions.contains_key(&host.name) {
            return Ok(());
        }

        let holder = self.run().holder.get_or_insert_with(Holder::of_this_command).clone();
        let request = self.encode(host, Request::Lock(holder))?;
        let session = connection.shell.hold(&connection.script(), &request).await?;
        self.run().sessions.insert(host.name.clone(), session);
        Ok(())
    }

    async fn unlock(&self) {
        self.run().holder = None;
        let sessions = std::mem::take(&mut self.run().sessions);
        join_all(sessions.into_values().map(Session::close)).await;
    }

    async fn reset(&self, host: &HostSpec) -> Result<()> {
        self.wladm(host, &["reset", "--yes", "--force", &format!("--timeout={}", self.timeout.timeout)])
            .await?;
        self.run().inspected.insert(host.name.clone(), Installation::Nothing);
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

    async fn kubeconfig(&self, cluster: &ClusterRecord) -> Option<UserKubeconfig> {
        Some(UserKubeconfig::observe(self.kubeconfig?, cluster).await)
    }

    fn remove_kubeconfig(&self) -> Result<()> {
        self.kubeconfig.map(wladm_host::files::remove).transpose().map(drop)
    }

    fn write_kubeconfig(&self, text: &str) -> Result<()> {
        let path = self.kubeconfig.expect("only an observed kubeconfig differs");
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        wladm_host::files::write_secret(&path, text)?;
        println!("Wrote the kubeconfig. Try: {} get nodes", wladm_host::suggestion::wlctl_with(&path));
        Ok(())
    }
}

impl<'a> Connection<'a> {
    /// Uploads the helper unless the host has it. Returns `None` for an empty host that is to stay so.
    async fn open(host: &'a HostSpec, ssh: &'a Ssh<'a>, sources: &'a [Source]) -> Result<Option<Self>> {
        let shell = ssh.log_in(host).await?;
        let Some(Probe { architecture, machine, helpers }) = probe(&shell).await? else { return Ok(None) };
        let source = sources.iter().find(|one| one.manifest.architecture == architecture);
        let source =
            source.with_context(|| staging::no_binaries(&architecture.escape_debug().to_string()))?;

        let helper =
            match helpers.into_iter().find(|path| path.ends_with(&source.manifest.binaries[WLADM].sha256)) {
                Some(helper) => helper,
                None => upload_helper(&shell, source).await?,
            };
        // upload.sh deletes a helper that no run has begun to use for a day.
        let script = command!("touch -c -- {} || : && echo && exec {} --version", helper, helper);
        let version = shell.run(&script, "", &[]).await?;
        let release = release::version(&version);
        ensure!(
            Skew::of(&release).is_supported(),
            "the binaries of --from are of release {}: run their own wladm",
            skew::dotted(&release)
        );
        Ok(Some(Self { shell, source, helper, machine }))
    }

    /// Runs the helper, which a reset deletes.
    fn script(&self) -> String {
        let helper = &self.helper;
        let error = "wladm: another command has changed this host meanwhile: run this one again";
        let run = command!("test -x {} && exec {} apply-step", helper, helper);
        format!("{run}; echo '{error}' >&2; exit 1")
    }
}

/// The hosts that must not be used because another is the same machine, each with the error.
///
/// A worker can copy an installed host's identity, since a Node has its boot ID. So its claim excludes no such host.
/// Two installed workers need no check here: their inspections show which node the machine is.
fn duplicates(machines: &[(&HostSpec, &Identity)]) -> Vec<(String, String)> {
    let duplicate = |(host, identity): &(&HostSpec, &Identity)| {
        let (other, _) = machines.iter().find(|(other, other_identity)| {
            other.name != host.name && other_identity == identity && (identity.is_empty || other.has_store())
        })?;
        let error = format!(
            "{} and {} lead to the same machine: correct their `ssh` in the file",
            other.name, host.name
        );
        Some((host.name.clone(), error))
    };
    machines.iter().filter_map(duplicate).collect()
}

/// Returns the helper's path.
async fn upload_helper(shell: &Shell<'_>, source: &Source) -> Result<String> {
    let sha256 = &source.manifest.binaries[WLADM].sha256;
    let script = command!("set -- {} {}", sha256, directories()) + "\n" + include_str!("upload.sh");
    shell.run(&script, "", &[source.directory.join(WLADM)]).await
}

/// Returns `None` for an empty host that is to stay so.
async fn probe(shell: &Shell<'_>) -> Result<Option<Probe>> {
    let script = command!("set -- {}", directories()) + "\n" + include_str!("probe.sh");
    let line = shell.run(&script, "", &[]).await?;
    let words = Vec::from_iter(line.split(' ').map(str::to_owned));
    let [architecture, state, identity, helpers @ ..] = &words[..] else {
        bail!("unexpected output from the login shell: {line:?}");
    };
    Ok((shell.host.state != State::Absent || state != "empty").then(|| Probe {
        architecture: architecture.clone(),
        machine: Identity { digest: identity.clone(), is_empty: state == "empty" },
        helpers: helpers.to_vec(),
    }))
}

fn directories() -> process::terminal::Argument {
    process::terminal::words(release::staging_directories().map(|path| path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;
    use super::*;

    #[test]
    fn a_worker_that_copies_an_identity_excludes_no_installed_host() {
        let hosts =
            "{name: c1, role: control-plane}, {name: c2, role: control-plane}, {name: w1}, {name: w2}";
        let file = parse(hosts, "").unwrap();
        // A character for each host's identity.
        for (digests, is_empty, expected) in [
            ("abcd", true, ""),
            ("abad", false, "w1"),
            ("abcc", false, ""),
            ("aacd", false, "c1 c2"),
            ("abad", true, "c1 w1"),
            ("abcc", true, "w1 w2"),
        ] {
            let identities =
                Vec::from_iter(digests.chars().map(|digest| Identity { digest: digest.into(), is_empty }));
            let found = duplicates(&Vec::from_iter(file.hosts.iter().zip(&identities)));
            assert_eq!(
                Vec::from_iter(found.into_iter().map(|(name, _)| name)).join(" "),
                expected,
                "{digests}"
            );
        }
    }
}
