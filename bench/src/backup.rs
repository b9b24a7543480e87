//! Measures how long a volume backup pauses a PostgreSQL under pgbench, with a staging copy and without one.
//! With `--restic`, measures what a second backup stores.
//!
//! The pod's hooks suspend the database, and note the time. The volume is on a loop device with the chosen filesystem.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::json;

use crate::lab::{self, Lab, Measurements};
use crate::recovery::{MAX_MEBIBYTES, ensure_postgres, sample, workload};

const VOLUMES: &str = "/var/lib/windlass/volumes";
/// The size of pgbench's tables at scale 1.
const MEBIBYTES_PER_SCALE: u64 = 15;
const ROWS_PER_SCALE: u64 = 100_000;
const REPOSITORY: &str = "/var/lib/archives/restic";
const RESTIC: &str = "RESTIC_PASSWORD=example restic --no-cache --quiet --repo /var/lib/archives/restic";
/// pgbench changes all of the database's large files in this time.
const WARM_UP: Duration = Duration::from_secs(10);
const PRE_HOOK: &str = "cat /proc/uptime >/dev/shm/pause; kill -STOP -1";
const POST_HOOK: &str = "kill -CONT -1; cat /proc/uptime >>/dev/shm/pause";

#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    #[command(flatten)]
    lab: lab::Flags,
    /// The size of the database.
    #[arg(long, default_value_t = 2048)]
    mebibytes: u64,
    /// The size of the files of 1 MiB that lie unchanged beside the database.
    #[arg(long, default_value_t = 0)]
    unchanged_mebibytes: u64,
    /// The volume's filesystem. xfs and btrfs have reflinks.
    #[arg(long, default_value = "ext4", value_parser = ["ext4", "xfs", "btrfs"])]
    filesystem: String,
    /// Measure the bytes that a second backup stores, after 2% of the rows have changed.
    #[arg(long)]
    restic: bool,
    /// The directory of PostgreSQL's binaries, below /usr.
    #[arg(long, default_value = "/usr/lib/postgresql/15/bin")]
    postgres: PathBuf,
}

/// Measures and prints the table. Fails if a process takes too much memory.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    ensure_postgres(&flags.postgres)?;
    lab::compare(&flags.lab, &std::env::temp_dir(), async |lab| measure(lab, flags)).await
}

fn measure(lab: &Lab, flags: &Flags) -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    lab.start_cluster(1, &directory.path().join("kubeconfig"))?;
    start_database(lab, flags)?;
    let agents = [lab.pid("cp1", "agent")?, lab.pid("worker1", "agent")?];
    if flags.restic {
        return measure_bytes(lab, flags, &agents);
    }

    in_pod(lab, "pgbench -h 127.0.0.1 --no-vacuum --client 2 --time 86400 postgres >/dev/null 2>&1 &")?;
    let (staged, staged_memory) = back_up(lab, &agents, true)?;
    let blocked = format!("{VOLUMES}/.backup-staging");
    lab.shell("worker1", &format!("mount -t tmpfs -o ro,X-mount.mkdir tmpfs {blocked}"))?;
    let (unstaged, unstaged_memory) = back_up(lab, &agents, false)?;

    let memory = staged_memory.max(unstaged_memory);
    ensure!(memory <= MAX_MEBIBYTES, "a wladm process took {memory:.0} MiB");
    let measured = [
        ("pause with a staging copy, s", staged),
        ("pause without one, s", unstaged),
        ("times shorter", unstaged / staged),
        ("largest wladm process, MiB", memory),
    ];
    Ok(measured.map(|(row, value)| (row.to_owned(), value)).into())
}

/// Compares wladm's repository with a full archive, and with restic alone on the volume's node.
fn measure_bytes(lab: &Lab, flags: &Flags, agents: &[u32]) -> Result<Measurements> {
    create_repositories(lab)?;
    let mebibytes = |host: &str, path: &str| {
        let sizes = lab.shell(host, &format!("find {path} -type f -printf '%s\\n'"))?;
        anyhow::Ok(sizes.lines().map(str::parse::<f64>).sum::<Result<f64, _>>()? / f64::from(1 << 20))
    };
    let back_up = || {
        sql(lab, "checkpoint")?;
        let (_, memory) = sample(agents, || lab.shell("cp1", "wladm backup --volumes"))?;
        lab.shell("worker1", &format!("{RESTIC} backup {VOLUMES}/pvc-*"))?;

        ensure!(memory <= MAX_MEBIBYTES, "a wladm process took {memory:.0} MiB");
        anyhow::Ok([mebibytes("cp1", REPOSITORY)?, mebibytes("worker1", REPOSITORY)?, memory])
    };

    // Autovacuum would change the files between the two programs' backups.
    sql(lab, "alter table pgbench_accounts set (autovacuum_enabled = false)")?;
    let first = back_up()?;
    let rows = flags.mebibytes.div_ceil(MEBIBYTES_PER_SCALE) * ROWS_PER_SCALE;
    sql(lab, &format!("update pgbench_accounts set abalance = 1 where aid > {}", rows - rows / 50))?;
    let second = back_up()?;
    lab.shell("cp1", "wladm backup --volumes --output /var/lib/archives/full.backup")?;

    let measured = [
        ("second backup in an archive, MiB", mebibytes("cp1", "/var/lib/archives/full.backup")?),
        ("second backup in a repository, MiB", second[0] - first[0]),
        ("second backup by restic alone, MiB", second[1] - first[1]),
        ("largest wladm process, MiB", first[2].max(second[2])),
    ];
    Ok(measured.map(|(row, value)| (row.to_owned(), value)).into())
}

/// Creates wladm's repository on `cp1`, and one on `worker1` that cuts files into the same chunks.
fn create_repositories(lab: &Lab) -> Result<()> {
    lab.shell("cp1", &format!("{RESTIC} init"))?;
    let empty = lab.shell("cp1", &format!("tar -C {REPOSITORY} -cz . | base64 -w0"))?;
    lab.shell(
        "worker1",
        &format!("mkdir -p {REPOSITORY}; echo {} | base64 -d | tar -C {REPOSITORY} -xz", empty.trim()),
    )?;

    let secret = "secret generic windlass-backup-restic --from-literal RESTIC_PASSWORD=example";
    let fields = format!("volumes: {{interval: 720h}}\\n  restic: {{repository: {REPOSITORY}}}");
    lab.shell("cp1", &format!("wlctl -n kube-system create {secret}"))?;
    lab.shell("cp1", &format!("wladm config show | sed 's|^backup:|&\\n  {fields}|' >/run/config.yaml"))?;
    lab.shell("cp1", "wladm config apply --all /run/config.yaml").map(drop)
}

fn sql(lab: &Lab, statement: &str) -> Result<()> {
    in_pod(lab, &format!("psql -h 127.0.0.1 -c \"{statement}\" postgres")).map(drop)
}

fn start_database(lab: &Lab, flags: &Flags) -> Result<()> {
    // The image is sparse. It has room for the WAL, the disk's reserve, and three times the data.
    let size = 8 * (flags.mebibytes + flags.unchanged_mebibytes + 1024);
    for (host, path) in [("worker1", VOLUMES), ("cp1", "/var/lib/archives")] {
        let device = "$(losetup --find --show --direct-io=on /var/lib/disk.img)";
        let create =
            format!("truncate -s {size}M /var/lib/disk.img; mkfs.{} -q /var/lib/disk.img", flags.filesystem);
        let mount =
            format!("device={device}; mount -o X-mount.mkdir $device {path}; losetup --detach $device");
        lab.shell(host, &format!("{create}; {mount}"))?;
    }

    let mut database = workload(&flags.postgres);
    let pod = &mut database["spec"]["template"];
    pod["spec"]["shareProcessNamespace"] = true.into();
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "worker1"});
    pod["metadata"]["annotations"] = json!({
        "pre.hook.backup.velero.io/command": json!(["sh", "-c", PRE_HOOK]).to_string(),
        "post.hook.backup.velero.io/command": json!(["sh", "-c", POST_HOOK]).to_string(),
    });
    lab.shell(
        "cp1",
        "wlctl -n kube-system create configmap windlass-backup --from-literal consistentCopies=true",
    )?;
    lab.shell("cp1", &format!("printf %s '{database}' | wlctl apply --wait -f -"))?;

    let files =
        format!("head -c {}M /dev/urandom | split -b 1M -a 5 - /data/file-", flags.unchanged_mebibytes);
    let scale = flags.mebibytes.div_ceil(MEBIBYTES_PER_SCALE);
    in_pod(lab, &format!("{files}; pgbench -h 127.0.0.1 --initialize --quiet --scale {scale} postgres"))
        .map(drop)
}

/// Returns the seconds of the pause, and the peak of memory.
fn back_up(lab: &Lab, agents: &[u32], is_staged: bool) -> Result<(f64, f64)> {
    std::thread::sleep(WARM_UP);
    let (_, memory) = sample(agents, || {
        let table = lab.shell("cp1", "wladm backup --volumes --output /var/lib/archives 2>&1")?;
        ensure!(table.contains("point-in-time, with hooks"), "the copy is not consistent: {table}");
        ensure!(table.contains("staging copy") != is_staged, "the copy was made the other way: {table}");
        lab.shell("cp1", "rm /var/lib/archives/*.backup")
    })?;

    let uptimes = in_pod(lab, "pgrep pgbench >/dev/null; cat /dev/shm/pause")?;
    let uptime = |line: usize| uptimes.lines().nth(line)?.split(' ').next()?.parse::<f64>().ok();
    let (start, end) = uptime(0).zip(uptime(1)).context("the hooks noted no times")?;
    Ok((end - start, memory))
}

fn in_pod(lab: &Lab, script: &str) -> Result<String> {
    lab.shell("cp1", &format!("wlctl exec db-0 -- sh -ec '{script}'"))
}
