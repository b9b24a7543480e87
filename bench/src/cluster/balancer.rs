//! A TCP load balancer in front of several API servers, for the scheduler, the controller manager and the load generator.
//! It stands in for that of wladm's agent.

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// Forwards connections until it is dropped.
pub(super) struct Balancer {
    pub(super) port: u16,
    _task: AbortOnDropHandle<()>,
}

impl Balancer {
    /// Forwards to `ports[server]`, and moves to the next port when `down` names the one in use.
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
                        Ok((client, _)) => drop(connections.spawn(forward(client, ports[server]))),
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

async fn forward(mut client: TcpStream, port: u16) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
