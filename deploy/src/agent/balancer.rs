//! The host's way to the API servers: connections to the local port go to one server for as long as that is ready.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{Client, Credentials};
use process::Drain;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::Current;
use crate::cluster::connect;
use crate::files;
use crate::node::API_PORT;

/// Between probes of the server in use. With [`PROBE`] it bounds the time to leave a frozen one.
const INTERVAL: Duration = Duration::from_millis(500);
const PROBE: Duration = Duration::from_secs(1);
/// For another server to prove ready, TLS handshake included.
const SEARCH: Duration = Duration::from_secs(3);
const CONNECT: Duration = Duration::from_secs(5);
const CONNECTIONS: usize = 4096;

/// Serves `listener` until the drain.
pub(super) fn spawn(listener: TcpListener, current: Current, drain: &Drain) {
    let first = {
        let host = current.borrow();
        let servers = host.cluster.api_servers();
        // A control plane begins with its own; workers spread over all.
        let own = host.machine.control_plane.then(|| SocketAddr::new(host.machine.address, API_PORT));
        let any = || servers.get(rand::random_range(0..servers.len().max(1))).copied();
        own.or_else(any).unwrap_or(SocketAddr::new(host.machine.address, API_PORT))
    };
    let (choose, chosen) = watch::channel(first);
    drain.spawn_until_drain("choose", follow_readiness(current, choose));
    drain.spawn_until_drain("accept", accept(listener, chosen, drain.clone()));
}

/// A server is left only for one that is ready: when none is, changing would just break connections.
async fn follow_readiness(current: Current, choose: watch::Sender<SocketAddr>) {
    let mut probing: Option<Client> = None;
    loop {
        let (servers, ca) = {
            let host = current.borrow();
            (host.cluster.api_servers(), host.pki("ca.crt"))
        };
        let chosen = *choose.borrow();
        let is_fine = match &probing {
            _ if servers == [chosen] => true,
            Some(client) => servers.contains(&chosen) && connect::probe(client, PROBE).await.is_ok(),
            None => false,
        };
        if !is_fine {
            match search(&servers, probing.take().is_none().then_some(chosen), &ca).await {
                Ok((server, client)) => {
                    if choose.send_if_modified(|chosen| std::mem::replace(chosen, server) != server) {
                        info!(from = %chosen, to = %server, "changed the API server");
                    }
                    probing = Some(client);
                }
                Err(error) => warn!("no API server is ready: {error:#}"),
            }
        }
        sleep(INTERVAL).await;
    }
}

/// The first server that is ready. `favourite` has not failed a probe, so the others get a late start.
async fn search(
    servers: &[SocketAddr],
    favourite: Option<SocketAddr>,
    ca: &std::path::Path,
) -> Result<(SocketAddr, Client)> {
    let (ca, anonymous) = (files::read(ca)?, Credentials::default());
    if let Some(server) = favourite.filter(|server| servers.contains(server))
        && let Ok(found) = connect::first_ready(&[server], &ca, &anonymous, PROBE).await
    {
        return Ok(found);
    }
    connect::first_ready(servers, &ca, &anonymous, SEARCH).await
}

async fn accept(listener: TcpListener, chosen: watch::Receiver<SocketAddr>, drain: Drain) {
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    while let Ok(place) = places.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((client, _)) => {
                let chosen = chosen.clone();
                drain.spawn_until_drain("connection", async move {
                    let _place = place;
                    pass(client, chosen).await;
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept");
                sleep(INTERVAL).await;
            }
        }
    }
}

/// Closes the connection when another server is chosen: its client would wait long for a frozen one.
async fn pass(mut client: TcpStream, mut chosen: watch::Receiver<SocketAddr>) {
    let mut server = loop {
        let address = *chosen.borrow_and_update();
        tokio::select! {
            connected = timeout(CONNECT, TcpStream::connect(address)) => match connected {
                Ok(Ok(server)) => break server,
                failure => return debug!(%address, ?failure, "cannot connect"),
            },
            Ok(()) = chosen.changed() => {}
        }
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    tokio::select! {
        ended = copy_bidirectional(&mut client, &mut server) => debug!(?ended, "connection ended"),
        _ = chosen.changed() => {}
    }
}
