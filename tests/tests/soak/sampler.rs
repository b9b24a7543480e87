//! Samples the resource use of the long-lived hosts' daemons and of all disks, and reports its growth.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_tests::lab::eventually;
use windlass_tests::soak::growth::{self, Resource, Sample, Verdict};
use windlass_tests::soak::restarts::Daemons;
use windlass_tests::soak::schedule::{HOSTS, LONG_LIVED, is_control_plane};

use crate::cluster::{Cluster, metric};
use crate::run::Run;

const INTERVAL: Duration = Duration::from_secs(10);
const STORE: &str = "/var/lib/windlass/store";
const DIRECTORIES: [&str; 5] = ["/etc/windlass", "/run", "/var/lib", "/var/lib/kubelet", "/var/log"];
/// The store has a series of its own, the inventory covers volumes, and the supervisor rotates the daemons' logs.
const EXCLUDED: [&str; 3] = [STORE, "/var/lib/windlass/volumes", "/var/log/windlass"];

/// A host, a daemon or directory, and a resource.
type Key = (&'static str, &'static str, Resource);

/// Fails unless every resource can be read, which the verdicts would reveal only at the end.
pub(crate) fn preflight(cluster: &Cluster) -> Result<()> {
    eventually("a sample of every resource", || {
        let mut missing = measure(cluster, &cluster.daemons()?);
        missing.retain(|_, value| value.is_none());
        ensure!(missing.is_empty(), "cannot read {:?}: are the binaries of this commit?", missing.keys());
        Ok(())
    })
}

/// Writes `samples.csv` during the run, and `growth.txt` after it.
pub(crate) fn run(cluster: &Cluster, run: &Run, duration: Duration, output: &Path) -> Result<()> {
    let mut file = File::create(output.join("samples.csv"))?;
    writeln!(file, "seconds,host,subject,resource,pid,value")?;
    let mut series = BTreeMap::<Key, Vec<Sample>>::new();
    while run.pause(INTERVAL) {
        let (at, daemons) = (run.now(), eventually("the lab's status", || cluster.daemons())?);
        for (key @ (host, subject, resource), value) in measure(cluster, &daemons) {
            let pid = daemons.get(&(host, subject)).and_then(|daemon| daemon.pid);
            series.entry(key).or_default().push(Sample { at, pid, value });
            let [pid, value] =
                [pid.map(u64::from), value].map(|one| one.map_or_else(String::new, |one| one.to_string()));
            writeln!(file, "{},{host},{subject},{resource:?},{pid},{value}", at.as_secs())?;
        }
    }
    if run.now() < duration {
        run.print("growth is not judged, since the run ended early");
        return Ok(());
    }
    let mut file = File::create(output.join("growth.txt"))?;
    for ((host, subject, resource), samples) in series {
        let verdict = match (subject, resource) {
            ("apiserver", Resource::MemoryBytes) => growth::judge_api_server_memory(&samples, duration),
            _ => growth::judge(resource, &samples, duration),
        };
        let line = format!("{host} {subject} {resource:?}: {verdict:?}");
        writeln!(file, "{line}")?;
        if !matches!(verdict, Verdict::Steady(_) | Verdict::RunTooShort) {
            run.fail(line);
        }
    }
    Ok(())
}

fn measure(cluster: &Cluster, daemons: &Daemons) -> BTreeMap<Key, Option<u64>> {
    let mut values = BTreeMap::new();
    for (&(host, service), daemon) in daemons {
        let (is_long_lived, is_api_server) = (LONG_LIVED.contains(&host), service == "apiserver");
        if !is_long_lived && !is_api_server {
            continue;
        }
        let mut add = |host, resource, value: Option<u64>| {
            let sum = values.entry((host, service, resource)).or_insert(Some(0_u64));
            *sum = sum.zip(value).map(|(sum, value)| sum + value);
        };
        // The kubelet can leak containerd's descriptors, but the rest is up to Go's runtime.
        if service == "containerd" {
            add(host, Resource::RuntimeDescriptors, daemon.pid.and_then(descriptors));
            continue;
        }
        let metrics = daemon.pid.and_then(|pid| cluster.metrics(host, service, pid).ok());
        let gauge = |name| metric(metrics.as_ref()?, name);
        // Faults move clients between API servers, so what a connection holds is summed.
        let holder = if is_api_server { "all" } else { host };
        add(holder, Resource::Descriptors, daemon.pid.and_then(descriptors));
        add(holder, Resource::Tasks, gauge("windlass_async_tasks"));
        if is_api_server {
            let watches = metrics.as_ref().map(|_| gauge("apiserver_longrunning_requests").unwrap_or(0));
            add(holder, Resource::Watches, watches);
        }
        if is_long_lived {
            let status = |fields| process_status(daemon.pid?, fields);
            add(host, Resource::MemoryBytes, status(&["RssAnon:", "VmSwap:"][..]).map(|kib| kib << 10));
            add(host, Resource::Threads, status(&["Threads:"][..]));
            add(host, Resource::LabelValues, metrics.as_deref().map(growth::label_values));
        }
        if service == "store" {
            add(host, Resource::StoredBytes, gauge("etcd_mvcc_db_total_size_in_bytes"));
        }
    }
    for host in HOSTS {
        let store = is_control_plane(host).then_some((STORE, Resource::StoreDiskBytes));
        for (directory, resource) in
            DIRECTORIES.map(|one| (one, Resource::DiskBytes)).into_iter().chain(store)
        {
            let bytes = daemons[&(host, "agent")].pid.and_then(|pid| disk_use(pid, directory));
            values.insert((host, directory, resource), bytes);
        }
    }
    values
}

fn descriptors(pid: u32) -> Option<u64> {
    Some(fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64)
}

/// The sum of these fields of `/proc/PID/status`.
fn process_status(pid: u32, fields: &[&str]) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    fields.iter().map(|field| first_number(status.split_once(field)?.1)).sum()
}

/// The bytes in a directory of the host on which `pid` runs.
fn disk_use(pid: u32, directory: &str) -> Option<u64> {
    let root = format!("/proc/{pid}/root");
    let mut du = Command::new("du");
    du.args(["--summarize", "--one-file-system", "--block-size=1", &format!("{root}{directory}")]);
    du.args(EXCLUDED.iter().filter(|path| **path != directory).map(|path| format!("--exclude={root}{path}")));
    // du fails if a file is deleted meanwhile, but still prints the sum.
    first_number(&String::from_utf8_lossy(&du.output().ok()?.stdout))
}

fn first_number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}
