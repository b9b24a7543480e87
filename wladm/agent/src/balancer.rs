//! The host's local load balancer for the API servers: connections go to one server for as long as that is ready.

use std::fs::File;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use client::Client;
use futures_util::future::select_ok;
use futures_util::{FutureExt, TryFutureExt};
use process::Drain;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};
use wladm_host::cluster::connect;
use wladm_host::files;
use wladm_host::machine::{API_PORT, ETC};
use wladm_host::node::host::Host;
use wladm_host::node::{ingress, leaves};
use wladm_host::task::HostWatch;

use super::probe_schedule::{MIN_INTERVAL, ProbeSchedule};

/// The others are asked once the server in use has not responded for so long. It may still win, as it does when all
/// are slow: leaving it would then only add the load of reconnecting clients.
const HEAD_START: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait after a round in which no server was ready.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// When a worker tries its first server again. Workers left it together, and must not reconnect together.
const WORKER_RETURN_DELAY: Range<Duration> = Duration::from_secs(300)..Duration::from_secs(900);
/// When a control plane tries its own server again, which saves each of its requests a trip over the network.
const OWN_RETURN_DELAY: Range<Duration> = Duration::from_secs(20)..Duration::from_secs(40);
/// The interval between probes of a server that was left but still has connections.
const OLD_SERVER_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new client waits for another server after the chosen one has failed it.
const FAILOVER_WAIT: Duration = Duration::from_secs(2);
/// How long a failover waits to learn whether the old server is shutting down.
const SHUTDOWN_CHECK_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_SHUTDOWN_TIME: Duration = Duration::from_secs(120);
const MAX_CONNECTIONS: usize = 4096;

/// The server for new connections.
#[derive(Clone)]
struct Choice {
    server: SocketAddr,
    /// How long the previous server has to show that it still serves.
    grace: Duration,
    /// Set when `server` fails after it was left. Its connections share one probe through this.
    failed: Arc<OnceCell<()>>,
}

impl Choice {
    fn new(server: SocketAddr) -> Self {
        Self { server, grace: Duration::ZERO, failed: Arc::default() }
    }
}

/// Serves `listener` until the drain.
pub(crate) fn spawn(listener: TcpListener, current: HostWatch, probes: Arc<ProbeSchedule>, drain: &Drain) {
    let first = {
        let host = current.borrow();
        let servers = host.cluster.api_servers();
        // A control plane begins with its own; workers spread over all.
        let own = (host.machine.control_plane && !host.settings.witness)
            .then(|| SocketAddr::new(host.machine.address, API_PORT));
        let any = || servers.get(rand::random_range(0..servers.len().max(1))).copied();
        own.or_else(any).unwrap_or(SocketAddr::new(host.machine.address, API_PORT))
    };
    let (choose, chosen) = watch::channel(Choice::new(first));
    drain.spawn_until_drain("choose", choose_server(current.clone(), first, choose, probes.clone()));
    drain.spawn_until_drain("accept", accept(listener, current, chosen, probes, drain.clone()));
}

/// Fails over, and later returns to the `first` server, which would else stay idle after a restart.
async fn choose_server(
    current: HostWatch,
    first: SocketAddr,
    choose: watch::Sender<Choice>,
    probes: Arc<ProbeSchedule>,
) {
    let is_own = current.borrow().machine.address == first.ip();
    let delay = if is_own { OWN_RETURN_DELAY } else { WORKER_RETURN_DELAY };
    let is_ready = || async {
        let is_member = current.borrow().cluster.api_servers().contains(&first);
        is_member && first_ready(&current, &[first]).await.is_ok()
    };
    loop {
        tokio::select! {
            () = track_readiness(current.clone(), &choose, &probes) => {}
            () = return_to(first, delay.clone(), &choose, is_ready) => reconnect_clients(&current.borrow()),
        }
    }
}

/// Waits until `first` was left, and chooses it again once it is ready after a `delay`.
async fn return_to<F: Future<Output = bool>>(
    first: SocketAddr,
    delay: Range<Duration>,
    choose: &watch::Sender<Choice>,
    is_ready: impl Fn() -> F,
) {
    let mut chosen = choose.subscribe();
    while chosen.wait_for(|chosen| chosen.server != first).await.is_ok() {
        sleep(rand::random_range(delay.clone())).await;
        if is_ready().await {
            return switch(choose, first, PROBE_TIMEOUT);
        }
    }
}

/// Touches the daemons' kubeconfigs, so that each moves its requests and watches to a new connection. The balancer sees only
/// TLS, and so cannot tell when a connection is between two requests.
fn reconnect_clients(host: &Host) {
    let shared = leaves::kubeconfigs(host).into_iter().map(|(file, _)| host.path(ETC).join(file));
    let of_ingress = [ingress::CONTROLLER, ingress::PROXY].map(|identity| host.path(identity.kubeconfig()));
    for path in shared.chain(of_ingress).filter(|path| path.exists()) {
        if let Err(error) = File::open(&path).and_then(|file| file.set_modified(SystemTime::now())) {
            warn!(path = %path.display(), %error, "cannot touch the kubeconfig; its client may lose a request");
        }
    }
}

/// Chooses `server` for new connections.
fn switch(choose: &watch::Sender<Choice>, server: SocketAddr, grace: Duration) {
    let from = choose.borrow().server;
    if from != server {
        choose.send_replace(Choice { grace, ..Choice::new(server) });
        info!(%from, to = %server, "switched to another API server");
    }
}

/// Keeps `choose` at a ready server. While none is ready it stays, as a change would only break connections.
async fn track_readiness(mut current: HostWatch, choose: &watch::Sender<Choice>, probes: &ProbeSchedule) {
    let mut probing = None;
    loop {
        let chosen = choose.borrow().server;
        let servers = current.borrow_and_update().api_servers();
        if servers == [chosen] {
            // There is nothing to choose until another control plane joins. An error means that the agent is stopping.
            let _ = current.changed().await;
        } else {
            match select(&current, &servers, chosen, probing.take()).await {
                Ok((server, client)) => {
                    switch(choose, server, SHUTDOWN_CHECK_TIMEOUT);
                    probing = Some(client);
                }
                Err(error) => {
                    warn!("no API server is ready: {error:#}");
                    let _ = timeout(MAX_RETRY_DELAY, probes.wait()).await;
                    continue;
                }
            }
        }
        probes.wait().await;
    }
}

/// Returns `chosen` if it is ready, else the first other server that is, with a client for the next probe.
async fn select(
    current: &HostWatch,
    servers: &[SocketAddr],
    chosen: SocketAddr,
    probing: Option<Client>,
) -> Result<(SocketAddr, Client)> {
    let others: Vec<_> = servers.iter().copied().filter(|server| *server != chosen).collect();
    if !servers.contains(&chosen) {
        return first_ready(current, &others).await;
    }
    let mut own = Box::pin(async {
        match probing {
            Some(client) if connect::probe(&client, PROBE_TIMEOUT).await.is_ok() => Ok((chosen, client)),
            // The old connection's certificate may have expired.
            _ => first_ready(current, &[chosen]).await,
        }
    });
    match timeout(HEAD_START, &mut own).await {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(_)) => first_ready(current, &others).await,
        Err(_) => Ok(select_ok([own.boxed(), first_ready(current, &others).boxed()]).await?.0),
    }
}

async fn first_ready(current: &HostWatch, servers: &[SocketAddr]) -> Result<(SocketAddr, Client)> {
    let host = current.borrow().clone();
    connect::first_ready(
        servers,
        &files::read(&host.pki("ca.crt"))?,
        &leaves::credentials(&host)?,
        PROBE_TIMEOUT,
    )
    .await
}

async fn accept(
    listener: TcpListener,
    current: HostWatch,
    chosen: watch::Receiver<Choice>,
    probes: Arc<ProbeSchedule>,
    drain: Drain,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((client, _)) => {
                let (chosen, probes) = (chosen.clone(), probes.clone());
                let can_fail_over = current.borrow().api_servers().len() > 1;
                let current = current.clone();
                drain.spawn_until_drain("connection", async move {
                    let _permit = permit;
                    let serving = |server: SocketAddr, grace| {
                        wait_while_serving(&current, server, grace)
                            .unwrap_or_else(
                                move |error| info!(%server, "the previous API server failed: {error:#}"),
                            )
                            .boxed()
                    };
                    forward(client, chosen, &probes, can_fail_over, serving).await;
                    probes.request_probe();
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection on the local API port");
                sleep(MIN_INTERVAL).await;
            }
        }
    }
}

/// Forwards a connection. Closes it if its server was left and `serving` ends: its client would wait long for a frozen one.
async fn forward<F: Future<Output = ()>>(
    mut client: TcpStream,
    mut chosen: watch::Receiver<Choice>,
    probes: &ProbeSchedule,
    can_fail_over: bool,
    serving: impl Fn(SocketAddr, Duration) -> F,
) {
    let (mut server, choice) = loop {
        let choice = chosen.borrow_and_update().clone();
        let address = choice.server;
        tokio::select! {
            connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)) => match connected {
                Ok(Ok(server)) => break (server, choice),
                failure => {
                    debug!(%address, ?failure, "cannot connect to the API server");
                    probes.request_probe();
                    if !can_fail_over || !matches!(timeout(FAILOVER_WAIT, chosen.changed()).await, Ok(Ok(()))) {
                        return;
                    }
                }
            },
            Ok(()) = chosen.changed() => {}
        }
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    tokio::select! {
        ended = copy_bidirectional(&mut client, &mut server) => debug!(?ended, "connection ended"),
        () = superseded(choice, chosen, serving) => {}
    }
}

/// Completes when the server of a connection is no longer chosen, and has failed.
async fn superseded<F: Future<Output = ()>>(
    Choice { server, failed, .. }: Choice,
    mut chosen: watch::Receiver<Choice>,
    serving: impl Fn(SocketAddr, Duration) -> F,
) {
    while let Ok(grace) = chosen.wait_for(|chosen| chosen.server != server).await.map(|chosen| chosen.grace) {
        let failure = async {
            serving(server, grace).await;
            let _ = timeout(MAX_SHUTDOWN_TIME, wait_while_shutting_down(server)).await;
        };
        tokio::select! {
            _ = failed.get_or_init(|| failure) => return,
            true = chosen.wait_for(|chosen| chosen.server == server).map(|returned| returned.is_ok()) => {}
        }
    }
}

/// Probes `server` while it belongs to the cluster and is ready, or in its shutdown delay. `limit` is the first timeout.
async fn wait_while_serving(current: &HostWatch, server: SocketAddr, mut limit: Duration) -> Result<()> {
    let client = {
        let host = current.borrow();
        connect::client(&server.to_string(), &files::read(&host.pki("ca.crt"))?, leaves::credentials(&host)?)?
    };
    while current.borrow().api_servers().contains(&server) {
        timeout(limit, client.document("/readyz?exclude=shutdown", "*/*")).await??;
        limit = PROBE_TIMEOUT;
        sleep(OLD_SERVER_INTERVAL).await;
    }
    Ok(())
}

/// A server that shuts down closes its listener first, and then each connection without losing a request.
async fn wait_while_shutting_down(server: SocketAddr) {
    let connect = || timeout(SHUTDOWN_CHECK_TIMEOUT, TcpStream::connect(server));
    while matches!(connect().await, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused) {
        sleep(MIN_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    async fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_shuts_down_keeps_its_clients_and_new_ones_wait_for_the_next() {
        // A blocking task holds the paused clock still, so that nothing times out.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        let is_open = async |client: &TcpStream| {
            // Each step lets the balancer handle the events that are ready.
            for _ in 0..100 {
                tokio::time::advance(Duration::from_millis(1)).await;
            }
            client.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        let (local, address) = listen().await;
        let (stopping, first) = listen().await;
        let (next, other) = listen().await;
        let choose = watch::Sender::new(Choice::new(first));
        let connect = async || {
            let client = TcpStream::connect(address).await.unwrap();
            let (accepted, _) = local.accept().await.unwrap();
            let chosen = choose.subscribe();
            tokio::spawn(async move {
                forward(accepted, chosen, &ProbeSchedule::default(), true, |_, _| async {}).await
            });
            client
        };
        let old = (connect().await, stopping.accept().await.unwrap().0);
        drop(stopping);
        let client = connect().await;
        assert!(is_open(&client).await, "the client was dropped");
        switch(&choose, other, Duration::ZERO);
        let new = (client, next.accept().await.unwrap().0);
        for (mut client, mut server) in [new, old] {
            assert!(is_open(&client).await, "the client was cut off");
            client.write_u8(7).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connections_to_a_server_that_was_left_share_a_probe_and_stay_until_it_fails() {
        const DAY: Duration = Duration::from_secs(86_400);
        let (_listener, first) = listen().await;
        let (_listener, other) = listen().await;
        let old = Choice::new(other);
        let choose = watch::Sender::new(old.clone());
        let closed = || superseded(old.clone(), choose.subscribe(), |_, _| sleep(DAY));
        return_to(first, OWN_RETURN_DELAY, &choose, || async { true }).await;
        let choose_again = sleep(DAY / 2).map(|()| switch(&choose, other, Duration::ZERO));
        tokio::join!(timeout(DAY * 2, closed()), choose_again).0.unwrap_err();

        switch(&choose, first, Duration::ZERO);
        let left = Instant::now();
        tokio::join!(closed(), sleep(DAY / 2).then(|()| closed()));
        assert_eq!(left.elapsed().as_secs(), DAY.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_returns_minutes_after_it_left_and_only_to_a_ready_server() {
        let [first, other] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], API_PORT)));
        for (ready_at, expected) in [(0, 1_300..=1_900), (5_000, 5_000..=5_900)] {
            let choose = watch::Sender::new(Choice::new(first));
            let started = Instant::now();
            let is_ready = || async { started.elapsed().as_secs() >= ready_at };
            let leave = sleep(Duration::from_secs(1_000)).map(|()| switch(&choose, other, Duration::ZERO));
            tokio::join!(return_to(first, WORKER_RETURN_DELAY, &choose, is_ready), leave);
            assert_eq!(choose.borrow().server, first);
            assert!(expected.contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        }
    }
}
