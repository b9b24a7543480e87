//! An HTTP/1.1 and HTTP/2 server on one port, plain or TLS, that gives handlers the client's address and
//! certificates.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{Request, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use jiff::Timestamp;
use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt;
use tracing::{debug, warn};

use crate::coalesce::Coalescing;
use crate::streams::Streams;
use crate::{Connections, Drain, Reloading, contained, date};

/// The default of [`Server::with_max_connections`].
const MAX_CONNECTIONS: usize = 20_000;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a drain waits for a new connection's first request. hyper would close it without a response.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait for the headers of a connection's next request, as upstream's idle timeout. It also bounds clients that
/// send headers slowly, which cost no more than idle ones.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Seconds of silence before and between TCP keep-alive probes, which tell a dead peer from an idle terminal.
const KEEP_ALIVE_SECONDS: u32 = 15;
/// The most headers of an HTTP/1 request. Impersonation takes one for each group.
const MAX_HEADERS: usize = 1_000;
/// The size of an HTTP/2 request's headers, close to hyper's limit for HTTP/1. Its default of 16 KiB would reject a user
/// with a few hundred groups, whether they are impersonated or in a token.
const MAX_HEADER_LIST_BYTES: u32 = 400 << 10;
/// HTTP/2 requests in flight on one connection: watches of a whole component share one.
const MAX_CONCURRENT_STREAMS: u32 = 1_000;

/// Bytes buffered for an HTTP/2 stream whose reader is slow.
const MAX_SEND_BUFFER_BYTES: usize = 32 << 10;

/// The client of a connection; every request carries it as an extension.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The address the connection came from.
    pub address: SocketAddr,
    /// The client's certificate chain, leaf first; empty when none was shown. It is verified only if the server's TLS
    /// configuration verifies it, which the API server's does not.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// A bound listener.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    tls: Option<Reloading<Arc<ServerConfig>>>,
    is_public: bool,
    max_connections: usize,
    connections: Connections,
}

impl Server {
    /// Binds as [`listen`](crate::listen) does; port 0 picks a free one.
    pub async fn bind(address: SocketAddr) -> std::io::Result<Self> {
        Self::new(crate::listen(address)?)
    }

    /// Takes a listener that is already bound.
    pub fn new(listener: TcpListener) -> std::io::Result<Self> {
        // tokio asks for 128, and after a restart every node connects at once.
        listen(&listener, Backlog::MAXALLOWABLE)?;
        let connections = Connections::default();
        Ok(Self { listener, tls: None, is_public: false, max_connections: MAX_CONNECTIONS, connections })
    }

    /// Serves TLS only. Each connection uses the configuration that is current when it is accepted.
    pub fn with_tls(mut self, config: impl Into<Reloading<Arc<ServerConfig>>>) -> Self {
        self.tls = Some(config.into());
        self
    }

    /// Hardens the server for untrusted clients: each HTTP/2 request runs in a task of its own, and idle connections
    /// are closed.
    pub fn public(mut self) -> Self {
        self.is_public = true;
        self
    }

    /// Sets how many connections are served at once; further ones wait in the kernel's backlog.
    pub fn with_max_connections(mut self, limit: usize) -> Self {
        self.max_connections = limit;
        self
    }

    /// The open connections. They outlive the listener.
    pub fn connections(&self) -> Connections {
        self.connections.clone()
    }

    /// The bound address.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts connections until the drain begins, then shuts them down gracefully, so that open requests finish.
    /// Each request carries its connection's [`Drain`] as an extension, with which an endless response must end.
    pub async fn run(self, router: Router, drain: Drain) {
        self.run_until(drain.clone(), router, drain).await;
    }

    /// Serves as [`Server::run`] does, but closes the listener when `listening` drains, which may be earlier.
    pub async fn run_until(self, listening: Drain, router: Router, drain: Drain) {
        let Self { listener, tls, is_public, max_connections, connections } = self;
        let permits = Arc::new(Semaphore::new(max_connections));
        let serve = |stream: TcpStream, address: SocketAddr, permit: OwnedSemaphorePermit| {
            // A listener for both families sees an IPv4 client as `::ffff:a.b.c.d`.
            let address = match address.ip().to_canonical() {
                IpAddr::V4(ip) => SocketAddr::from((ip, address.port())),
                IpAddr::V6(_) => address,
            };
            let tls = tls.as_ref().map(Reloading::current);
            let router = router.clone();
            let connection = drain.child();
            let registration = connections.register(address, connection.clone());
            drain.track(async move {
                let _held = (permit, registration);
                let _ = contained(serve_stream(stream, address, tls, router, is_public, connection)).await;
            });
        };
        let accept = async {
            while let Ok(permit) = permits.clone().acquire_owned().await {
                match listener.accept().await {
                    Ok((stream, address)) => serve(stream, address, permit),
                    Err(error) => {
                        // Out of file descriptors, most likely: others must close first.
                        warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = listening.draining() => {}
            () = accept => {}
        }
        // Closing the listener resets its backlog, and those clients would not try another server.
        let Ok(listener) = listener.into_std() else { return };
        while let Ok(permit) = permits.clone().try_acquire_owned()
            && let Ok((stream, address)) = listener.accept()
            && let Ok(stream) = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream))
        {
            serve(stream, address, permit);
        }
    }
}

async fn serve_stream(
    stream: TcpStream,
    address: SocketAddr,
    tls: Option<Arc<ServerConfig>>,
    router: Router,
    is_public: bool,
    drain: Drain,
) {
    let _ = stream.set_nodelay(true);
    if let Err(error) = keep_alive(&stream) {
        debug!(%address, %error, "cannot enable TCP keep-alive");
    }
    let Some(config) = tls else {
        let peer = Peer { address, certificates: Arc::from([]) };
        return serve_connection(stream, peer, router, is_public, drain).await;
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, crate::tls::accept(stream, config)).await {
        Ok(Ok(stream)) => {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificates = chain.iter().map(|one| one.clone().into_owned()).collect();
            serve_connection(stream, Peer { address, certificates }, router, is_public, drain).await;
        }
        Ok(Err(error)) => debug!(%address, %error, "TLS handshake failed"),
        Err(_) => debug!(%address, "TLS handshake timed out"),
    }
}

/// Enables TCP keep-alive, so that the kernel closes a connection to a dead peer.
pub fn keep_alive(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEP_ALIVE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEP_ALIVE_SECONDS)?;
    setsockopt(stream, sockopt::KeepAlive, &true)
}

async fn serve_connection<S>(stream: S, peer: Peer, router: Router, is_public: bool, drain: Drain)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let streams = Streams::default();
    let used = streams.clone();
    let connection_drain = drain.clone();
    let requested = Arc::new(Notify::new());
    let on_request = requested.clone();
    let service = TowerToHyperService::new(tower::service_fn(move |mut request: Request<Incoming>| {
        used.mark_used();
        on_request.notify_one();
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(connection_drain.clone());
        let is_inline = !is_public || request.version() < Version::HTTP_2;
        let response = contained(router.clone().oneshot(request.map(Body::new)));
        // Boxed, so that the handler's state is freed once the response begins: a stream may last for hours.
        let response = match is_inline {
            true => response.map(Result::ok).boxed(),
            // Requests that share a connection are worked on at the same time.
            false => {
                let task = AbortOnDropHandle::new(tokio::spawn(response));
                task.map(|done| done.ok().and_then(Result::ok)).boxed()
            }
        };
        let failed = || StatusCode::INTERNAL_SERVER_ERROR.into_response();
        response.map(move |response| {
            let mut response = response.map_or_else(failed, |Ok(response)| response);
            response.headers_mut().entry(header::DATE).or_insert_with(|| date::header(Timestamp::now()));
            Ok::<_, Infallible>(response)
        })
    }));
    let mut builder = auto::Builder::new(streams.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_headers(MAX_HEADERS);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        // After a stall, all calls that timed out meanwhile arrive at once. h2 would take 20 of them for an attack.
        .max_pending_accept_reset_streams(MAX_CONCURRENT_STREAMS as usize)
        .max_header_list_size(MAX_HEADER_LIST_BYTES)
        .max_send_buf_size(MAX_SEND_BUFFER_BYTES)
        .keep_alive_interval(Duration::from_secs(30))
        .keep_alive_timeout(Duration::from_secs(15));
    let stream = Coalescing::new(stream);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream.clone()), service);
    let connection = async {
        let mut connection = pin!(connection);
        // `FuturesUnordered` polls this only when it is woken, which spares each request the drain's lock.
        let mut closing = FuturesUnordered::from_iter([async {
            tokio::select! {
                () = drain.draining() => {
                    let _ = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, requested.notified()).await;
                }
                () = streams.idle(IDLE_TIMEOUT), if is_public => {}
            }
        }]);
        tokio::select! {
            biased;
            _ = closing.next() => {}
            ended = connection.as_mut() => return ended,
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    if let Err(error) = streams.run(connection, stream).await {
        debug!(%error, "connection ended");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use bytes::Bytes;
    use futures_util::stream;
    use http::Response;
    use http_body_util::{BodyExt, Empty};
    use hyper::client::conn::http2::{self, SendRequest};
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    use super::*;

    async fn get_from(client: &mut SendRequest<Empty<Bytes>>, path: &str) -> (StatusCode, Bytes) {
        let request = Request::get(format!("http://server{path}")).body(Empty::new()).unwrap();
        let response = client.send_request(request).await.unwrap();
        let status = response.status();
        (status, response.into_body().collect().await.unwrap().to_bytes())
    }

    /// Signals when it is dropped.
    struct Guard(Option<oneshot::Sender<()>>);

    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.take().map(|on_drop| on_drop.send(()));
        }
    }

    #[tokio::test]
    async fn requests_that_share_a_connection_do_not_disturb_each_other() {
        let server = async || Server::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        share_a_connection(server().await).await;
        share_a_connection(server().await.public()).await;
    }

    async fn share_a_connection(server: Server) {
        let ((on_drop, dropped), (on_start, started)) = (oneshot::channel(), oneshot::channel());
        let held = Arc::new(parking_lot::Mutex::new(Some((Guard(Some(on_drop)), on_start))));
        let wait = move || async move {
            let (_guard, on_start) = held.lock().take().unwrap();
            on_start.send(()).unwrap();
            std::future::pending::<()>().await;
        };
        // More than any buffer on the way holds.
        let part = || Ok::<_, Infallible>(Bytes::from(vec![b'x'; 1_000]));
        let large = move || async move { Body::from_stream(stream::iter((0..3_000).map(move |_| part()))) };
        let router = Router::new()
            .route("/wait", get(wait))
            .route("/much", get(large))
            .route(
                "/panic",
                get(|| async {
                    if true {
                        panic!("on purpose")
                    }
                }),
            )
            .route("/", get(|| async { "here" }));
        let (address, drain) = (server.address().unwrap(), Drain::new());
        let running = tokio::spawn(server.run(router, drain.clone()));

        let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let (client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        let connection = tokio::spawn(connection);
        let mut waiting = client.clone();
        let waiting = tokio::spawn(async move { get_from(&mut waiting, "/wait").await });
        started.await.unwrap();
        let mut several = [(); 3].map(|()| client.clone());
        let [one, two, three] = &mut several;
        let (large, failed, short) =
            tokio::join!(get_from(one, "/much"), get_from(two, "/panic"), get_from(three, "/"));
        assert_eq!((large.0, large.1.len()), (StatusCode::OK, 3_000_000));
        assert_eq!(failed.0, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(short, (StatusCode::OK, Bytes::from("here")));

        let groups = (0..2_000).map(|index| format!("engineering-team-{index}"));
        let request = groups.fold(Request::get("http://server/"), |request, group| {
            request.header("impersonate-group", group)
        });
        let response = one.send_request(request.body(Empty::new()).unwrap()).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        drop(response);

        // A client's cancellation drops the handler.
        waiting.abort();
        dropped.await.unwrap();
        drain.begin();
        running.await.unwrap();
        connection.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn idle_and_slow_clients_are_disconnected_but_not_those_awaiting_a_response() {
        let connect = || {
            let (near, far) = tokio::io::duplex(1 << 16);
            let peer = Peer { address: "127.0.0.1:1".parse().unwrap(), certificates: Arc::from([]) };
            let router = Router::new().route("/", get(|| tokio::time::sleep(IDLE_TIMEOUT * 5)));
            (near, tokio::spawn(serve_connection(far, peer, router, true, Drain::new())))
        };
        for sent in ["", "GET / HTTP/1.1\r\nhost: x\r\nand-so-"] {
            let (mut stream, serving) = connect();
            stream.write_all(sent.as_bytes()).await.unwrap();
            tokio::time::timeout(IDLE_TIMEOUT * 3, serving).await.expect(sent).unwrap();
        }
        let (stream, serving) = connect();
        let (mut client, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        for _ in 0..2 {
            assert_eq!(get_from(&mut client, "/").await.0, StatusCode::OK);
        }
        tokio::time::timeout(IDLE_TIMEOUT * 3, serving).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_in_the_backlog_of_a_draining_server_gets_its_response() {
        // A blocking task holds the paused clock still, so that nothing times out.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        let server = Server::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let mut stream = TcpStream::connect(server.address().unwrap()).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let drain = Drain::new();
        drain.begin();
        server.run(Router::new().route("/", get(|| async { "here" })), drain).await;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("here"), "{response}");
    }

    #[tokio::test]
    async fn calls_that_were_cancelled_during_a_stall_leave_the_connection_open() {
        const HEADERS: u8 = 1;
        const RST_STREAM: u8 = 3;
        const SETTINGS: u8 = 4;
        const GOAWAY: u8 = 7;
        const LAST_STREAM: u32 = 401;
        let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
            [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags][..], &stream.to_be_bytes(), payload]
                .concat()
        };
        // GET http://x/, with END_STREAM and END_HEADERS.
        let request = |stream| frame(HEADERS, 5, stream, b"\x82\x86\x84\x01\x01x");

        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(SETTINGS, 0, 0, &[]));
        for stream in (1..LAST_STREAM).step_by(2) {
            sent.extend(request(stream));
            sent.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
        }
        sent.extend(request(LAST_STREAM));
        let (mut near, far) = tokio::io::duplex(1 << 16);
        near.write_all(&sent).await.unwrap();

        let peer = Peer { address: "127.0.0.1:1".parse().unwrap(), certificates: Arc::from([]) };
        let router = Router::new().route("/", get(|| async { "here" }));
        tokio::spawn(serve_connection(far, peer, router, false, Drain::new()));
        loop {
            let [length @ .., kind] = near.read_u32().await.unwrap().to_be_bytes();
            let _flags = near.read_u8().await.unwrap();
            let stream = near.read_u32().await.unwrap();
            near.read_exact(&mut vec![0; usize::from(length[1]) << 8 | usize::from(length[2])])
                .await
                .unwrap();
            assert_ne!(kind, GOAWAY);
            if (kind, stream) == (HEADERS, LAST_STREAM) {
                break;
            }
        }
    }

    #[tokio::test]
    async fn an_upgraded_connection_carries_a_byte_stream() {
        let echo = async |mut request: Request<Body>| {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await
            });
            let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
            response.header("connection", "upgrade").header("upgrade", "echo").body(Body::empty()).unwrap()
        };
        let server = Server::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let mut stream = TcpStream::connect(server.address().unwrap()).await.unwrap();
        tokio::spawn(server.run(Router::new().route("/", get(echo)), Drain::new()));
        let request = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
        let (sent, mut received) = (vec![5; 1_000_000], vec![0; 1_000_000]);
        let (mut reader, mut writer) = stream.split();
        tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut received)).unwrap();
        assert!(sent == received);
    }
}
