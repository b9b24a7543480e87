//! Measures `wladm volume recover` for a PostgreSQL whose host is lost, against tar and gzip on the same files.
//!
//! The archive is on another control plane than the command, so it crosses the lab's network twice. The pod runs this
//! machine's PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::json;

use crate::cost;
use crate::lab::{self, Lab, Measurements};

/// The recovery may take twice the time of unpacking, and this much more.
const ALLOWANCE_SECONDS: f64 = 30.0;
pub(crate) const MAX_MEBIBYTES: f64 = 128.0;
/// A row has eight MD5 sums as text, which compress to about half.
const ROWS_PER_MEBIBYTE: u64 = 3456;
const HOSTS: [&str; 4] = ["cp1", "cp2", "cp3", "worker1"];
const NOBODY: u32 = 65534;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    #[command(flatten)]
    lab: lab::Flags,
    /// The size of the database.
    #[arg(long, default_value_t = 1024)]
    mebibytes: u64,
    /// The directory of PostgreSQL's binaries, below /usr.
    #[arg(long, default_value = "/usr/lib/postgresql/15/bin")]
    postgres: PathBuf,
}

/// Measures and prints the table. Fails if a round misses a target.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    ensure_postgres(&flags.postgres)?;
    lab::compare(&flags.lab, &std::env::temp_dir(), async |lab| measure(lab, flags)).await
}

pub(crate) fn ensure_postgres(directory: &Path) -> Result<()> {
    let is_installed = directory.starts_with("/usr") && directory.join("initdb").exists();
    ensure!(is_installed, "--postgres must be a directory below /usr that has initdb");
    Ok(())
}

fn measure(lab: &Lab, flags: &Flags) -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    lab.start_ha_cluster(&directory.path().join("kubeconfig"))?;
    let sql = |query: &str| {
        lab.shell("cp2", &format!("wlctl exec db-0 -- psql -qAt -h 127.0.0.1 postgres -c '{query}'"))
    };

    let rows = flags.mebibytes * ROWS_PER_MEBIBYTE;
    let sums = ["md5(random()::text)"; 8].join(" || ");
    lab.shell("cp1", "for node in cp1 cp2 cp3; do wlctl cordon $node; done")?;
    lab.shell("cp1", &format!("echo '{}' | wlctl apply --wait -f -", workload(&flags.postgres)))?;
    lab.shell(
        "cp1",
        "wlctl uncordon cp3; wlctl taint node cp3 node-role.kubernetes.io/control-plane- || true",
    )?;
    sql(&format!("create table filler as select n, {sums} from generate_series(1, {rows}) n"))?;
    sql("checkpoint")?;

    lab.shell(
        "worker1",
        "cd /var/lib; tar -C windlass/volumes/pvc-* -c . | gzip -2 >copy.tar.gz; mkdir copy; sync -f .",
    )?;
    let started = Instant::now();
    lab.shell("worker1", "cd /var/lib; tar -C copy -xzf copy.tar.gz; sync -f .")?;
    let unpacking = started.elapsed().as_secs_f64();
    lab.shell("worker1", "cd /var/lib; rm -r copy copy.tar.gz")?;

    let mut agents = HOSTS.iter().map(|host| lab.pid(host, "agent")).collect::<Result<Vec<_>>>()?;
    let (_, backup_memory) = sample(&agents, || lab.shell("cp1", "wladm backup --volumes"))?;
    lab.node("stop", "worker1")?;
    agents.pop();
    wait(|| lab.shell("cp2", "wladm volume list 2>&1 | grep -q \"volume recover worker1\""))?;
    wait(|| lab.shell("cp2", "wladm volume list | grep data-db-0 | grep -qv none"))?;

    let (recovery, memory) = sample(&agents, || {
        lab.shell("cp2", "wladm volume recover worker1 --yes")?;
        sql("select 1")
    })?;
    let found = sql("select count(*) from filler")?;
    ensure!(found.trim() == rows.to_string(), "the table has {} rows instead of {rows}", found.trim());

    let limit = 2.0 * unpacking + ALLOWANCE_SECONDS;
    let measured = [
        ("unpacking with tar, s", unpacking),
        ("from the command to the first query, s", recovery),
        ("its limit, s", limit),
        ("largest wladm process in the backup, MiB", backup_memory),
        ("largest wladm process in the recovery, MiB", memory),
    ];
    ensure!(
        recovery <= limit && backup_memory.max(memory) <= MAX_MEBIBYTES,
        "a target was missed: {measured:.1?}"
    );
    Ok(measured.map(|(row, value)| (row.to_owned(), value)).into())
}

/// The StatefulSet `db`, which runs the PostgreSQL in the directory `postgres` of this machine.
pub(crate) fn workload(postgres: &Path) -> serde_json::Value {
    let mounts = [
        ("/usr", "/usr"),
        ("/usr/bin", "/bin"),
        ("/usr/lib", "/lib"),
        ("/usr/lib64", "/lib64"),
        ("/etc/passwd", "/etc/passwd"),
    ];
    let mut volumes = Vec::new();
    let mut volume_mounts = vec![json!({"name": "data", "mountPath": "/data"})];
    for (index, (source, target)) in
        mounts.iter().enumerate().filter(|(_, (source, _))| fs::exists(source).unwrap_or(false))
    {
        volumes.push(json!({"name": format!("host{index}"), "hostPath": {"path": source}}));
        volume_mounts.push(json!({"name": format!("host{index}"), "mountPath": target, "readOnly": true}));
    }

    // Without WAL for the table's creation, the volume is no larger than the database.
    let script =
        "test -d $PGDATA || initdb; exec postgres -k /data -c wal_level=minimal -c max_wal_senders=0";
    let container = json!({
        "name": "postgres",
        "image": "windlass.local/pause:1",
        "command": ["/bin/sh", "-ec", script],
        "env": [{"name": "PGDATA", "value": "/data/postgres"}, {"name": "PATH", "value": format!("{}:/bin", postgres.display())}],
        "readinessProbe": {"exec": {"command": ["pg_isready", "-h", "127.0.0.1"]}, "periodSeconds": 1},
        "volumeMounts": volume_mounts,
    });
    let pod =
        json!({"securityContext": {"runAsUser": NOBODY}, "containers": [container], "volumes": volumes});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "4Gi"}}});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }})
}

fn wait(check: impl Fn() -> Result<String>) -> Result<()> {
    let started = Instant::now();
    loop {
        match check() {
            Err(_) if started.elapsed() < WAIT_TIMEOUT => std::thread::sleep(Duration::from_secs(2)),
            result => return result.map(drop),
        }
    }
}

/// Returns the seconds that `work` takes, and the highest peak of resident memory among the agents and the commands.
pub(crate) fn sample(agents: &[u32], work: impl FnOnce() -> Result<String> + Send) -> Result<(f64, f64)> {
    let is_wladm = |pid: &u32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        agents.contains(pid)
            || command.starts_with(b"wladm\0volume\0")
            || command.starts_with(b"wladm\0backup\0")
    };
    let mut peak = 0.0_f64;
    let seconds = cost::while_sampling(SAMPLE_INTERVAL, work, |pids| {
        peak = pids.into_iter().filter(is_wladm).filter_map(|pid| cost::peak(pid).ok()).fold(peak, f64::max);
    })?;
    Ok((seconds, peak))
}
