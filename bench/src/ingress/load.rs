//! The HTTP clients and the backend for the proxy under test.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, Response};
use http_body_util::{Empty, Full};
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use crate::api::connection::{drain, successful_body};

pub(super) const BACKEND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9000);
pub(super) const DOMAIN: &str = "bench.test";
/// Requests in flight at any time.
const CLIENTS: usize = 32;
/// Concurrent requests on one HTTP/2 connection.
const STREAMS: usize = 8;
const PAGE: &[u8] = &[b'x'; 1024];

/// The clients' protocol. The proxy always uses HTTP/1.1 to the backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Protocol {
    /// HTTP/1.1.
    Http,
    /// HTTP/1.1 over TLS.
    Tls,
    /// HTTP/2 over TLS.
    H2,
    /// HTTP/1.1 over TLS, with a new connection and a full handshake for each request.
    NewTls,
}

impl Protocol {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Tls => "TLS",
            Self::H2 => "HTTP/2",
            Self::NewTls => "new TLS connections",
        }
    }

    pub(super) fn port(self) -> u16 {
        if self == Self::Http { 8080 } else { 8443 }
    }
}

/// The host of a route.
pub(super) fn host(route: u16) -> String {
    format!("app-{route}.{DOMAIN}")
}

/// Serves the same page to every request until it is dropped.
pub(super) async fn backend() -> Result<AbortOnDropHandle<()>> {
    let listener = TcpListener::bind(BACKEND).await?;
    let page = |_| async { Response::builder().header(CONTENT_TYPE, "text/plain").body(Full::new(PAGE)) };
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let builder = hyper::server::conn::http1::Builder::new();
            // Ends with the proxy.
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service_fn(page)));
        }
    })))
}

/// Requests for all routes in turn.
#[derive(Clone)]
pub(super) struct Load {
    protocol: Protocol,
    tls: TlsConnector,
    requests: Arc<[Request<Empty<Bytes>>]>,
}

/// Open connections that make one request after another.
pub(super) struct Clients {
    senders: Vec<Sender>,
    load: Load,
}

enum Sender {
    Http1(http1::SendRequest<Empty<Bytes>>),
    Http2(http2::SendRequest<Empty<Bytes>>),
}

impl Load {
    pub(super) fn new(protocol: Protocol, routes: u16, certificate: &str) -> Result<Self> {
        let mut tls = process::tls::client_config(certificate.as_bytes(), None)?;
        tls.alpn_protocols = vec![if protocol == Protocol::H2 { "h2" } else { "http/1.1" }.into()];
        // Each connection is a first visit: no session, and no memory of the server's key exchange group.
        tls.resumption = rustls::client::Resumption::disabled();
        let request = |route| {
            let request = match protocol {
                Protocol::H2 => Request::get(format!("https://{}/shop/items?page=2", host(route))),
                Protocol::Http | Protocol::Tls | Protocol::NewTls => {
                    Request::get("/shop/items?page=2").header(HOST, host(route))
                }
            };
            request.header(USER_AGENT, "windlass-bench").header(ACCEPT, "*/*").body(Empty::new())
        };
        let requests = (0..routes).map(request).collect::<Result<_, _>>()?;
        Ok(Self { protocol, tls: Arc::new(tls).into(), requests })
    }

    /// Succeeds if the last route is served.
    pub(super) async fn probe(&self) -> Result<()> {
        self.open().await?.fetch(&self.requests[self.requests.len() - 1]).await
    }

    pub(super) async fn connect(&self) -> Result<Clients> {
        let mut senders = Vec::new();
        while senders.len() < CLIENTS {
            match self.open().await? {
                Sender::Http2(shared) => senders.extend((0..STREAMS).map(|_| Sender::Http2(shared.clone()))),
                own => senders.push(own),
            }
        }
        Ok(Clients { senders, load: self.clone() })
    }

    /// Opens a connection. Its task ends when the last sender is dropped.
    async fn open(&self) -> Result<Sender> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.protocol.port())).await?;
        stream.set_nodelay(true)?;
        let stream = TokioIo::new(match self.protocol {
            Protocol::Http => Either::Left(stream),
            _ => Either::Right(self.tls.connect(ServerName::try_from(host(0))?, stream).await?),
        });
        if self.protocol == Protocol::H2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(connection);
            return Ok(Sender::Http2(sender));
        }
        let (sender, connection) = http1::handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Sender::Http1(sender))
    }
}

impl Clients {
    /// Sends requests for `duration` and returns their number. Fails if any request does.
    pub(super) async fn run(&mut self, duration: Duration) -> Result<usize> {
        let (end, made, mut clients) =
            (Instant::now() + duration, Arc::new(AtomicUsize::new(0)), JoinSet::new());
        for mut sender in self.senders.drain(..) {
            let load = self.load.clone();
            let made = made.clone();
            clients.spawn(async move {
                while Instant::now() < end {
                    let route = made.fetch_add(1, Ordering::Relaxed) % load.requests.len();
                    sender.fetch(&load.requests[route]).await?;
                    if load.protocol == Protocol::NewTls {
                        sender = load.open().await?;
                    }
                }
                Ok(sender)
            });
        }
        self.senders = clients.join_all().await.into_iter().collect::<Result<_>>()?;
        Ok(made.load(Ordering::Relaxed))
    }
}

impl Sender {
    async fn fetch(&mut self, request: &Request<Empty<Bytes>>) -> Result<()> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request.clone()).await?
            }
            Self::Http2(sender) => sender.send_request(request.clone()).await?,
        };
        let length = drain(successful_body(request.uri().path(), response).await?).await?;
        ensure!(length == PAGE.len(), "a response of {length} bytes is not the backend's");
        Ok(())
    }
}
