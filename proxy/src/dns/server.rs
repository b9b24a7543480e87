//! The UDP and TCP listeners of cluster DNS.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::Message;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use process::Drain;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::forward::MAX_IN_FLIGHT;
use super::resolver::{Reply, Resolver, encode, fail, limit};

/// The most concurrent TCP connections.
const MAX_CONNECTIONS: usize = 500;
/// The idle timeout of a TCP connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a TCP connection may still send queries once the drain has begun.
const DRAIN_GRACE: Duration = Duration::from_secs(1);
/// The UDP receive buffer, which holds the queries while the standby wakes: several thousand.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;
/// The largest request: more than a name and an EDNS record need.
const MAX_REQUEST_BYTES: usize = 4096;
/// One client gets half of the connections and of the forwarded queries, so that it cannot starve the node's other pods.
const MAX_CLIENT_CONNECTIONS: usize = MAX_CONNECTIONS / 2;
const MAX_CLIENT_QUERIES: usize = MAX_IN_FLIGHT / 2;

/// How much of a resource each client address uses.
#[derive(Clone, Default)]
struct ClientQuota(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// One unit of a [`ClientQuota`], until it is dropped.
struct QuotaPermit(ClientQuota, IpAddr);

impl ClientQuota {
    fn acquire(&self, client: IpAddr, limit: usize) -> Option<QuotaPermit> {
        let mut all = self.0.lock();
        let used = Some(all.entry(client).or_default()).filter(|used| **used < limit)?;
        *used += 1;
        Some(QuotaPermit(self.clone(), client))
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut all = self.0.0.lock();
        match all.get_mut(&self.1) {
            Some(used) if *used > 1 => *used -= 1,
            _ => _ = all.remove(&self.1),
        }
    }
}

/// The non-blocking sockets of one address, which processes share.
#[derive(Debug)]
pub(super) struct Sockets {
    pub udp: std::net::UdpSocket,
    pub tcp: std::net::TcpListener,
}

impl Sockets {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let (udp, tcp) = (std::net::UdpSocket::bind(address)?, std::net::TcpListener::bind(address)?);
        setsockopt(&udp, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES)
            .or_else(|_| setsockopt(&udp, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES))?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }
}

/// A bound server.
#[derive(Debug)]
pub(crate) struct DnsServer {
    udp: Arc<UdpSocket>,
    tcp: TcpListener,
    resolver: Arc<Resolver>,
}

impl DnsServer {
    pub(super) fn adopt(sockets: &Sockets, resolver: Arc<Resolver>) -> io::Result<Self> {
        let udp = Arc::new(UdpSocket::from_std(sockets.udp.try_clone()?)?);
        Ok(Self { udp, tcp: TcpListener::from_std(sockets.tcp.try_clone()?)?, resolver })
    }

    /// Serves until the drain begins, and then completes the queries that it has received.
    pub(crate) fn spawn(self, drain: &Drain) {
        drain.spawn("dns-udp", serve_udp(self.udp, self.resolver.clone(), drain.clone()));
        drain.spawn_until_drain("dns-tcp", serve_tcp(self.tcp, self.resolver, drain.clone()));
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, resolver: Arc<Resolver>, drain: Drain) {
    let (mut buffer, quota) = (vec![0; MAX_REQUEST_BYTES], ClientQuota::default());
    let mut draining = pin!(drain.draining());
    loop {
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            () = &mut draining => return,
        };
        let (length, client) = match received {
            Ok(received) => received,
            Err(error) => {
                // ICMP port unreachable from an earlier client surfaces here.
                debug!(%error, "cannot receive a DNS query");
                sleep(Duration::from_millis(1)).await;
                continue;
            }
        };
        let Ok(Ok(request)) = process::contain(|| Message::from_vec(&buffer[..length])) else { continue };
        let limit = limit(&request);
        match resolver.reply(&request) {
            Reply::Ready(response) => send(&socket, response, limit, client).await,
            Reply::Ask(response, name, kind) => {
                let Some(permit) = quota.acquire(client.ip(), MAX_CLIENT_QUERIES) else {
                    send(&socket, fail(response), limit, client).await;
                    continue;
                };
                let (socket, resolver) = (socket.clone(), resolver.clone());
                drain.spawn("dns-forward", async move {
                    let _permit = permit;
                    if let Ok(response) =
                        process::contained(resolver.complete(Reply::Ask(response, name, kind))).await
                    {
                        send(&socket, response, limit, client).await;
                    }
                });
            }
        }
    }
}

async fn send(socket: &UdpSocket, response: Message, limit: usize, client: SocketAddr) {
    let Ok(Some(bytes)) = process::contain(|| encode(response, Some(limit))) else { return };
    if let Err(error) = socket.send_to(&bytes, client).await {
        debug!(%client, %error, "cannot send a DNS response");
    }
}

async fn serve_tcp(listener: TcpListener, resolver: Arc<Resolver>, drain: Drain) {
    let (connections, quota) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), ClientQuota::default());
    loop {
        let Ok(slot) = connections.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, client)) => {
                let Some(permit) = quota.acquire(client.ip(), MAX_CLIENT_CONNECTIONS) else { continue };
                let (resolver, closing) = (resolver.clone(), drain.clone());
                drain.spawn("dns-connection", async move {
                    let _held = (slot, permit);
                    if let Ok(Err(error)) =
                        process::contained(serve_connection(stream, &resolver, &closing)).await
                    {
                        debug!(%client, %error, "DNS connection failed");
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept DNS connections");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_connection(mut stream: TcpStream, resolver: &Resolver, drain: &Drain) -> io::Result<()> {
    let mut closing = pin!(async {
        drain.draining().await;
        sleep(DRAIN_GRACE).await;
    });
    loop {
        let length = tokio::select! {
            biased;
            length = timeout(IDLE_TIMEOUT, stream.read_u16()) => length,
            () = &mut closing => return Ok(()),
        };
        let length = match length {
            Ok(Ok(length)) if usize::from(length) <= MAX_REQUEST_BYTES => usize::from(length),
            Ok(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => return Ok(()),
        };
        let mut request = vec![0; length];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut request)).await??;
        let request = Message::from_vec(&request).map_err(io::Error::other)?;
        let response = resolver.complete(resolver.reply(&request)).await;
        let Some(bytes) = encode(response, None) else { return Ok(()) };
        let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        timeout(IDLE_TIMEOUT, stream.write_all(&[&length.to_be_bytes(), bytes.as_slice()].concat()))
            .await??;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_at_its_limit_does_not_block_others() {
        let (quota, one, other) =
            (ClientQuota::default(), IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let held = [(); 3].map(|()| quota.acquire(one, 2));
        assert_eq!(held.each_ref().map(Option::is_some), [true, true, false]);
        assert!(quota.acquire(other, 2).is_some());
        drop(held);
        assert!(quota.0.lock().is_empty());
    }
}
