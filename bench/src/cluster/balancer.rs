//! A TCP load balancer in front of several API servers, for the scheduler, the controller manager and the load generator.
//! It stands in for that of wladm's agent.

use std::time::Duration;

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// How long wladm's agent takes on average to notice that its API server is down: half its shortest probe interval.
pub(super) const FAILOVER_DELAY: Duration = Duration::from_millis(250);

/// Forwards connections until it is dropped.
pub(super) struct Balancer {
    pub(super) port: u16,
    _task: AbortOnDropHandle<()>,
}

impl Balancer {
    /// Forwards to `ports[server]`, and moves to the next port when the one in use refuses a connection or `down`
    /// names it. Only the latter cuts connections.
    pub(super) async fn start(
        ports: Vec<u16>,
        mut server: usize,
        mut down: watch::Receiver<Option<usize>>,
    ) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => match accepted {
                        Ok((client, _)) => if let Ok(upstream) = connect(&ports, &mut server).await {
                            connections.spawn(forward(client, upstream));
                        },
                        Err(error) => return eprintln!("the load balancer cannot accept connections: {error}"),
                    },
                    Ok(()) = down.changed() => if *down.borrow() == Some(server) {
                        server = (server + 1) % ports.len();
                        connections.abort_all();
                    },
                    Some(_) = connections.join_next() => {}
                }
            }
        });
        Ok(Self { port, _task: AbortOnDropHandle::new(task) })
    }
}

async fn connect(ports: &[u16], server: &mut usize) -> std::io::Result<TcpStream> {
    if let Ok(stream) = TcpStream::connect(("127.0.0.1", ports[*server])).await {
        return Ok(stream);
    }
    tokio::time::sleep(FAILOVER_DELAY).await;
    *server = (*server + 1) % ports.len();
    TcpStream::connect(("127.0.0.1", ports[*server])).await
}

async fn forward(mut client: TcpStream, mut server: TcpStream) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
