//! One thread's connections to backends, and the endpoints that it failed to reach.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use super::options::{MAX_BUFFER, Options};
use super::socket::{self, Stream};
use super::timer::LazyTimer;
use super::upload::RequestBody;
use crate::table::Upstream;

/// The most idle HTTP/1.1 connections to one endpoint.
const MAX_IDLE_PER_ENDPOINT: usize = 128;
/// The most idle HTTP/1.1 connections to all endpoints together.
const MAX_IDLE: usize = 1024;
const MAX_SPARE_TIMERS: usize = 128;
/// Requests on one HTTP/2 connection before another is opened; RFC 9113 recommends that servers allow 100.
const MAX_STREAMS: u32 = 100;
/// The HTTP/2 flow-control window for one response body.
const STREAM_WINDOW: u32 = 256 << 10;
const MAX_RESPONSE_HEADER_BYTES: u32 = 64 << 10;
/// How long an endpoint that could not be reached is tried only after all others.
const AVOID_DURATION: Duration = Duration::from_secs(5);
/// The number of sweeps per idle timeout: a connection may outlive the timeout by this fraction.
const SWEEPS_PER_TIMEOUT: u32 = 8;

/// An endpoint, and how to connect to it.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) endpoint: SocketAddr,
    pub(super) upstream: &'a Upstream,
    /// The timeout for the TCP and TLS handshakes together.
    pub(super) timeout: Duration,
}

/// An endpoint and the ID of a TLS client: a connection serves no route that would not have trusted it.
type PoolKey = (SocketAddr, Option<u64>);

fn key(endpoint: SocketAddr, upstream: &Upstream) -> PoolKey {
    (endpoint, upstream.tls.as_ref().map(|tls| tls.id))
}

/// A connection pool. Only its own thread uses it, so that a request and its backend connection never cross threads.
#[derive(Debug)]
pub(super) struct Pool {
    state: Mutex<State>,
    filled: Notify,
    idle_timeout: Duration,
}

#[derive(Debug, Default)]
struct State {
    /// The idle HTTP/1.1 connections, the most recently used last. Comparing keys is cheaper than hashing one.
    idle: BTreeMap<PoolKey, Vec<(Instant, Http1Connection)>>,
    idle_count: usize,
    /// The HTTP/2 connections, each with the time it was last seen in use.
    multiplexed: HashMap<PoolKey, Vec<(Instant, Http2Connection)>>,
    avoided_until: HashMap<PoolKey, Instant>,
    /// The timers of finished requests, which are still registered with the runtime.
    timers: Vec<LazyTimer>,
    is_sweeping: bool,
}

/// An HTTP/1.1 connection.
#[derive(Debug)]
pub(super) struct Http1Connection {
    pub(super) sender: http1::SendRequest<RequestBody>,
    key: PoolKey,
    /// The connection's descriptor, which is open as long as the sender is ready.
    socket: RawFd,
}

/// An HTTP/2 connection, perhaps still being opened. Each request holds a clone.
type Http2Connection = Arc<OnceCell<Result<http2::SendRequest<RequestBody>, io::ErrorKind>>>;

/// A backend connection or stream, which a request holds until its response has ended.
#[derive(Debug)]
pub(super) enum Lease {
    Http1(Http1Connection),
    Http2 { sender: http2::SendRequest<RequestBody>, _stream: Http2Connection },
}

impl Pool {
    pub(super) fn new(options: &Options) -> Self {
        Self { state: Mutex::default(), filled: Notify::new(), idle_timeout: options.backend_idle_timeout }
    }

    /// The `preferred` or next endpoint that is not `excluded`; one that recently failed only if there is no other.
    pub(super) fn pick(
        &self,
        upstream: &Upstream,
        preferred: Option<SocketAddr>,
        excluded: &[SocketAddr],
    ) -> Option<SocketAddr> {
        let state = self.state.lock();
        let is_avoided = |endpoint: &SocketAddr| {
            state.avoided_until.get(&key(*endpoint, upstream)).is_some_and(|until| *until > Instant::now())
        };
        let is_healthy = |endpoint: &SocketAddr| !excluded.contains(endpoint) && !is_avoided(endpoint);
        let healthy = preferred.filter(is_healthy).or_else(|| upstream.pick(is_healthy));
        healthy.or_else(|| upstream.pick(|endpoint| !excluded.contains(endpoint)))
    }

    /// An unused HTTP/1.1 connection. `verify` spends a system call to notice a close that just arrived.
    pub(super) fn reuse(&self, to: Destination<'_>, verify: bool) -> Option<Lease> {
        let state = &mut *self.state.lock();
        let idle = state.idle.get_mut(&key(to.endpoint, to.upstream))?;
        let is_quiet = |socket| {
            recv(socket, &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) == Err(Errno::EAGAIN)
        };
        loop {
            let (_, connection) = idle.pop()?;
            state.idle_count -= 1;
            if connection.sender.is_ready() && (!verify || is_quiet(connection.socket)) {
                return Some(Lease::Http1(connection));
            }
        }
    }

    /// A new HTTP/1.1 connection.
    pub(super) async fn open(&self, to: Destination<'_>) -> io::Result<Lease> {
        let (stream, socket) = self.connect(to).await?;
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_BUFFER).max_header_size(MAX_RESPONSE_HEADER_BYTES as usize);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends with its sender or its socket.
        tokio::spawn(connection.with_upgrades());
        Ok(Lease::Http1(Http1Connection { sender, key: key(to.endpoint, to.upstream), socket }))
    }

    /// A stream of an HTTP/2 connection, and whether that was open before.
    pub(super) async fn multiplex(&self, to: Destination<'_>) -> io::Result<(Lease, bool)> {
        let stream = self.http2_with_capacity(key(to.endpoint, to.upstream));
        let was_open = stream.initialized();
        let open = || async { Box::pin(self.open_http2(to)).await.map_err(|error| error.kind()) };
        let sender = stream.get_or_init(open).await.clone()?;
        Ok((Lease::Http2 { sender, _stream: stream }, was_open))
    }

    /// Keeps the connection for another request, if it is fit for one.
    pub(super) fn release(&self, lease: Lease, now: Instant) {
        let Lease::Http1(connection) = lease else { return };
        let state = &mut *self.state.lock();
        if connection.sender.is_ready() && state.idle_count < MAX_IDLE {
            let idle = state.idle.entry(connection.key).or_default();
            if idle.len() < MAX_IDLE_PER_ENDPOINT {
                idle.push((now, connection));
                state.idle_count += 1;
            }
            self.start_sweeping(state);
        }
    }

    /// A timer for a response. Reusing one saves an allocation and two changes to the runtime's timer wheel.
    pub(super) fn take_timer(&self) -> LazyTimer {
        self.state.lock().timers.pop().unwrap_or_default()
    }

    pub(super) fn release_timer(&self, timer: LazyTimer) {
        let timers = &mut self.state.lock().timers;
        if timers.len() < MAX_SPARE_TIMERS {
            timers.push(timer);
        }
    }

    /// Closes connections that are unused for too long. It sets no timer while the pool is empty.
    pub(super) async fn sweep(&self) {
        loop {
            self.filled.notified().await;
            loop {
                sleep(self.idle_timeout / SWEEPS_PER_TIMEOUT).await;
                if !self.state.lock().sweep(Instant::now(), self.idle_timeout) {
                    break;
                }
            }
        }
    }

    fn start_sweeping(&self, state: &mut State) {
        if !std::mem::replace(&mut state.is_sweeping, true) {
            self.filled.notify_one();
        }
    }

    fn http2_with_capacity(&self, key: PoolKey) -> Http2Connection {
        let state = &mut *self.state.lock();
        self.start_sweeping(state);
        let connections = state.multiplexed.entry(key).or_default();
        connections.retain(|(_, connection)| is_usable(connection));
        let has_capacity =
            |connection: &Http2Connection| Arc::strong_count(connection) <= MAX_STREAMS as usize;
        if let Some((used, connection)) =
            connections.iter_mut().find(|(_, connection)| has_capacity(connection))
        {
            *used = Instant::now();
            return connection.clone();
        }
        let connection = Http2Connection::default();
        connections.push((Instant::now(), connection.clone()));
        connection
    }

    async fn open_http2(&self, to: Destination<'_>) -> io::Result<http2::SendRequest<RequestBody>> {
        let stream = TokioIo::new(self.connect(to).await?.0);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // The connection's window covers all streams' windows, or one slow client would hold up the others.
        builder
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS);
        builder.max_header_list_size(MAX_RESPONSE_HEADER_BYTES).max_send_buf_size(MAX_BUFFER);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        // Ends with its last sender and stream, or its socket.
        tokio::spawn(connection);
        Ok(sender)
    }

    pub(super) async fn connect(&self, to: Destination<'_>) -> io::Result<(Box<dyn Stream>, RawFd)> {
        let connect = async {
            let stream = TcpStream::connect(to.endpoint).await?;
            socket::tune(&stream)?;
            let socket = stream.as_raw_fd();
            let stream: Box<dyn Stream> = match &to.upstream.tls {
                Some(tls) => Box::new(Box::pin(tls.connect(stream, to.upstream.protocol())).await?),
                None => Box::new(stream),
            };
            Ok((stream, socket))
        };
        let connected = timeout(to.timeout, connect).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let key = key(to.endpoint, to.upstream);
        let state = &mut *self.state.lock();
        if connected.is_ok() {
            state.avoided_until.remove(&key);
        } else {
            state.avoided_until.insert(key, Instant::now() + AVOID_DURATION);
            self.start_sweeping(state);
        }
        connected
    }
}

impl State {
    /// Drops expired entries, and returns whether any are left.
    fn sweep(&mut self, now: Instant, idle_timeout: Duration) -> bool {
        self.idle.retain(|_, idle| {
            idle.retain(|(since, connection)| now < *since + idle_timeout && connection.sender.is_ready());
            !idle.is_empty()
        });
        self.idle_count = self.idle.values().map(Vec::len).sum();
        self.multiplexed.retain(|_, connections| {
            connections.retain_mut(|(used, connection)| {
                if Arc::strong_count(connection) > 1 {
                    *used = now;
                }
                now < *used + idle_timeout && is_usable(connection)
            });
            !connections.is_empty()
        });
        self.avoided_until.retain(|_, until| now < *until);
        self.is_sweeping =
            !(self.idle.is_empty() && self.multiplexed.is_empty() && self.avoided_until.is_empty());
        self.is_sweeping
    }
}

fn is_usable(connection: &Http2Connection) -> bool {
    connection.get().is_none_or(|opened| opened.as_ref().is_ok_and(|sender| !sender.is_closed()))
}
