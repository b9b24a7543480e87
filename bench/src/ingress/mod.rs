//! The ingress data plane beside Traefik and nginx: requests for each CPU-second of the proxy, and its memory.

mod load;
mod objects;
mod proxies;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use crate::servers::{Peer, Servers};
use crate::table::Table;
use crate::{cost, isolation};
use load::{Load, Protocol};
use proxies::{Kind, Proxy, Setup};

/// Untimed load before each measurement, so that connections are open and caches warm.
const WARM_UP: Duration = Duration::from_millis(500);

/// Flags of the ingress benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// Directory of windlass-ingress, windlass-apiserver and windlass-store.
    #[arg(long, default_value = "target/production")]
    ours: PathBuf,
    /// Directory of an earlier windlass-ingress to compare with.
    #[arg(long)]
    before: Option<PathBuf>,
    /// The other proxies to run. The ratio is to the first.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "traefik,nginx")]
    peers: Vec<Kind>,
    /// The Traefik 3 binary to compare with.
    #[arg(long, default_value = "traefik")]
    traefik: PathBuf,
    /// The nginx binary to compare with. It needs the SSL and HTTP/2 modules.
    #[arg(long, default_value = "nginx")]
    nginx: PathBuf,
    /// Route counts to measure. Each route has its own host name.
    #[arg(long, value_delimiter = ',', default_value = "1,5000")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    routes: Vec<u16>,
    /// Client protocols to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "http,tls,h2,new-tls")]
    protocols: Vec<Protocol>,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

/// Runs every case on each proxy in turn, and prints a table.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    // An EndpointSlice cannot name a loopback address.
    isolation::enter(&["--map-root-user"])?;
    isolation::run(&format!("ip address add {}/32 dev lo", load::BACKEND.ip()))?;
    let directory = tempfile::Builder::new().prefix("ingress-").tempdir()?;
    let cluster = Peer::ours(&flags.ours);
    let mut proxies = vec![(Kind::Windlass, flags.ours.join("windlass-ingress"))];
    for &kind in &flags.peers {
        let binary = if matches!(kind, Kind::Nginx) { &flags.nginx } else { &flags.traefik };
        proxies.push((kind, binary.clone()));
    }
    proxies.extend(flags.before.iter().map(|before| (Kind::Before, before.join("windlass-ingress"))));
    let _backend = load::backend().await?;
    let mut table = Table::default();
    for &routes in &flags.routes {
        let servers = Servers::start(&cluster, directory.path()).await?;
        let setup = Setup::new(directory.path(), routes, &servers.kubeconfig())?;
        objects::create(&servers, &setup).await?;
        for &protocol in &flags.protocols {
            let name = format!("{routes} route{}, {}", if routes == 1 { "" } else { "s" }, protocol.name());
            for round in 0..flags.rounds {
                for turn in 0..proxies.len() {
                    let index = (turn + round) % proxies.len();
                    let (kind, binary) = &proxies[index];
                    let mut proxy = Proxy::start(*kind, binary, &setup, protocol)?;
                    let load = Load::new(protocol, routes, &setup.certificate)?;
                    let measured = measure(&mut proxy, &load, flags.seconds).await;
                    for (unit, value) in measured.with_context(|| format!("{}: {name}", kind.name()))? {
                        eprintln!("{name}, {unit}: {} {value:.2}", kind.name());
                        table.add(&format!("{name}, {unit}"), index, value);
                    }
                }
            }
        }
    }
    table.print(&Vec::from_iter(proxies.iter().map(|(kind, _)| kind.name())));
    Ok(())
}

async fn measure(proxy: &mut Proxy, load: &Load, seconds: u64) -> Result<[(&'static str, f64); 2]> {
    proxy.ready(load).await?;
    let mut clients = load.connect().await?;
    clients.run(WARM_UP).await?;
    let before = cost::cpu_seconds(proxy.pid())?;
    let requests = clients.run(Duration::from_secs(seconds)).await?;
    let cpu = cost::cpu_seconds(proxy.pid())? - before;
    Ok([("requests per CPU-second", requests as f64 / cpu), ("resident MiB", cost::memory(proxy.pid())?)])
}
