//! One client connection: TLS, the choice of protocol, its timeouts, its graceful end and its upgrade.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use process::Coalescing;
use rustls::ServerConfig;
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::activity::{Activity, ClientSocket, Phase};
use super::certificate_request::{self, Presented};
use super::exchange::Client;
use super::forwarded::Origin;
use super::options::{MAX_BUFFER, Options};
use super::request::respond;
use super::socket::Stream;
use super::streams::StreamExecutor;
use super::timer::LazyTimer;
use super::workers::Worker;
use super::{proxy_protocol, tls, tunnel};
use crate::table::{Listener, Rule};

/// The HTTP/2 flow-control windows for request bodies, of one stream and of the whole connection.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;
/// hyper's default limit.
const HYPER_MAX_HEADERS: u16 = 100;

/// The state that the connections of one port share.
pub(super) struct Port {
    /// The bound address.
    pub(super) address: SocketAddr,
    pub(super) listener: Arc<ArcSwap<Listener>>,
    pub(super) tls: Option<Arc<ServerConfig>>,
    /// Cancelled when the port closes or changes its protocol.
    pub(super) closing: CancellationToken,
}

struct Opened {
    stream: Box<dyn Stream>,
    mode: Mode,
    server_name: Option<String>,
    certificate: Option<Box<Presented>>,
}

enum Mode {
    Http1,
    Http2,
    /// The rule, and the bytes that were read to find it.
    Passthrough(Arc<Rule>, Vec<u8>),
}

/// Serves a connection to its end.
pub(super) async fn serve(mut stream: TcpStream, mut peer: SocketAddr, port: Arc<Port>, worker: Arc<Worker>) {
    // A token of its own, as polling the port's would take a lock that all threads share.
    let closing = port.closing.child_token();
    let (shared, activity) = (worker.shared.clone(), Arc::new(Activity::new()));
    let mut balancer_port = None;
    if shared.options.proxy_protocol_from.iter().any(|network| network.contains(&peer.ip().to_canonical())) {
        let header = timeout(shared.options.header_timeout, proxy_protocol::read(&mut stream)).await;
        match header.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(Some((client, port))) => (peer, balancer_port) = (client, Some(port)),
            Ok(None) => {}
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    shared.metrics.errors.with_label_values(&["invalid PROXY protocol header"]).inc();
                }
                return debug!(%peer, %error, "cannot read the PROXY protocol header");
            }
        }
    }
    let opened = match &port.tls {
        None => open_plain(stream, &port, &activity, &shared.options).await,
        Some(config) => {
            // A trait object is not inlined, so later polls do not pay for the handshake's large stack frame.
            let open = open_tls(stream, &port, config.clone(), &activity, &shared.options).boxed();
            let opened = timeout(shared.options.handshake_timeout, open).await;
            let opened = opened.unwrap_or_else(|elapsed| Err(elapsed.into()));
            opened.inspect_err(|_| shared.metrics.handshake_errors.inc())
        }
    };
    let Opened { stream, mode, server_name, certificate } = match opened {
        Ok(opened) => opened,
        Err(error) => return debug!(%peer, %error, "connection ended before its first request"),
    };
    let public_port = port.listener.load().routes.public_port.unwrap_or(port.address.port());
    let mut origin = Origin::new(peer.ip(), public_port, port.tls.is_some());
    origin.balancer_port = balancer_port;
    let (listener, tunnel) = (port.listener.clone(), Mutex::default());
    let client =
        Arc::new(Client { worker, listener, origin, server_name, certificate, closing, activity, tunnel });
    let served = match mode {
        Mode::Passthrough(rule, read) => {
            tunnel::pass_through(stream, &rule, read, &client, &client.closing).boxed().await
        }
        Mode::Http2 => serve_http2(stream, &client, &client.closing).boxed().await,
        Mode::Http1 => serve_http1(stream, &client, &client.closing).boxed().await,
    };
    if let Err(error) = served {
        debug!(%peer, ?error, "client connection failed");
    }
}

async fn open_plain(
    stream: TcpStream,
    port: &Port,
    activity: &Arc<Activity>,
    options: &Options,
) -> io::Result<Opened> {
    let rule = port.listener.load().routes.passthrough("").cloned();
    let mode = match rule {
        Some(rule) => Mode::Passthrough(rule, Vec::new()),
        None => {
            // The method that begins HTTP/2's preface, and no HTTP/1.1 request.
            let mut start = [0; 4];
            timeout(options.header_timeout, stream.peek(&mut start)).await??;
            if &start == b"PRI " { Mode::Http2 } else { Mode::Http1 }
        }
    };
    let stream = Box::new(ClientSocket::new(stream, activity.clone(), options.send_timeout));
    Ok(Opened { stream, mode, server_name: None, certificate: None })
}

async fn open_tls(
    stream: TcpStream,
    port: &Port,
    config: Arc<ServerConfig>,
    activity: &Arc<Activity>,
    options: &Options,
) -> io::Result<Opened> {
    let mut socket = ClientSocket::new(stream, activity.clone(), options.send_timeout);
    let may_pass_through = |listener: &Listener| {
        listener.routes.has_passthrough() || listener.tls.as_ref().is_some_and(|all| all.is_empty())
    };
    let start = if may_pass_through(&port.listener.load()) {
        let (hello, read) = tls::read_hello(&mut socket).await?;
        let name = tls::host_name(hello.client_hello().server_name().unwrap_or_default());
        if let Some(rule) = port.listener.load().routes.passthrough(&name) {
            return Ok(Opened {
                stream: Box::new(socket),
                mode: Mode::Passthrough(rule.clone(), read),
                server_name: None,
                certificate: None,
            });
        }
        // As a plain TCP proxy does: a TLS alert would look like the backend's.
        let certificates = port.listener.load().tls.clone();
        if certificates
            .is_none_or(|all| all.select(&name, hello.client_hello().signature_schemes()).is_none())
        {
            return Err(io::Error::other("no route or certificate for the server name"));
        }
        StartHandshake::from_parts(hello, socket)
    } else {
        LazyConfigAcceptor::new(Default::default(), socket).await?
    };

    let name = tls::host_name(start.client_hello().server_name().unwrap_or_default());
    let asking = certificate_request::config(&config, &port.listener.load().routes, &name);
    let is_asked = asking.is_some();
    let stream = process::tls::finish_accept(start, asking.unwrap_or(config)).await?;
    activity.restart();

    let (_, session) = stream.get_ref();
    let mode = if session.alpn_protocol() == Some(b"h2") { Mode::Http2 } else { Mode::Http1 };
    let server_name = session.server_name().map(tls::host_name);
    let certificate =
        is_asked.then(|| Box::new(Presented::new(session.peer_certificates().unwrap_or_default())));
    Ok(Opened { stream: Box::new(stream), mode, server_name, certificate })
}

async fn serve_http1(
    stream: Box<dyn Stream>,
    client: &Arc<Client>,
    closing: &CancellationToken,
) -> io::Result<()> {
    let options = &client.worker.shared.options;
    let mut builder = http1::Builder::new();
    builder.header_read_timeout(None).max_buf_size(MAX_BUFFER);
    // With any explicit limit, hyper fills its arrays of headers anew for each request.
    if options.max_headers != HYPER_MAX_HEADERS {
        builder.max_headers(options.max_headers.into());
    }
    builder.max_header_size(options.max_header_bytes as usize);
    let own = client.clone();
    let service = service_fn(move |request: Request<Incoming>| respond(own.clone(), request));
    let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    drive(Pin::new(&mut connection), |connection| connection.graceful_shutdown(), false, client, closing)
        .await?;
    drop(connection);
    let sides = client.tunnel.lock().take();
    match sides {
        Some(sides) => Box::pin(tunnel::upgraded(sides, client, closing)).await,
        None => Ok(()),
    }
}

async fn serve_http2(
    stream: Box<dyn Stream>,
    client: &Arc<Client>,
    closing: &CancellationToken,
) -> io::Result<()> {
    let options = &client.worker.shared.options;
    let mut builder = http2::Builder::new(StreamExecutor { send_timeout: options.send_timeout });
    builder.max_concurrent_streams(options.max_streams).max_header_list_size(options.max_header_bytes);
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    builder.max_send_buf_size(MAX_BUFFER);
    let own = client.clone();
    // Boxed, since the future is large and is moved several times on its way into a task.
    let service = service_fn(move |request: Request<Incoming>| Box::pin(respond(own.clone(), request)));
    let mut stream = Coalescing::new(stream);
    let connection = pin!(builder.serve_connection(TokioIo::new(stream.clone()), service));
    let mut driven =
        pin!(drive(connection, |connection| connection.graceful_shutdown(), true, client, closing));
    // h2 flushes after nearly every DATA frame, even when other streams have frames ready.
    poll_fn(|context| {
        stream.cork();
        let polled = driven.as_mut().poll(context);
        stream.uncork(context);
        // `uncork` drops errors, and h2 may never write again to meet the send timeout itself.
        match (polled, Pin::new(&mut stream).poll_flush(context)) {
            (Poll::Pending, failed @ Poll::Ready(Err(_))) => failed,
            (polled, _) => polled,
        }
    })
    .await
}

/// Polls a connection to its end. Starts a graceful shutdown when it is idle for too long or its port closes, and
/// aborts it when that takes too long, or when a request's headers do.
async fn drive<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<&mut C>,
    shut_down: impl Fn(Pin<&mut C>),
    is_http2: bool,
    client: &Client,
    closing: &CancellationToken,
) -> io::Result<()> {
    let options = &client.worker.shared.options;
    let (mut closing, mut timer) = (pin!(closing.cancelled()), LazyTimer::default());
    let (mut drain_deadline, mut shutdown_at, mut idle_since) = (None, None, Instant::now());
    poll_fn(|context| {
        loop {
            if let Poll::Ready(result) = connection.as_mut().poll(context) {
                return Poll::Ready(result.map_err(io::Error::other));
            }
            if drain_deadline.is_none() && closing.as_mut().poll(context).is_ready() {
                drain_deadline = Some(Instant::now() + options.drain_timeout);
            }
            let phase = client.activity.phase();
            // HTTP/2 also sends frames between requests, and its GOAWAY loses no request that has begun.
            let head_since = match phase {
                Phase::Waiting { input_since, .. } if !is_http2 => input_since,
                _ => None,
            };
            let may_shut_down = shutdown_at.is_none() && head_since.is_none();
            if let Phase::Waiting { since, .. } = phase {
                idle_since = since;
            }
            let deadline = match (head_since, shutdown_at) {
                (Some(since), _) => since + options.header_timeout,
                (None, Some(shutdown_at)) => idle_since.max(shutdown_at) + options.send_timeout,
                (None, None) => idle_since + options.idle_timeout,
            };
            if !(may_shut_down && drain_deadline.is_some()) {
                std::task::ready!(
                    timer.poll(context, drain_deadline.map_or(deadline, |at: Instant| at.min(deadline)))
                );
                if phase == Phase::Busy && drain_deadline.is_none_or(|at| Instant::now() < at) {
                    // A stream can end without waking this task, so the alarm stays set while there are any.
                    idle_since = Instant::now();
                    continue;
                }
                if !may_shut_down {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
            }
            shut_down(connection.as_mut());
            shutdown_at = Some(Instant::now());
        }
    })
    .await
}
