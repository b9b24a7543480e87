//! Measures an empty cluster of two lab hosts: time to Ready, and idle CPU, memory and disk writes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::cost;
use crate::disk::Disk;
use crate::lab::{self, Lab, Measurements};

/// Each group's name, host and services. The container runtime is the same for both sides and is left out.
const GROUPS: [(&str, &str, &[&str]); 2] = [
    ("control plane", "cp1", &["store", "apiserver", "scheduler", "controller-manager"]),
    ("worker", "worker1", &["kubelet", "proxy", "agent"]),
];
/// These count as part of the control plane, though the peer has neither.
const INGRESS: [&str; 2] = ["ingress", "ingress-controller"];
/// How long the cluster settles, and then how long its CPU time is measured.
const IDLE: Duration = Duration::from_secs(30);
const STORE_DATA: &str = "/var/lib/windlass/store";

#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    #[command(flatten)]
    lab: lab::Flags,
    /// Put the lab on loop devices, and count the bytes written to them for this long. 20m includes three compactions.
    #[arg(long, value_name = "DURATION", value_parser = process::flags::duration)]
    disk_window: Option<Duration>,
}

/// Measures and prints the table.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    let Some(window) = flags.disk_window else {
        return lab::compare(&flags.lab, &std::env::temp_dir(), async |lab| measure(lab, None).await).await;
    };
    ensure!(!window.is_zero(), "--disk-window must be longer than 0");
    let (hosts, store) = (Disk::create()?, Disk::create()?);
    let measure = async |lab: &Lab| {
        let mut measured = measure(lab, Some(&store)).await?;
        let (before, started) = (written_bytes(lab, &hosts, &store)?, Instant::now());
        tokio::time::sleep(window).await;
        let (after, days) = (written_bytes(lab, &hosts, &store)?, started.elapsed().as_secs_f64() / 86_400.0);
        for ((name, before), (_, after)) in before.into_iter().zip(after) {
            ensure!(after >= before, "{name}: the process has restarted");
            measured.push((format!("{name}, MiB a day"), (after - before) / f64::from(1 << 20) / days));
        }
        Ok(measured)
    };
    lab::compare(&flags.lab, hosts.path(), measure).await
}

/// The bytes written so far to each device, and by each service.
fn written_bytes(lab: &Lab, hosts: &Disk, store: &Disk) -> Result<Measurements> {
    let (hosts, store) = (hosts.written_bytes()?, store.written_bytes()?);
    let mut written = vec![
        ("written to disk".to_owned(), hosts + store),
        ("of which the store's data".to_owned(), store),
        ("of which all other files of both hosts".to_owned(), hosts),
    ];
    for (_, host, services) in GROUPS {
        for service in services {
            written.push((
                format!("dirtied by {service} on {host}"),
                cost::written_bytes(lab.pid(host, service)?)?,
            ));
        }
    }
    Ok(written)
}

async fn measure(lab: &Lab, store: Option<&Disk>) -> Result<Measurements> {
    lab.start_hosts()?;
    if let Some(disk) = store {
        lab.mount("cp1", &tempfile::tempdir_in(disk.path())?.keep(), STORE_DATA)?;
    }
    let started = Instant::now();
    let printed = lab.set_up("cp1", &["init"])?;
    let mut measured = vec![("init to Ready, s".to_owned(), started.elapsed().as_secs_f64())];
    let join =
        printed.lines().find_map(|line| line.trim().strip_prefix("wladm ")).context("no join command")?;
    let started = Instant::now();
    lab.set_up("worker1", &join.split(' ').collect::<Vec<_>>())?;
    measured.push(("join to Ready, s".to_owned(), started.elapsed().as_secs_f64()));

    tokio::time::sleep(IDLE).await;
    let pids = GROUPS.map(|(_, host, services)| services.iter().map(|one| lab.pid(host, one)).collect());
    let mut groups = pids.into_iter().collect::<Result<Vec<Vec<u32>>>>()?;
    groups[0].extend(INGRESS.iter().filter_map(|service| lab.pid("cp1", service).ok()));
    let sum = |pids: &[u32], of: fn(u32) -> Result<f64>| pids.iter().map(|pid| of(*pid)).sum::<Result<f64>>();
    let before = groups.iter().map(|pids| sum(pids, cost::cpu_seconds)).collect::<Result<Vec<_>>>()?;
    tokio::time::sleep(IDLE).await;
    for (((group, _, services), pids), before) in GROUPS.iter().zip(&groups).zip(before) {
        let cpu = (sum(pids, cost::cpu_seconds)? - before) / IDLE.as_secs_f64();
        measured.push((format!("{group}, millicores"), cpu * 1e3));
        measured.push((format!("{group}, anonymous MiB"), sum(pids, cost::anonymous)?));
        measured.push((format!("{group}, resident MiB"), sum(pids, cost::memory)?));
        for (service, pid) in services.iter().zip(pids) {
            measured.push((format!("of which {service}"), cost::memory(*pid)?));
        }
    }
    Ok(measured)
}
