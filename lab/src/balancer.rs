//! The lab's load balancer: one address on this machine for all healthy API servers, or for a port of the nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use process::Drain;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};
use wladm_host::node::Service;

use crate::port::Protocol;
use crate::udp;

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
    /// Send no health checks; only try a backend last once a connection to it has failed.
    #[arg(long)]
    passive: bool,
    /// Forward UDP instead of TCP.
    #[arg(long, requires = "passive")]
    udp: bool,
}

/// The service of a published port. It is passive, since applications log or even block empty connections.
pub(crate) fn forwarder(listen: SocketAddr, protocol: Protocol, backends: &[SocketAddr]) -> Result<Service> {
    let mut service = Service { name: format!("port-{}", listen.port()), ..service(listen, backends)? };
    service.arguments.push("--passive".to_owned());
    if protocol == Protocol::Udp {
        service.name += "-udp";
        service.arguments.push("--udp".to_owned());
    }
    Ok(service)
}

/// The balancer of the API servers, as a service.
pub(crate) fn service(listen: SocketAddr, backends: &[SocketAddr]) -> Result<Service> {
    let mut arguments = vec!["lab".to_owned(), "balance".to_owned(), format!("--listen={listen}")];
    arguments.extend(backends.iter().map(|backend| format!("--to={backend}")));
    let binary = std::env::current_exe()?;
    Ok(Service { name: "balancer".to_owned(), binary, arguments, once: false, after: Vec::new() })
}

#[derive(Debug)]
struct Backend {
    address: SocketAddr,
    /// Whether the last connection attempt succeeded. A failed health check closes the backend's connections.
    healthy: watch::Sender<bool>,
}

/// Runs until a signal.
pub(crate) async fn run(args: BalanceArgs) -> Result<()> {
    let drain = Drain::new();
    let unbound = || format!("cannot listen on {}", args.listen);
    if args.udp {
        udp::start(UdpSocket::bind(args.listen).await.with_context(unbound)?, args.backends, &drain)?;
    } else {
        start_tcp(TcpListener::bind(args.listen).await.with_context(unbound)?, &args, &drain);
    }
    Ok(drain.until_signal(Duration::from_secs(1)).await?)
}

fn start_tcp(listener: TcpListener, args: &BalanceArgs, drain: &Drain) {
    let backends: Arc<[Backend]> =
        args.backends.iter().map(|&address| Backend { address, healthy: watch::channel(true).0 }).collect();
    for index in (0..backends.len()).filter(|_| !args.passive) {
        let backends = backends.clone();
        drain.spawn_until_drain("health-check", async move { check_health(&backends[index]).await });
    }
    drain.spawn_until_drain("accept", accept(listener, backends, args.passive, drain.clone()));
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

async fn accept(listener: TcpListener, backends: Arc<[Backend]>, is_passive: bool, drain: Drain) {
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
            forward(client, &backends, first, is_passive).await;
        });
    }
}

/// Forwards a connection to the first backend that accepts it, trying healthy ones first.
async fn forward(mut client: TcpStream, backends: &[Backend], first: usize, is_passive: bool) {
    let mut order: Vec<&Backend> =
        (0..backends.len()).map(|n| &backends[(first + n) % backends.len()]).collect();
    order.sort_by_key(|backend| !*backend.healthy.borrow());
    for backend in order {
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await else {
            if is_passive {
                backend.healthy.send_replace(false);
            }
            continue;
        };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        backend.healthy.send_replace(true);
        let mut healthy = backend.healthy.subscribe();
        tokio::select! {
            ended = copy_bidirectional(&mut client, &mut server) => debug!(?ended, "connection ended"),
            _ = healthy.wait_for(|healthy| !healthy), if !is_passive => debug!(backend = %backend.address, "backend lost"),
        }
        return;
    }
    debug!("no backend accepts the connection");
}
