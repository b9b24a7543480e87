//! Measures what grows as a cluster fills: the CPU time for one more object, for CRDs and for claims that wait, and
//! the memory for Helm's Secrets.

mod cases;
mod crds;
mod helm;
mod host;

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::discovery::Discovery;
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::cases::{Case, Cases};
use self::host::Host;
use crate::contest::alternate;
use crate::lab::{self, Lab, Measurements};
use crate::objects::create_all;
use crate::servers::{Peer, until_signal};
use crate::table::Table;

const FEW: u16 = 200;
const MANY: u16 = 2_000;
/// The interval between the measured creations, which is too long for most work to be batched.
const PACE: Duration = Duration::from_millis(100);

const INSTALL: &str = "install CRDs";
const WAITING_CLAIMS: &str = "waiting claims";
const HELM_SECRETS: &str = "Helm's Secrets";

/// How long the claims wait before the host counts as idle, and then how long its CPU time is measured.
const CLAIMS_SETTLE: Duration = Duration::from_secs(300);
const IDLE_WINDOW: Duration = Duration::from_secs(60);
/// Longer than a watch cache keeps its events.
const MEMORY_SETTLE: Duration = Duration::from_secs(90);

#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    #[command(flatten)]
    lab: lab::Flags,
    /// Run only the case with this name. Repeat it to select more.
    #[arg(long, value_name = "CASE")]
    only: Vec<String>,
    /// Print the names of the cases, and run none.
    #[arg(long)]
    list: bool,
    /// Number of objects whose cost is averaged.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    added: u16,
    /// YAML file of the CRDs to install. [default: 150 generated ones]
    #[arg(long, value_name = "FILE")]
    crds: Option<PathBuf>,
    /// The kube-apiserver binary to compare the installation of CRDs with.
    #[arg(long, value_name = "PATH", requires = "etcd")]
    kube_apiserver: Option<PathBuf>,
    /// The etcd binary that kube-apiserver runs on.
    #[arg(long, value_name = "PATH", requires = "kube_apiserver")]
    etcd: Option<PathBuf>,
}

/// Runs the selected cases, and prints their tables.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    let cases = Cases::load()?;
    let others = [WAITING_CLAIMS, HELM_SECRETS, INSTALL].map(str::to_owned);
    let mut names: Vec<_> = cases.cases.iter().map(Case::name).chain(others).collect();
    for name in &flags.only {
        ensure!(names.contains(name), "--only {name:?} is no case: --list prints their names");
    }
    names.retain(|name| flags.only.is_empty() || flags.only.contains(name));
    if flags.list {
        names.iter().for_each(|name| println!("{name}"));
        return Ok(());
    }

    if names.pop_if(|name| name == INSTALL).is_some() {
        until_signal(compare_installs(flags)).await?;
    }
    if names.is_empty() {
        return Ok(());
    }

    let measure_all = async |lab: &Lab| {
        let mut measured = Measurements::new();
        for name in &names {
            let host = Host::start(lab).await?;
            let result = match name.as_str() {
                WAITING_CLAIMS => waiting_claims(&host, &cases).await,
                HELM_SECRETS => helm_secrets(&host).await,
                _ => one_more(&host, &cases, cases.named(name)?, flags.added).await,
            };
            measured.extend(result.with_context(|| format!("the case {name} has failed"))?);
            lab.stop()?;
        }
        Ok(measured)
    };
    lab::compare(&flags.lab, &std::env::temp_dir(), measure_all).await
}

async fn compare_installs(flags: &Flags) -> Result<()> {
    let crds = crds::load(flags.crds.as_deref())?;
    let upstream = flags.kube_apiserver.clone().zip(flags.etcd.clone());
    let upstream = upstream.map(|(server, store)| Peer { name: "upstream", server, store });
    let peers: Vec<_> = [Peer::ours(&flags.lab.ours)].into_iter().chain(upstream).collect();

    let mut table = Table::default();
    for column in alternate(flags.lab.rounds, peers.len() > 1) {
        for (name, value) in crds::measure(&peers[column], &crds).await? {
            table.add(&name, column, value);
        }
    }
    table.print(&Vec::from_iter(peers.iter().map(|peer| peer.name)));
    Ok(())
}

/// The CPU time for one more object among few and among many.
async fn one_more(host: &Host, cases: &Cases, case: &Case, added: u16) -> Result<Measurements> {
    let name = case.name();
    for templates in [&cases.crds_of(case), &case.setup] {
        host.set_up(templates).await?;
    }

    // The added objects are numbered after those that fill the cluster.
    let second = MANY + added;
    host.fill(case.among(), 0..FEW).await?;
    let among_few = add(host, case, MANY..second, &format!("{name} among {FEW}")).await?;
    host.fill(case.among(), FEW..MANY).await?;
    let among_many = add(host, case, second..second + added, &format!("{name} among {MANY}")).await?;

    Ok(vec![
        (format!("{name}, CPU ms among {MANY}"), among_many),
        (format!("{name}, times the cost among {FEW}"), among_many / among_few),
    ])
}

/// Creates objects one at a time. Returns the CPU milliseconds for each, until the host is at rest.
async fn add(host: &Host, case: &Case, indexes: Range<u16>, name: &str) -> Result<f64> {
    let served = Discovery::read(&host.client).await?;
    let factor = 1e3 / indexes.len() as f64;
    let mut pace = interval(PACE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let before = host.cpu_seconds()?;
    for index in indexes {
        pace.tick().await;
        create_all(&host.client, [case.added.instance(&served, index)?]).await?;
    }
    host.rest().await?;
    Ok(host.cpu_seconds()?.report_since(&before, factor, &format!("{name}, CPU ms")))
}

/// The idle CPU time of an empty host, and of one with many claims that wait for a pod.
async fn waiting_claims(host: &Host, cases: &Cases) -> Result<Measurements> {
    let idle = async |name: String| {
        let before = host.cpu_seconds()?;
        sleep(IDLE_WINDOW).await;
        let millicores = host.cpu_seconds()?.report_since(&before, 1e3 / IDLE_WINDOW.as_secs_f64(), &name);
        anyhow::Ok((name, millicores))
    };

    let empty = idle("idle and empty, millicores".to_owned()).await?;
    host.fill(&cases.named("PersistentVolumeClaim")?.added, 0..MANY).await?;
    sleep(CLAIMS_SETTLE).await;
    Ok(vec![empty, idle(format!("idle with {MANY} {WAITING_CLAIMS}, millicores")).await?])
}

/// The memory that 100 MB of releases add.
async fn helm_secrets(host: &Host) -> Result<Measurements> {
    let before = host.resident_mebibytes()?;
    helm::create_releases(&host.client, MANY).await?;

    sleep(MEMORY_SETTLE).await;
    let name = format!("100 MB of {HELM_SECRETS}, added resident MiB");
    let added = host.resident_mebibytes()?.report_since(&before, 1.0, &name);
    Ok(vec![(name, added)])
}
