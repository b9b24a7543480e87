//! The store beside etcd: throughput and latency of writes and reads, cost of watches, memory, start.

mod connection;
mod load;
mod process;
mod watch;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;

use crate::table::Table;
use load::{Kind, Load};
use process::{Cluster, Peer};

/// Flags of the store benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// The windlass-store binary, from an optimized build.
    #[arg(long, default_value = "target/production/windlass-store")]
    ours: PathBuf,
    /// The etcd binary to compare with.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Directory for the stores' data, on the disk to measure. [default: the system's temporary directory]
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Run only the cases whose name contains this text.
    #[arg(long)]
    only: Option<String>,
}

/// One measurement: its name, how many members it needs, and how it is made.
struct Case {
    name: String,
    members: usize,
    scenario: Scenario,
}

enum Scenario {
    Load(Load),
    /// Watchers of one prefix.
    Watchers(usize),
    /// Memory use: the number of 1 KiB keys, and the number of idle watches.
    Memory(u64, usize),
    /// Writes during compaction and defragmentation.
    Compaction,
    /// Restart time with this many keys of 1 KiB.
    Start(u64),
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for members in [1, 3] {
        for size in [256, 1_024] {
            for clients in [1, 16, 256] {
                let load = Load { kind: Kind::Put, clients, size, ..Load::default() };
                let name = format!("put {size} B, {clients} clients, {members} members");
                cases.push(Case { name, members, scenario: Scenario::Load(load) });
            }
        }
        let load = Load { kind: Kind::Guarded, clients: 256, size: 1_024, ..Load::default() };
        let name = format!("guarded transaction, 256 clients, {members} members");
        cases.push(Case { name, members, scenario: Scenario::Load(load) });
    }
    for range in [1, 100, 10_000] {
        let load = Load { kind: Kind::Range, clients: 16, range, keys: 20_000, ..Load::default() };
        cases.push(Case {
            name: format!("range of {range} keys, 16 clients"),
            members: 1,
            scenario: Scenario::Load(load),
        });
    }
    let mut add = |name: &str, scenario| cases.push(Case { name: name.to_owned(), members: 1, scenario });
    add("1000 watchers", Scenario::Watchers(1_000));
    add("10000 watchers", Scenario::Watchers(10_000));
    add("memory with 200000 keys of 1 KiB", Scenario::Memory(200_000, 0));
    add("memory with 50000 idle watches", Scenario::Memory(0, 50_000));
    add("compaction", Scenario::Compaction);
    add("start with 1000000 keys of 1 KiB", Scenario::Start(1_000_000));
    cases
}

/// Runs every case on both stores in turn, and prints a table.
pub(crate) async fn run(flags: Flags) -> anyhow::Result<()> {
    let peers = [
        Peer { name: "windlass", executable: flags.ours.clone() },
        Peer { name: "etcd", executable: flags.etcd.clone() },
    ];
    let mut table = Table::default();
    let cases =
        cases().into_iter().filter(|case| flags.only.as_ref().is_none_or(|only| case.name.contains(only)));
    for case in cases {
        for round in 0..flags.rounds {
            for turn in 0..peers.len() {
                let index = (turn + round) % peers.len();
                let directory = flags.directory.clone().unwrap_or_else(std::env::temp_dir);
                let mut cluster = Cluster::start(&peers[index], case.members, &directory).await?;
                let values = measure(&case.scenario, &mut cluster, flags.seconds).await?;
                for (unit, value) in values {
                    eprintln!("{}, {unit}: {} {value:.1}", case.name, peers[index].name);
                    table.add(&format!("{}, {unit}", case.name), index, value);
                }
            }
        }
    }
    table.print(&peers.each_ref().map(|peer| peer.name));
    Ok(())
}

/// Measured values with their units.
type Values = Vec<(&'static str, f64)>;

async fn measure(scenario: &Scenario, cluster: &mut Cluster, seconds: u64) -> anyhow::Result<Values> {
    let fill = async |cluster: &Cluster, keys, size| {
        let fill = Load { kind: Kind::Fill, clients: 8, keys, size, ..Load::default() };
        fill.run(&cluster.endpoints(), u64::MAX).await
    };
    match scenario {
        Scenario::Load(load) => {
            if let Kind::Range = load.kind {
                fill(cluster, load.keys, load.size).await?;
            }
            load.run(&cluster.endpoints(), 1).await?;
            let before = cluster.cpu_seconds()?;
            let done = load.run(&cluster.endpoints(), seconds).await?;
            let cpu = (cluster.cpu_seconds()? - before) * 1e6 / done.requests as f64;
            Ok(vec![("requests/s", done.rate), ("p99 ms", done.p99), ("CPU µs per request", cpu)])
        }
        Scenario::Watchers(count) => {
            let watching = watch::begin(&cluster.endpoints(), *count, b"/hot/").await?;
            let (cpu, seen) = (cluster.cpu_seconds()?, watching.events());
            let writes = Load { kind: Kind::Hot, clients: 4, ..Load::default() };
            writes.run(&cluster.endpoints(), seconds).await?;
            watching.settle().await;
            let events = (watching.events() - seen) as f64;
            Ok(vec![("events per CPU second", events / (cluster.cpu_seconds()? - cpu))])
        }
        Scenario::Memory(keys, watches) => {
            fill(cluster, *keys, 1_024).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            let _watching = watch::begin(&cluster.endpoints(), *watches, b"/idle/").await?;
            Ok(vec![("MiB", cluster.memory()?)])
        }
        Scenario::Compaction => {
            fill(cluster, 100_000, 1_024).await?;
            let load = Load { kind: Kind::Put, clients: 32, size: 1_024, ..Load::default() };
            let steady = load.run(&cluster.endpoints(), seconds).await?;
            let endpoints = cluster.endpoints();
            let (done, compacted) =
                tokio::join!(load.run(&endpoints, seconds), load::compact(&endpoints, seconds));
            compacted?;
            Ok(vec![("p99 ms before", steady.p99), ("p99 ms meanwhile", done?.p99)])
        }
        Scenario::Start(keys) => {
            fill(cluster, *keys, 1_024).await?;
            cluster.stop().await?;
            let started_at = Instant::now();
            cluster.restart().await?;
            let start = started_at.elapsed().as_secs_f64();
            Ok(vec![("s", start), ("s to read 1 GiB of its files into memory", cluster.read_files(1 << 30)?)])
        }
    }
}
