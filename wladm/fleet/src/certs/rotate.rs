//! The `wladm certs rotate-*` commands: each step is stored once every host has the one before.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use client::{Client, Key, ListOptions, Object, PatchKind};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde_json::json;
use tokio::time::{sleep, timeout};
use wladm_agent::certs::{api_servers, report};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::{self, NAMESPACE, shared_keys};
use wladm_host::machine::PKI;
use wladm_host::node::host::Host;
use wladm_host::pki::keys::Keys;
use wladm_host::pki::rotation::Phase;
use wladm_host::pki::shared_key::SharedKey;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::suggest;
use wladm_host::text::comma_separated;

use super::reencrypt;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// A poll that takes longer is abandoned for a new one: its API server may be frozen.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Hosts that the progress line names at most.
const MAX_NAMED: usize = 5;

/// Flags of the rotations of signing keys.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// Finish a rotation: stop trusting the old CAs or key.
    #[arg(long)]
    finish: bool,
    /// Do not wait for these nodes. One that misses the switch and `--finish` must run `wladm join` again.
    #[arg(long, value_name = "NODE[,NODE]", value_delimiter = ',')]
    skip: Vec<String>,
    #[command(flatten)]
    timeout: Timeout,
}

/// Flags of the rotations of symmetric keys. They skip no control plane: it could not decrypt the new keys later.
#[derive(Args, Debug)]
pub struct RotateSymmetricArgs {
    /// Finish a rotation: delete the old key.
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    timeout: Timeout,
}

impl From<RotateSymmetricArgs> for RotateArgs {
    fn from(RotateSymmetricArgs { finish, timeout }: RotateSymmetricArgs) -> Self {
        Self { finish, skip: Vec::new(), timeout }
    }
}

struct RotationRun<'a> {
    rotation: SharedKey,
    args: &'a RotateArgs,
    host: Host,
}

/// The keys, record and Nodes as one poll read them.
struct ClusterState {
    client: Client,
    keys: Keys,
    cluster: ClusterRecord,
    nodes: Vec<Node>,
}

/// Starts the rotation, resumes it or finishes it.
pub(super) async fn run(rotation: SharedKey, args: &RotateArgs) -> Result<()> {
    let host = Host::open_control_plane()?;
    let run = RotationRun { rotation, args, host };
    let mut progress = Progress::new(args.timeout);
    let first = progress.step("Reading the cluster's keys", run.observe()).await?;
    check_skipped(&args.skip, &first.cluster, &first.nodes)?;
    if rotation == SharedKey::Encryption {
        reencrypt::ensure_managed(&first.cluster)?;
    }
    let initial_phase = run.phase(&first.keys)?;
    if (rotation, initial_phase) == (SharedKey::Sealing, Phase::Idle) && !args.finish {
        progress.step("Checking the control planes", ensure_upgraded(&run.host, &first.cluster)).await?;
    }
    let last = loop {
        let observed = run.wait_for_hosts(&mut progress).await?;
        let phase = run.phase(&observed.keys)?;
        if (rotation, phase) == (SharedKey::Encryption, Phase::Switched) {
            // Again for --finish: the run that switched may have been interrupted.
            reencrypt::rewrite_secrets(&observed.client, &mut progress).await?;
        }
        if phase == if args.finish { Phase::Idle } else { Phase::Switched } {
            break observed;
        }
        let next = rotation.advance(&observed.keys, Timestamp::now())?;
        progress.step("Storing the keys", shared_keys::store_if_newer(&observed.client, &next)).await?;
    };
    if args.finish && rotation == SharedKey::CAS {
        progress.step("Updating the CAs of aggregated API servers", withdraw_old_cas(&last)).await?;
    }
    drop(progress);
    suggest!("{}", summary(rotation, args.finish, initial_phase));
    Ok(())
}

impl RotationRun<'_> {
    fn phase(&self, keys: &Keys) -> Result<Phase> {
        let phase = self.rotation.phase(keys)?;
        ensure!(
            !(self.args.finish && phase == Phase::Staged),
            "the rotation was interrupted before the switch to the new key: run `{certs}` without \
             --finish first",
            certs = command!("wladm certs {}", self.rotation.command())
        );
        Ok(phase)
    }

    /// Reads the cluster's state, on a new connection because the agent replaces this host's certificate meanwhile.
    async fn observe(&self) -> Result<ClusterState> {
        let client = self.host.connect().await?;
        let sealing_keys = Keys::read_sealing_keys(&self.host.path(PKI))?;
        let (keys, cluster) = shared_keys::share_bundle(&client, &sealing_keys).await?;
        let mut nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
        for witness in &cluster.witnesses {
            nodes.push(cluster::witness::as_node(&client, &witness.name).await?);
        }
        Ok(ClusterState { client, keys, cluster, nodes })
    }

    /// Waits until every host uses the stored keys.
    async fn wait_for_hosts(&self, progress: &mut Progress) -> Result<ClusterState> {
        let (started, limit) = (Instant::now(), self.args.timeout.timeout);
        loop {
            let observed =
                timeout(POLL_TIMEOUT, self.observe()).await.unwrap_or_else(|_| Err(anyhow!("no response")));
            let obstacle = match observed {
                Ok(observed) => {
                    let ClusterState { keys, cluster, nodes, .. } = &observed;
                    let mut behind = behind(self.rotation, keys, cluster, nodes)?;
                    behind.retain(|name, _| !self.args.skip.contains(name));
                    if behind.is_empty() && self.rotation == SharedKey::Encryption {
                        behind.extend(reencrypt::behind(&self.host, keys, cluster).await?);
                    }
                    if behind.is_empty() {
                        return Ok(observed);
                    }
                    progress.show(&waiting(self.rotation.phase(keys)?, &behind));
                    let lines: String =
                        behind.iter().map(|(name, why)| format!("\n- {name} {why}")).collect();
                    let skip = match self.rotation {
                        SharedKey::Signing(_) => ", leave them behind with --skip,",
                        _ => "",
                    };
                    anyhow!(
                        "these hosts hold it up:{lines}\nBring them back{skip} or remove them with `wladm node remove`"
                    )
                }
                Err(error) => error,
            };
            if started.elapsed().as_secs() >= limit {
                bail!("gave up after {limit} s: {obstacle:#}\nRun the command again to go on.");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Fails if a control plane's release predates the sealing key's rotation, which came with the revocation list. Its
/// agent would never report the staged key, and so stall every rotation.
async fn ensure_upgraded(host: &Host, cluster: &ClusterRecord) -> Result<()> {
    for machine in &cluster.control_planes {
        let name = &machine.name;
        let metric = api_servers::metric(host, machine, super::revoke::METRIC)
            .await
            .with_context(|| format!("cannot reach the API server of {name}"))?;
        ensure!(
            metric.is_some(),
            "{name} runs a release that cannot rotate the sealing key: upgrade it first"
        );
    }
    Ok(())
}

fn check_skipped(names: &[String], cluster: &ClusterRecord, nodes: &[Node]) -> Result<()> {
    for name in names {
        let node = nodes.iter().find(|node| node.name() == name);
        let is_control_plane = cluster.store_members().any(|one| one.name == *name);
        ensure!(node.is_some() || is_control_plane, "--skip: the cluster has no node {name}");
        ensure!(
            !(is_control_plane && node.is_some_and(cluster::is_ready)),
            "--skip: {name} is a running control plane, and would reject what the others sign"
        );
    }
    Ok(())
}

/// The hosts that do not use `keys` yet, each with the reason. Workers have only the CA.
fn behind(
    rotation: SharedKey,
    keys: &Keys,
    cluster: &ClusterRecord,
    nodes: &[Node],
) -> Result<BTreeMap<String, &'static str>> {
    let mut behind: BTreeMap<_, _> =
        cluster.store_members().map(|one| (one.name.clone(), "has not registered a node")).collect();
    let expected = [report::expected(keys, false)?, report::expected(keys, true)?];
    for node in nodes {
        let is_control_plane = behind.remove(node.name()).is_some();
        let why = match report::reported(node) {
            _ if !is_control_plane && rotation != SharedKey::CAS => continue,
            Some(state) if state == expected[usize::from(is_control_plane)] => continue,
            _ if !cluster::is_ready(node) => "is not Ready",
            None => "has no wladm agent that reports",
            Some(report::REISSUING) => "does not get new certificates: see its agent's log",
            Some(_) => "has not installed the keys: see its agent's log, and upgrade it if it is older",
        };
        behind.insert(node.name().to_owned(), why);
    }
    Ok(behind)
}

fn waiting(phase: Phase, behind: &BTreeMap<String, &str>) -> String {
    let mut names = comma_separated(behind.keys().take(MAX_NAMED));
    if behind.len() > MAX_NAMED {
        names = format!("{names} and {} more", behind.len() - MAX_NAMED);
    }
    let goal = match phase {
        Phase::Idle => "trust only the current keys",
        Phase::Staged => "trust the new keys",
        Phase::Switched => "switch to the new keys",
    };
    format!("Waiting for {names} to {goal}")
}

/// Removes the old CAs from `extension-apiserver-authentication`, from which API servers remove only expired ones.
async fn withdraw_old_cas(ClusterState { client, keys, .. }: &ClusterState) -> Result<()> {
    let key = Key::new(NAMESPACE, "extension-apiserver-authentication");
    let patch = json!({ "data": {
        "client-ca-file": keys.file("ca.crt")?,
        "requestheader-client-ca-file": keys.file("front-proxy-ca.crt")?,
    } });
    match client.api::<ConfigMap>().patch(&key, PatchKind::Merge, &patch).await {
        Err(error) if error.is_not_found() => Ok(()),
        patched => patched.map(drop).with_context(|| format!("cannot update the ConfigMap {key}")),
    }
}

fn summary(rotation: SharedKey, finish: bool, initial_phase: Phase) -> &'static str {
    match (rotation, finish) {
        (_, true) if initial_phase == Phase::Idle => {
            "No rotation is under way: only the current keys are trusted."
        }
        (SharedKey::CAS, true) => {
            "The old CAs are no longer trusted. Take a new backup: older ones have the old keys."
        }
        (SharedKey::SERVICE_ACCOUNT, true) => {
            "Tokens of the old key are no longer accepted. Take a new backup: older ones have the old key."
        }
        (SharedKey::Encryption | SharedKey::Sealing, true) => {
            "The old key is deleted. Take a new backup: older ones have the old key."
        }
        (SharedKey::Encryption, false) => {
            "The new key encrypts all Secrets. To delete the old one, run:\n  wladm certs rotate-encryption-key --finish"
        }
        (SharedKey::Sealing, false) => {
            "The new key seals the shared keys, and earlier tokens no longer admit control planes. To delete the old \
             key, run:\n  wladm certs rotate-sealing-key --finish"
        }
        (SharedKey::CAS, false) => {
            "The new CAs sign, and the old ones are still trusted. Give users new kubeconfigs (`wladm kubeconfig`) \
             and restart pods that read their ca.crt only once. Then run:\n  wladm certs rotate-ca --finish"
        }
        (SharedKey::SERVICE_ACCOUNT, false) => {
            "The new key signs, and the old one is still trusted. Pods get new tokens within an hour, or a day if \
             they asked for longer ones; recreate token Secrets and tokens in use elsewhere. Then run:\n  \
             wladm certs rotate-service-account-key --finish"
        }
    }
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::Machine;

    use super::*;

    fn node(name: &str, ready: &str, state: Option<&str>) -> Node {
        let annotations = state.map(|state| json!({ "windlass.dev/trust": state }));
        let status = json!({ "conditions": [{ "type": "Ready", "status": ready }] });
        api::decode::from_value(
            &json!({ "metadata": { "name": name, "annotations": annotations }, "status": status }),
        )
        .unwrap()
    }

    #[test]
    fn a_step_waits_for_every_host_that_it_concerns_and_only_a_stopped_control_plane_is_skipped() {
        let old = Keys::create(tempfile::tempdir().unwrap().path()).unwrap();
        let new = SharedKey::CAS.advance(&old, Timestamp::now()).unwrap();
        let state = |keys, control_plane| report::expected(keys, control_plane).unwrap();
        let mut cluster = Host::example("/".as_ref()).cluster;
        for name in ["off", "joining"] {
            cluster
                .control_planes
                .push(Machine { name: name.to_owned(), ..cluster.control_planes[0].clone() });
        }
        let nodes = [
            node("cp1", "True", Some(&state(&new, true))),
            node("off", "Unknown", Some(&state(&old, true))),
            node("done", "True", Some(&state(&new, false))),
            node("slow", "True", Some(&state(&old, false))),
            node("foreign", "True", None),
        ];
        let names = |rotation| comma_separated(behind(rotation, &new, &cluster, &nodes).unwrap().keys());
        assert_eq!(names(SharedKey::CAS), "foreign,joining,off,slow");
        assert_eq!(names(SharedKey::SERVICE_ACCOUNT), "joining,off");

        let may_skip = |name: &str| check_skipped(&[name.to_owned()], &cluster, &nodes).is_ok();
        assert!(
            ["off", "joining", "foreign"].map(may_skip) == [true; 3] && !may_skip("cp1") && !may_skip("typo")
        );
    }
}
