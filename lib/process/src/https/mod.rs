//! The pooled client for outbound HTTP and HTTPS, as Go's `http.Client`.

mod dialer;
mod forward;
mod proxy;

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

pub use self::dialer::{Dialer, grpc_dialer};
use self::forward::ProxyDialer;
pub use self::proxy::{InvalidProxy, Proxy};

/// A connection pool for `http` and `https` URLs. Clones share the pool.
#[derive(Clone, Debug)]
pub struct Client {
    pool: legacy::Client<HttpsConnector<Dialer>, Full<Bytes>>,
    /// For the requests that a proxy forwards.
    proxy_pool: legacy::Client<ProxyDialer, Full<Bytes>>,
    proxy: Proxy,
}

impl Client {
    /// Sends a request, whose URI must be absolute.
    pub fn request(&self, mut request: Request<Full<Bytes>>) -> legacy::ResponseFuture {
        let Some(proxy) = forward::proxy_for(&self.proxy, &request) else {
            return self.pool.request(request);
        };
        if let Some(authorization) = proxy.basic_auth() {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, authorization.clone());
        }
        self.proxy_pool.request(request)
    }

    /// Sends a GET request.
    pub fn get(&self, uri: Uri) -> legacy::ResponseFuture {
        let mut request = Request::default();
        *request.uri_mut() = uri;
        self.request(request)
    }
}

/// How a [`Client`] connects. The default is HTTP/1.1 with no proxy and no timeout.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The limit on a TCP connection attempt.
    pub connect_timeout: Option<Duration>,
    /// The limit on the name lookup, the TCP connection and a proxy's tunnel together.
    pub dial_timeout: Option<Duration>,
    /// Probes a silent TCP connection this often.
    pub tcp_keep_alive: Option<Duration>,
    /// The proxy to connect through.
    pub proxy: Proxy,
    /// The name that the server's certificate must have, in place of the URL's host.
    pub server_name: Option<ServerName<'static>>,
    /// Offers HTTP/2, with this interval and timeout for keep-alive pings.
    pub http2_keep_alive: Option<(Duration, Duration)>,
}

/// A request got no usable response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// DNS, TCP, TLS or HTTP failed before the response's head; the sources say which.
    #[error(transparent)]
    Request(legacy::Error),
    /// The response's status was not accepted.
    #[error("{0}")]
    Status(StatusCode),
    /// The response's body broke off.
    #[error(transparent)]
    Body(Box<dyn std::error::Error + Send + Sync>),
    /// The response's body exceeds this many bytes.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
    /// The response was not complete in time.
    #[error("no response within {timeout:?}")]
    Timeout {
        /// The limit that passed.
        timeout: Duration,
        /// Whether there was a connection, so that the server may have received the request.
        was_connected: bool,
    },
}

/// Creates a client with an empty pool.
pub fn client(tls: ClientConfig, options: Options) -> Client {
    let mut client = legacy::Client::builder(TokioExecutor::new());
    client.timer(TokioTimer::new()).pool_timer(TokioTimer::new());
    if let Some((interval, timeout)) = options.http2_keep_alive {
        client.http2_keep_alive_interval(interval).http2_keep_alive_timeout(timeout);
    }
    Client {
        proxy_pool: client.build(ProxyDialer(Dialer::new(&tls, &options))),
        proxy: options.proxy.clone(),
        pool: client.build(connector(tls, options)),
    }
}

/// The service that opens a [`Client`]'s connections, for callers with a pool of their own.
pub fn connector(tls: ClientConfig, options: Options) -> HttpsConnector<Dialer> {
    let dialer = Dialer::new(&tls, &options);
    let mut builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = options.server_name {
        builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    match options.http2_keep_alive {
        Some(_) => builder.enable_http1().enable_http2().wrap_connector(dialer),
        None => builder.enable_http1().wrap_connector(dialer),
    }
}

/// Sends a request and reads up to `max_bytes` of the body, if `accept` passes the status. `timeout` covers the
/// connection and the whole response.
pub async fn send(
    client: &Client,
    mut request: Request<Full<Bytes>>,
    accept: fn(&StatusCode) -> bool,
    max_bytes: usize,
    timeout: Duration,
) -> Result<Response<Bytes>, Error> {
    // Unlike a connect timeout, this also distinguishes a hung name lookup or TLS handshake from a slow server.
    let connection = capture_connection(&mut request);
    let exchange = async {
        let (head, body) = client.request(request).await.map_err(Error::Request)?.into_parts();
        if !accept(&head.status) {
            return Err(Error::Status(head.status));
        }
        match Limited::new(body, max_bytes).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLong(max_bytes)),
            Err(error) => Err(Error::Body(error)),
        }
    };
    let result = tokio::time::timeout(timeout, exchange).await;
    result
        .map_err(|_| Error::Timeout { timeout, was_connected: connection.connection_metadata().is_some() })?
}
