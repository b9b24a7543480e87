//! The lab's TCP load balancer: one address on this machine for all healthy API servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use deploy::machine::API_PORT;
use deploy::node::Service;
use process::Drain;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::state::Lab;

/// Interval between health checks of a backend.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a connection to a backend.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONNECTIONS: usize = 20_000;

/// Flags of the balancer.
#[derive(Args, Debug)]
pub(crate) struct BalanceArgs {
    /// The address to listen on.
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// The address of a backend; may be repeated.
    #[arg(long = "to", value_name = "IP:PORT", required = true)]
    backends: Vec<SocketAddr>,
}

/// The balancer of a lab, as a service.
pub(crate) fn service(lab: &Lab) -> Result<Service> {
    let mut arguments =
        vec!["lab".to_owned(), "balance".to_owned(), format!("--listen={}", lab.cluster.endpoint)];
    let backends = lab.cluster.members.iter().map(|one| SocketAddr::new(one.address, API_PORT));
    arguments.extend(backends.map(|backend| format!("--to={backend}")));
    let binary = std::env::current_exe()?;
    Ok(Service { name: "balancer".to_owned(), binary, arguments, once: false, after: Vec::new() })
}

#[derive(Debug)]
struct Backend {
    address: SocketAddr,
    /// Whether the last connection attempt succeeded. Connections to the backend are closed when it turns false.
    healthy: watch::Sender<bool>,
}

/// Runs until a signal.
pub(crate) async fn run(args: BalanceArgs) -> Result<()> {
    let listener =
        TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen))?;
    let drain = Drain::new();
    let backends: Arc<[Backend]> =
        args.backends.iter().map(|&address| Backend { address, healthy: watch::channel(true).0 }).collect();
    for index in 0..backends.len() {
        let backends = backends.clone();
        drain.spawn_until_drain("health-check", async move { check_health(&backends[index]).await });
    }
    drain.spawn_until_drain("accept", accept(listener, backends, drain.clone()));
    drain.until_signal(Duration::from_secs(1)).await?;
    Ok(())
}

async fn check_health(backend: &Backend) {
    loop {
        let healthy =
            matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await, Ok(Ok(_)));
        if backend.healthy.send_if_modified(|before| std::mem::replace(before, healthy) != healthy) {
            info!(backend = %backend.address, healthy, "a backend's health has changed");
        }
        sleep(HEALTH_INTERVAL).await;
    }
}

async fn accept(listener: TcpListener, backends: Arc<[Backend]>, drain: Drain) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let turn = Arc::new(AtomicUsize::new(0));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                sleep(HEALTH_INTERVAL).await;
                continue;
            }
        };
        let (backends, first) = (backends.clone(), turn.fetch_add(1, Ordering::Relaxed));
        drain.spawn_until_drain("connection", async move {
            let _permit = permit;
            forward(client, &backends, first).await;
        });
    }
}

/// Forwards a connection to the first backend that accepts it, trying healthy ones first.
async fn forward(mut client: TcpStream, backends: &[Backend], first: usize) {
    let mut order: Vec<&Backend> =
        (0..backends.len()).map(|n| &backends[(first + n) % backends.len()]).collect();
    order.sort_by_key(|backend| !*backend.healthy.borrow());
    for backend in order {
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await else {
            continue;
        };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        backend.healthy.send_replace(true);
        let mut healthy = backend.healthy.subscribe();
        tokio::select! {
            ended = copy_bidirectional(&mut client, &mut server) => debug!(?ended, "connection ended"),
            _ = healthy.wait_for(|healthy| !healthy) => debug!(backend = %backend.address, "backend lost"),
        }
        return;
    }
    debug!("no API server accepts the connection");
}
