//! One address for all API servers: passes TCP connections on to control planes that answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use process::Drain;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::state::Lab;
use crate::machine::API_PORT;
use crate::node::Service;

/// Between two looks at a backend.
const INTERVAL: Duration = Duration::from_secs(1);
/// For a connection to a backend.
const PATIENCE: Duration = Duration::from_secs(1);
const CONNECTIONS: usize = 20_000;

/// Flags of the balancer.
#[derive(Args, Debug)]
pub(crate) struct BalanceArgs {
    /// Where clients connect.
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Where their connections go; may be repeated.
    #[arg(long = "to", value_name = "IP:PORT", required = true)]
    backends: Vec<SocketAddr>,
}

/// The balancer of a lab, as a service.
pub(crate) fn service(lab: &Lab) -> Result<Service> {
    let mut arguments =
        vec!["lab".to_owned(), "balance".to_owned(), format!("--listen={}", lab.cluster.endpoint)];
    let backends = lab.cluster.members.iter().map(|one| SocketAddr::new(one.address, API_PORT));
    arguments.extend(backends.map(|backend| format!("--to={backend}")));
    let program = std::env::current_exe()?;
    Ok(Service { name: "balancer".to_owned(), program, arguments, once: false, after: Vec::new() })
}

#[derive(Debug)]
struct Backend {
    address: SocketAddr,
    /// Whether it answered the last time; connections to it end when it no longer does.
    answers: watch::Sender<bool>,
}

/// Runs until a signal.
pub(crate) async fn run(args: BalanceArgs) -> Result<()> {
    let listener =
        TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen))?;
    let drain = Drain::new();
    let backends: Arc<[Backend]> =
        args.backends.iter().map(|&address| Backend { address, answers: watch::channel(true).0 }).collect();
    for index in 0..backends.len() {
        let backends = backends.clone();
        drain.spawn_until_drain("look", async move { look_after(&backends[index]).await });
    }
    drain.spawn_until_drain("accept", accept(listener, backends, drain.clone()));
    drain.until_signal(Duration::from_secs(1)).await?;
    Ok(())
}

async fn look_after(backend: &Backend) {
    loop {
        let answers = matches!(timeout(PATIENCE, TcpStream::connect(backend.address)).await, Ok(Ok(_)));
        if backend.answers.send_if_modified(|before| std::mem::replace(before, answers) != answers) {
            info!(backend = %backend.address, answers, "changed");
        }
        sleep(INTERVAL).await;
    }
}

async fn accept(listener: TcpListener, backends: Arc<[Backend]>, drain: Drain) {
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    let turn = Arc::new(AtomicUsize::new(0));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                warn!(%error, "cannot accept");
                sleep(INTERVAL).await;
                continue;
            }
        };
        let (backends, first) = (backends.clone(), turn.fetch_add(1, Ordering::Relaxed));
        drain.spawn_until_drain("connection", async move {
            let _place = place;
            pass(client, &backends, first).await;
        });
    }
}

/// Tries the backends in turn, those that answered last time first.
async fn pass(mut client: TcpStream, backends: &[Backend], first: usize) {
    let mut order: Vec<&Backend> =
        (0..backends.len()).map(|n| &backends[(first + n) % backends.len()]).collect();
    order.sort_by_key(|backend| !*backend.answers.borrow());
    for backend in order {
        let Ok(Ok(mut server)) = timeout(PATIENCE, TcpStream::connect(backend.address)).await else {
            continue;
        };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        backend.answers.send_replace(true);
        let mut answers = backend.answers.subscribe();
        tokio::select! {
            ended = copy_bidirectional(&mut client, &mut server) => debug!(?ended, "connection ended"),
            _ = answers.wait_for(|answers| !answers) => debug!(backend = %backend.address, "backend lost"),
        }
        return;
    }
    debug!("no API server answers");
}
