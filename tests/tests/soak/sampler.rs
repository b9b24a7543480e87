//! Samples the resource use of the long-lived hosts' daemons and of all disks, and reports its growth.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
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

/// Writes `samples.csv` during the run, and `growth.txt` after it.
pub(crate) fn run(cluster: &Cluster, run: &Run, duration: Duration, output: &Path) -> Result<()> {
    let mut file = File::create(output.join("samples.csv"))?;
    writeln!(file, "seconds,host,subject,resource,pid,value")?;
    let mut series = BTreeMap::<Key, Vec<Sample>>::new();
    while run.pause(INTERVAL) {
        let (at, daemons) = (run.now(), cluster.daemons()?);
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
        let verdict = growth::judge(resource, &samples, duration);
        let line = format!("{host} {subject} {resource:?}: {verdict:?}");
        writeln!(file, "{line}")?;
        if !matches!(verdict, Verdict::Steady(_) | Verdict::RunTooShort) {
            run.fail(line);
        }
    }
    Ok(())
}

fn measure(cluster: &Cluster, daemons: &Daemons) -> Vec<(Key, Option<u64>)> {
    let mut values = Vec::new();
    let mut watches = Vec::new();
    for (&(host, service), daemon) in daemons {
        let is_long_lived = LONG_LIVED.contains(&host);
        let scraped = daemon.pid.filter(|_| is_long_lived || service == "apiserver");
        let metrics = scraped.and_then(|pid| cluster.metrics(host, service, pid).ok());
        let gauge = |name| metric(metrics.as_ref()?, name);
        if service == "apiserver" {
            watches.push(metrics.as_ref().map(|_| gauge("apiserver_longrunning_requests").unwrap_or(0)));
        }
        if !is_long_lived {
            continue;
        }
        let mut record = |resource, value| values.push(((host, service, resource), value));
        record(Resource::Descriptors, daemon.pid.and_then(descriptors));
        // The kubelet can leak containerd's descriptors, but the rest is up to Go's runtime.
        if service == "containerd" {
            continue;
        }
        let status = |fields| process_status(daemon.pid?, fields);
        record(Resource::MemoryBytes, status(&["RssAnon:", "VmSwap:"][..]).map(|kib| kib << 10));
        record(Resource::Threads, status(&["Threads:"][..]));
        record(Resource::MetricSeries, metrics.as_deref().map(count_series));
        if service == "store" {
            record(Resource::StoredBytes, gauge("etcd_mvcc_db_total_size_in_bytes"));
        }
    }
    // Summed, because faults move clients between API servers.
    values.push((("all", "apiserver", Resource::Watches), watches.into_iter().sum()));
    for host in HOSTS {
        let store = is_control_plane(host).then_some((STORE, Resource::StoreDiskBytes));
        for (directory, resource) in
            DIRECTORIES.map(|one| (one, Resource::DiskBytes)).into_iter().chain(store)
        {
            let bytes = daemons[&(host, "agent")].pid.and_then(|pid| disk_use(pid, directory));
            values.push(((host, directory, resource), bytes));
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

fn count_series(metrics: &str) -> u64 {
    metrics.lines().filter(|line| !line.starts_with('#') && !line.contains("_bucket{")).count() as u64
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
