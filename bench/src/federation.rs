//! A federation's hub sends Deployments to members that are API servers alone, joined by wladm.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::{Client, ListOptions, PatchKind, RawKind, Target, View, WriteOptions};
use futures_util::future::try_join_all;
use futures_util::stream::{BoxStream, StreamExt};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::{Value, json};

use crate::servers::{Daemon, Peer, Servers};
use crate::{cost, objects};

const NAMESPACE: &str = "shop";
const GROUP: &str = "federation.windlass.dev";
/// The interval between lists of all Placements.
const POLL: Duration = Duration::from_millis(500);

type Watch = BoxStream<'static, Result<client::RawEvent, client::Error>>;

/// The size of the load.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// Directory of the Windlass binaries, wladm included.
    #[arg(long, default_value = "target/production")]
    ours: PathBuf,
    /// Number of Deployments, all created at once. Each is placed in every member.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    deployments: u32,
    /// Number of member clusters.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    members: u32,
    /// How long the load may take before it counts as failed.
    #[arg(long, default_value = "5m", value_parser = process::flags::timeout)]
    timeout: Duration,
    /// Directory for the stores' data and the logs. [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// Measures once and prints a table.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    let directory = flags.directory.clone().unwrap_or_else(std::env::temp_dir);
    let hub = Servers::start(&Peer::ours(&flags.ours), &directory).await?;
    let mut command = Command::new(flags.ours.join("windlass-controller-manager"));
    let kubeconfig = hub.write_kubeconfig(None)?;
    command.arg("--kubeconfig").arg(&kubeconfig);
    command.args(["--secure-port=0", "--v=0", "--ops-bind-address=127.0.0.1:0"]);
    command.arg("--use-service-account-credentials=true");
    let manager = Daemon::start(command, hub.directory(), "controller-manager")?;
    let mut members = Vec::new();
    for index in 0..flags.members {
        let member = Servers::start(&Peer::ours(&flags.ours), &directory).await?;
        join(flags, &kubeconfig, &member, &format!("member-{index}")).await?;
        members.push(member);
    }
    match tokio::time::timeout(flags.timeout, measure(flags, &hub, &members, &manager)).await {
        Ok(result) => result,
        Err(_) => bail!("not done in {:?}:\n{}", flags.timeout, manager.log_tail()),
    }
}

async fn join(flags: &Flags, kubeconfig: &Path, member: &Servers, name: &str) -> Result<()> {
    let (client, node) = (member.client()?, objects::node(0));
    let target = node.0.clone().named(&objects::node_name(0));
    objects::create_all(&client, [node]).await?;
    // Admission adds a taint, and no controller is there to remove it.
    let untainted = json!({"spec": {"taints": null}}).to_string();
    client.patch(&target, PatchKind::Merge, untainted.into(), &WriteOptions::default()).await?;
    let mut command = tokio::process::Command::new(flags.ours.join("wladm"));
    command.args(["federation", "join", name, "--kubeconfig"]).arg(kubeconfig);
    command.arg("--member-kubeconfig").arg(member.write_kubeconfig(None)?);
    let output = command.kill_on_drop(true).output().await.context("cannot start wladm")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

async fn measure(flags: &Flags, hub: &Servers, members: &[Servers], manager: &Daemon) -> Result<()> {
    let (client, count) = (hub.client()?, flags.deployments as usize);
    let collection = |resource: &str| {
        let (group, version) = (GROUP.to_owned(), "v1alpha1".to_owned());
        Target { group, version, resource: resource.to_owned(), ..Target::default() }.in_namespace(NAMESPACE)
    };
    let labels = json!({format!("{GROUP}/templates"): "true"});
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}});
    objects::create_all(&client, [(Target::of::<Namespace>(), namespace)]).await?;
    let policy = json!({
        "apiVersion": format!("{GROUP}/v1alpha1"), "kind": "PlacementPolicy", "metadata": {"name": "all"},
        "spec": {"resources": [{"kind": "Deployment"}]},
    });
    objects::create_all(&client, [(collection("placementpolicies"), policy)]).await?;
    let mut watches = Vec::new();
    for member in members {
        let (all, options) = (Target::of::<Deployment>(), ListOptions::default());
        watches.push(member.client()?.watch_as(&all, &options, View::Metadata).await?);
    }

    let (started_at, cpu) = (Instant::now(), cost::cpu_seconds(manager.pid())?);
    let load = (0..count).map(|index| objects::deployment(NAMESPACE, &format!("app-{index}"), 1));
    let copies = try_join_all(watches.into_iter().map(|watch| await_copies(watch, count)));
    tokio::try_join!(objects::create_all(&client, load), copies)?;
    let copied = started_at.elapsed();
    // Memory and CPU time count until here, since the hub may defer its status writes.
    while applied(&client, &collection("placements")).await? < count * members.len() {
        tokio::time::sleep(POLL).await;
    }
    println!("| {count} Deployments to {} members | |\n|---|---|", members.len());
    println!("| seconds until all {} copies exist | {:.1} |", count * members.len(), copied.as_secs_f64());
    println!("| seconds until the Placements show them | {:.1} |", started_at.elapsed().as_secs_f64());
    println!("| controller manager, CPU seconds | {:.1} |", cost::cpu_seconds(manager.pid())? - cpu);
    println!("| controller manager, peak MiB | {:.0} |", cost::peak(manager.pid())?);
    Ok(())
}

async fn await_copies(mut watch: Watch, mut missing: usize) -> Result<()> {
    while missing > 0 {
        match watch.next().await.context("the watch on a member has ended")??.kind {
            RawKind::Added => missing -= 1,
            RawKind::Deleted => bail!("the hub has deleted a copy"),
            RawKind::Modified | RawKind::Bookmark => {}
        }
    }
    Ok(())
}

/// How many copies the Placements report as applied.
async fn applied(client: &Client, placements: &Target) -> Result<usize> {
    let all: Vec<Value> = objects::list(client, placements, "").await?;
    let clusters = all.iter().filter_map(|placement| placement["status"]["clusters"].as_array()).flatten();
    Ok(clusters.filter(|cluster| cluster["state"] == "Applied").count())
}
