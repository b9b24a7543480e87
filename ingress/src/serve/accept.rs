//! A bound port: accepts connections and hands each to a worker.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::connection::{self, Port};
use super::workers::{self, Worker};
use super::{socket, tls};
use crate::table::Listener;

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// Distributes accepted connections over the workers.
#[derive(Clone)]
pub(super) struct Dispatcher {
    pub(super) workers: Arc<[Arc<Worker>]>,
    /// A permit for each connection that may still be opened.
    pub(super) connection_permits: Arc<Semaphore>,
    pub(super) connections: TaskTracker,
}

/// A bound port. Dropping it frees the port at once, and lets its connections finish their requests.
pub(super) struct BoundPort {
    socket: Arc<Mutex<Option<TcpListener>>>,
    port: Arc<ArcSwap<Port>>,
    dispatcher: Dispatcher,
}

impl BoundPort {
    pub(super) fn open(number: u16, listener: Listener, dispatcher: Dispatcher) -> io::Result<Self> {
        let first = &dispatcher.workers[0];
        let socket = {
            let _context = first.runtime.enter();
            socket::listen(first.shared.options.bind_address, number)?
        };
        let port = Arc::new(ArcSwap::from_pointee(new_port(socket.local_addr()?, listener)));
        let socket = Arc::new(Mutex::new(Some(socket)));
        first.runtime.spawn(accept(socket.clone(), port.clone(), dispatcher.clone()));
        Ok(Self { socket, port, dispatcher })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.port.load().address
    }

    /// Serves `listener` from now on. Between HTTP and HTTPS the socket stays, and its connections drain.
    pub(super) fn update(&self, listener: Listener) {
        let port = self.port.load_full();
        if port.tls.is_some() == listener.tls.is_some() {
            port.listener.store(Arc::new(listener));
        } else {
            self.port.store(Arc::new(new_port(port.address, listener)));
            port.closing.cancel();
        }
    }
}

impl Drop for BoundPort {
    fn drop(&mut self) {
        let port = self.port.load_full();
        // Closing the socket would reset the connections in its backlog.
        if let Some(Ok(socket)) = self.socket.lock().take().map(TcpListener::into_std) {
            while let Ok(permit) = self.dispatcher.connection_permits.clone().try_acquire_owned()
                && let Ok((stream, peer)) = socket.accept()
            {
                let stream = stream.set_nonblocking(true).map(|()| stream);
                self.dispatcher.dispatch(stream, peer, port.clone(), permit);
            }
        }
        port.closing.cancel();
    }
}

impl Dispatcher {
    fn dispatch(
        &self,
        stream: io::Result<std::net::TcpStream>,
        peer: SocketAddr,
        port: Arc<Port>,
        permit: OwnedSemaphorePermit,
    ) {
        let worker = workers::least_loaded(&self.workers);
        let (runtime, open) = (worker.runtime.clone(), worker.shared.metrics.connections.clone());
        runtime.spawn(self.connections.track_future(async move {
            open.inc();
            match stream.and_then(TcpStream::from_std) {
                // A panic closes this connection alone.
                Ok(stream) => _ = process::contained(connection::serve(stream, peer, port, worker)).await,
                Err(error) => debug!(%peer, %error, "cannot register an accepted connection with a worker"),
            }
            open.dec();
            drop(permit);
        }));
    }
}

fn new_port(address: SocketAddr, listener: Listener) -> Port {
    let is_tls = listener.tls.is_some();
    let listener = Arc::new(ArcSwap::from_pointee(listener));
    let tls = is_tls.then(|| tls::server_config(listener.clone()));
    Port { address, listener, tls, closing: CancellationToken::new() }
}

async fn accept(socket: Arc<Mutex<Option<TcpListener>>>, port: Arc<ArcSwap<Port>>, dispatcher: Dispatcher) {
    loop {
        // Taken before the socket is polled: a drain must not end between an accept and its dispatch.
        let _pending = dispatcher.connections.token();
        let next = poll_fn(|context| match &*socket.lock() {
            Some(socket) => socket.poll_accept(context).map(Some),
            None => Poll::Ready(None),
        });
        match port.load_full().closing.run_until_cancelled(next).await {
            Some(Some(Ok((stream, peer)))) => {
                let Ok(permit) = dispatcher.connection_permits.clone().acquire_owned().await else { return };
                dispatcher.dispatch(stream.into_std(), peer, port.load_full(), permit);
            }
            Some(Some(Err(error))) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Some(Some(Err(error))) => {
                warn!(address = %port.load().address, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            // The protocol changed.
            None if socket.lock().is_some() => {}
            None | Some(None) => return,
        }
    }
}
