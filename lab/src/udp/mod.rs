//! Forwards a published UDP port. Each client has a socket of its own towards the nodes, which receives its replies.

mod listener;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use process::Drain;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use self::listener::{Flow, Listener};

const MAX_DATAGRAM_BYTES: usize = 65_535;
/// Below the usual limit of 1,024 descriptors. A further client replaces the one that has been silent longest.
const MAX_SESSIONS: usize = 512;
const MAX_QUEUED_DATAGRAMS: usize = 16;
/// The least that RFC 4787 allows a NAT.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);

struct Relay {
    listener: Listener,
    backends: Vec<SocketAddr>,
    /// The backend that new sessions try first. Nodes limit the rate of their ICMP errors, so not every session could
    /// find the right one by itself.
    preferred: AtomicUsize,
}

struct Session {
    datagrams: mpsc::Sender<Vec<u8>>,
    last_used: Instant,
}

/// Forwards what `socket` receives to a backend that does not reject it, until the drain begins.
pub(crate) fn start(socket: UdpSocket, backends: Vec<SocketAddr>, drain: &Drain) -> io::Result<()> {
    let relay =
        Arc::new(Relay { listener: Listener::new(socket)?, backends, preferred: AtomicUsize::new(0) });
    drain.spawn_until_drain("receive", relay.dispatch(drain.clone()));
    Ok(())
}

impl Relay {
    async fn dispatch(self: Arc<Self>, drain: Drain) {
        let mut sessions = HashMap::<Flow, Session>::new();
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let (length, flow) = match self.listener.receive(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    warn!(%error, "cannot receive a datagram");
                    continue;
                }
            };

            let datagram = buffer[..length].to_vec();
            if let Some(session) = sessions.get_mut(&flow)
                && let Ok(slot) = session.datagrams.reserve().await
            {
                slot.send(datagram);
                session.last_used = Instant::now();
                continue;
            }

            sessions.retain(|_, session| !session.datagrams.is_closed());
            if sessions.len() == MAX_SESSIONS
                && let Some((&oldest, _)) = sessions.iter().min_by_key(|(_, session)| session.last_used)
            {
                sessions.remove(&oldest);
            }
            let (datagrams, queued) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
            sessions.insert(flow, Session { datagrams, last_used: Instant::now() });
            drain.spawn_until_drain("session", self.clone().serve(flow, datagram, queued));
        }
    }

    /// Tries each backend once. The next one gets the `latest` datagram, which was rejected.
    async fn serve(self: Arc<Self>, flow: Flow, mut latest: Vec<u8>, mut queued: mpsc::Receiver<Vec<u8>>) {
        let count = self.backends.len();
        let first = self.preferred.load(Ordering::Relaxed);
        for index in (first..count).chain(0..first) {
            let backend = self.backends[index];
            let Err(error) = self.forward(&flow, backend, &mut latest, &mut queued).await else { return };
            debug!(%backend, %error, "a backend rejects datagrams");
            // Fails if another session has moved on already.
            let _ = self.preferred.compare_exchange(
                index,
                (index + 1) % count,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
        }
    }

    /// Returns when the session is idle or replaced, and fails when the backend does.
    async fn forward(
        &self,
        flow: &Flow,
        backend: SocketAddr,
        latest: &mut Vec<u8>,
        queued: &mut mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<()> {
        let socket = connect(backend).await?;
        socket.send(latest).await?;

        let mut reply = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            tokio::select! {
                datagram = queued.recv() => {
                    let Some(datagram) = datagram else { return Ok(()) };
                    *latest = datagram;
                    socket.send(latest).await?;
                }
                length = socket.recv(&mut reply) => {
                    let length = length?;
                    if let Err(error) = self.listener.reply(flow, &reply[..length]).await {
                        debug!(%error, "cannot send a datagram to its client");
                    }
                }
                () = sleep(IDLE_TIMEOUT) => return Ok(()),
            }
        }
    }
}

async fn connect(backend: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match backend {
        SocketAddr::V4(_) => {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
            // Otherwise Linux reports a closed port, but not a stopped node.
            setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
            socket
        }
        SocketAddr::V6(_) => {
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?;
            setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
            socket
        }
    };
    socket.connect(backend).await?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let received = tokio::time::timeout(Duration::from_mins(1), socket.recv_from(&mut buffer)).await;
        let (length, sender) = received.unwrap().unwrap();
        (buffer[..length].to_vec(), sender)
    }

    #[tokio::test]
    async fn each_client_gets_its_replies_from_the_node_that_has_the_port() {
        let node = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let open = node.local_addr().unwrap();
        let closed = SocketAddr::from(([127, 0, 0, 3], open.port()));
        let socket = UdpSocket::bind("0.0.0.0:0").await.unwrap();
        // Not the address that the route to the clients has.
        let published = SocketAddr::from(([127, 0, 0, 2], socket.local_addr().unwrap().port()));
        start(socket, vec![closed, open], &Drain::new()).unwrap();

        let exchange = async |client: &UdpSocket, datagram: &[u8]| {
            client.send(datagram).await.unwrap();
            let (received, session) = receive(&node).await;
            node.send_to(&received, session).await.unwrap();
            assert_eq!(receive(client).await.0, datagram);
            session
        };
        let steady = connect(published).await.unwrap();
        let session = exchange(&steady, &vec![7; 60_000]).await;
        for number in 0..2 * MAX_SESSIONS {
            assert_ne!(exchange(&connect(published).await.unwrap(), &number.to_be_bytes()).await, session);
            assert_eq!(exchange(&steady, b"").await, session);
        }
    }
}
