//! Compares the API server with kube-apiserver, each on its own store: writes, reads, lists, watches, memory, startup.

pub(crate) mod connection;
mod encoding;
mod first_reads;
mod lists;
mod load;
mod watches;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use http::Method;

use crate::servers::{Peer, Servers};
use crate::table::Table;
use connection::{Accept, Connection, drain};
use encoding::Encoding;
use first_reads::Read;
use load::{End, Kind, Resource};
use watches::Watchers;

/// Flags of the API server benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// Directory of the Windlass binaries, from an optimized build.
    #[arg(long, default_value = "target/production")]
    ours: PathBuf,
    /// The kube-apiserver binary to compare with.
    #[arg(long, default_value = "kube-apiserver")]
    kube_apiserver: PathBuf,
    /// The etcd binary that kube-apiserver runs on.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Directory for the stores' data. [default: the system's temporary directory]
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Run only the cases whose name contains this text. Repeat it to select more.
    #[arg(long)]
    only: Vec<String>,
    /// Print the names of the selected cases, and run none.
    #[arg(long)]
    list: bool,
}

enum Scenario {
    /// A verb, a resource, an encoding and the number of clients.
    Load(Kind, Resource, Encoding, u64),
    /// Repeated lists: the number of pods, the query and the form.
    List(u64, &'static str, Accept),
    /// First and repeated reads of that many pods, in every encoding.
    FirstReads(u64, Read),
    Watch(Watchers),
    /// Startup time and idle memory.
    Idle,
}

fn cases() -> Vec<(String, Scenario)> {
    let mut cases = vec![("empty".to_owned(), Scenario::Idle)];
    for resource in [Resource::ConfigMaps, Resource::Pods] {
        for (word, kind) in
            [("create", Kind::Create), ("update", Kind::Update), ("patch", Kind::Patch), ("get", Kind::Get)]
        {
            for clients in [1, 32, 256] {
                for encoding in Encoding::ALL {
                    let name =
                        format!("{word} {}, {clients} connections, {}", resource.plural(), encoding.name());
                    cases.push((name, Scenario::Load(kind, resource, encoding, clients)));
                }
            }
        }
    }
    for (name, read) in [
        ("list 2000 pods uncompressed", Read::List),
        ("list 2000 pods with gzip", Read::GzipList),
        ("list 2000 pods as metadata", Read::MetadataList),
        ("list 2000 pods by a watch", Read::StreamingList),
        ("get 2000 pods in turn", Read::Gets),
    ] {
        cases.push((name.to_owned(), Scenario::FirstReads(2_000, read)));
    }
    let [json, protobuf] = Encoding::ALL.map(Accept::plain);
    let table = Accept { parameters: ";as=Table;v=v1;g=meta.k8s.io", ..json };
    for count in [500, 50_000] {
        for (name, query, accept) in [
            ("as JSON", "", json),
            ("as protobuf", "", protobuf),
            ("as a table", "", table),
            ("by label", "?labelSelector=tier%3Dt3", json),
            ("by node", "?fieldSelector=spec.nodeName%3Dnode-7", json),
        ] {
            cases.push((format!("list {count} pods {name}"), Scenario::List(count, query, accept)));
        }
    }
    let mut watch = |name: &str, resource, count, per_connection, pause| {
        for encoding in Encoding::ALL {
            let watchers =
                Watchers { resource, encoding, count, per_connection, pause: Duration::from_millis(pause) };
            cases.push((format!("{name}, {}", encoding.name()), Scenario::Watch(watchers)));
        }
    };
    watch("watch pods, 32 connections", Resource::Pods, 32, 1, 0);
    for per_connection in [1, 10, 100] {
        // After a pause each event travels alone; without one, servers may send several at once.
        for (pace, pause) in [("rare", 50), ("constant", 0)] {
            let name = format!("1000 watchers, {per_connection} to a connection, {pace} changes");
            watch(&name, Resource::ConfigMaps, 1_000, per_connection, pause);
        }
    }
    cases
}

/// The cases that `--only` selects. A text that selects none is an error.
fn selected(only: &[String]) -> anyhow::Result<Vec<(String, Scenario)>> {
    let mut cases = cases();
    for text in only {
        let is_known = cases.iter().any(|(name, _)| name.contains(text));
        anyhow::ensure!(is_known, "--only {text:?} matches no case: --list prints their names");
    }
    cases.retain(|(name, _)| only.is_empty() || only.iter().any(|text| name.contains(text)));
    Ok(cases)
}

/// Runs every case on both servers in turn, and prints a table.
pub(crate) async fn run(flags: Flags) -> anyhow::Result<()> {
    let cases = selected(&flags.only)?;
    if flags.list {
        cases.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(());
    }
    let (server, store) = (flags.ours.join("windlass-apiserver"), flags.ours.join("windlass-store"));
    let peers = [
        Peer { name: "windlass", server, store },
        Peer { name: "kube-apiserver", server: flags.kube_apiserver.clone(), store: flags.etcd.clone() },
    ];
    let mut table = Table::default();
    for (name, scenario) in cases {
        for round in 0..flags.rounds {
            for turn in 0..peers.len() {
                let index = (turn + round) % peers.len();
                let directory = flags.directory.clone().unwrap_or_else(std::env::temp_dir);
                let servers = Arc::new(Servers::start(&peers[index], &directory).await?);
                for (unit, value) in measure(&scenario, &servers, flags.seconds).await? {
                    eprintln!("{name}, {unit}: {} {value:.2}", peers[index].name);
                    table.add(&format!("{name}, {unit}"), index, value);
                }
            }
        }
    }
    table.print(&peers.each_ref().map(|peer| peer.name));
    Ok(())
}

/// Measured values with their units.
type Values = Vec<(String, f64)>;

fn values<const N: usize>(values: [(&str, f64); N]) -> Values {
    values.map(|(unit, value)| (unit.to_owned(), value)).into()
}

const NAMESPACE: &str = "load";

async fn measure(scenario: &Scenario, servers: &Arc<Servers>, seconds: u64) -> anyhow::Result<Values> {
    let mut connection = Connection::open(servers).await?;
    let mut create = async |path: &str, body: String| {
        drain(connection.send(Method::POST, path, "application/json", body.into()).await?).await
    };
    create("/api/v1/namespaces", format!(r#"{{"metadata":{{"name":"{NAMESPACE}"}}}}"#)).await?;
    let accounts = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts");
    create(&accounts, r#"{"metadata":{"name":"default"}}"#.to_owned()).await?;
    let pods = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    match *scenario {
        Scenario::Idle => {
            tokio::time::sleep(Duration::from_secs(10)).await;
            let (server, store) = servers.memory()?;
            let start = servers.start.as_secs_f64() * 1_000.0;
            Ok(values([("ms to ready", start), ("MiB", server), ("MiB of the store", store)]))
        }
        Scenario::Load(kind, resource, encoding, clients) => {
            warm_cache(servers, resource).await?;
            let before = servers.cpu_seconds()?;
            let done =
                load::run(servers, (kind, resource, encoding), clients, NAMESPACE, End::Seconds(seconds))
                    .await?;
            let cpu = (servers.cpu_seconds()? - before) * 1e6 / done.requests as f64;
            Ok(values([("requests/s", done.rate), ("p99 ms", done.p99), ("CPU µs per request", cpu)]))
        }
        Scenario::List(count, query, accept) => {
            create_pods(servers, count).await?;
            lists::repeated(servers, &format!("{pods}{query}"), accept, seconds).await
        }
        Scenario::FirstReads(count, read) => {
            create_pods(servers, count).await?;
            first_reads::measure(servers, &pods, read, seconds).await
        }
        Scenario::Watch(watchers) => watches::measure(servers, watchers, seconds).await,
    }
}

async fn create_pods(servers: &Arc<Servers>, count: u64) -> anyhow::Result<()> {
    let create = (Kind::Create, Resource::Pods, Encoding::Json);
    load::run(servers, create, 32, NAMESPACE, End::Requests(count)).await?;
    warm_cache(servers, Resource::Pods).await
}

/// Windlass starts a kind's watch cache at the first read of it, and kube-apiserver at startup.
async fn warm_cache(servers: &Servers, resource: Resource) -> anyhow::Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/{}?limit=1", resource.plural());
    Connection::open(servers).await?.get(&path).await.map(drop)
}
