//! Opens the byte stream to a server: TCP, or a tunnel through an HTTP or SOCKS5 proxy.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use http::uri::{InvalidUri, Scheme};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower::util::BoxService;
use tower::{BoxError, Service, ServiceExt};

use super::proxy::{is_socks, port};
use super::{Options, Proxy};
use crate::error_chain;
use crate::tls::{plain_client_config, trusting_client_config};

const KEEP_ALIVE_PROBES: u32 = 3;

pub(super) type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// The layer of a [`super::connector`] below TLS.
#[derive(Clone)]
pub struct Dialer {
    tcp: HttpConnector,
    timeout: Duration,
    proxy: Proxy,
    /// The client's TLS configuration, whose roots also verify an HTTPS proxy.
    tls: Arc<ClientConfig>,
}

/// The connector for a gRPC channel to a server outside the cluster. As in grpc-go, `HTTPS_PROXY` and `NO_PROXY` apply,
/// also to a channel without TLS.
pub fn grpc_dialer() -> BoxService<Uri, Stream, BoxError> {
    // The system's CAs verify an HTTPS proxy, and a host may have none.
    let tls = trusting_client_config(&[], None).or_else(|_| plain_client_config());
    let tls = tls.expect("the crypto provider has the default TLS versions");
    let dialer = Dialer::new(&tls, &Options { proxy: Proxy::Environment, ..Default::default() });
    BoxService::new(dialer.map_request(|server: Uri| {
        let mut parts = server.clone().into_parts();
        parts.scheme = Some(Scheme::HTTPS);
        Uri::from_parts(parts).unwrap_or(server)
    }))
}

impl Dialer {
    pub(super) fn new(tls: &ClientConfig, options: &Options) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(options.connect_timeout);
        tcp.set_keepalive(options.tcp_keep_alive);
        tcp.set_keepalive_interval(options.tcp_keep_alive);
        tcp.set_keepalive_retries(options.tcp_keep_alive.map(|_| KEEP_ALIVE_PROBES));
        let timeout = options.dial_timeout.unwrap_or(Duration::MAX);
        Self { tcp, timeout, proxy: options.proxy.clone(), tls: Arc::new(tls.clone()) }
    }

    async fn dial(self, server: Uri) -> Result<Stream, BoxError> {
        let Some(proxy) = self.proxy.for_server(&server)? else {
            return Ok(Stream::Http(self.tcp.oneshot(server).await?));
        };
        let (address, server) = (with_port(proxy.uri())?, with_port(&server)?);
        if is_socks(&proxy) {
            let mut socks = SocksV5::new(address.clone(), self.tcp);
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            return socks
                .oneshot(server)
                .await
                .map(Stream::Http)
                .map_err(|error| proxy_error(&address, &error));
        }
        let mut tunnel = Tunnel::new(address.clone(), self.proxy_connector()?);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        tunnel.oneshot(server).await.map_err(|error| proxy_error(&address, &error))
    }

    pub(super) async fn dial_proxy_of(self, server: Uri) -> Result<Stream, BoxError> {
        let proxy = self.proxy.for_server(&server)?.ok_or("the server has no proxy")?;
        let address = with_port(proxy.uri())?;
        self.proxy_connector()?.oneshot(address.clone()).await.map_err(|error| proxy_error(&address, &*error))
    }

    /// A proxy sees no client certificate.
    fn proxy_connector(self) -> Result<HttpsConnector<HttpConnector>, BoxError> {
        let mut tls = (*self.tls).clone();
        tls.client_auth_cert_resolver = plain_client_config()?.client_auth_cert_resolver;
        Ok(HttpsConnector::from((self.tcp, tls)))
    }

    pub(super) fn with_timeout(
        &self,
        dial: impl Future<Output = Result<Stream, BoxError>> + Send + 'static,
    ) -> BoxFuture<'static, Result<Stream, BoxError>> {
        let dial = tokio::time::timeout(self.timeout, dial);
        Box::pin(async { dial.await.unwrap_or_else(|_| Err("i/o timeout while connecting".into())) })
    }
}

fn with_port(uri: &Uri) -> Result<Uri, InvalidUri> {
    let (scheme, host) = (uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or_default());
    format!("{scheme}://{host}:{}", port(uri)).parse()
}

fn proxy_error(address: &Uri, error: &dyn std::error::Error) -> BoxError {
    format!("proxy {address}: {}", error_chain(error)).into()
}

impl Service<Uri> for Dialer {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        self.with_timeout(self.clone().dial(server))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Reads the head of a request and sends `response`.
    async fn exchange(stream: &mut TcpStream, response: &str) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        head
    }

    /// The heads that a proxy with a password reads: the first, and the one in the tunnel if it is asked for one.
    async fn heads_at_the_proxy(request: http::request::Builder) -> (String, Option<String>) {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            proxy: Proxy::Url(format!("http://u:p@{}", proxy.local_addr().unwrap())),
            ..Default::default()
        };
        let client = crate::https::client(plain_client_config().unwrap(), options);
        let serve = async {
            let (mut stream, response) = (proxy.accept().await.unwrap().0, "HTTP/1.1 200 OK\r\n\r\n");
            let first = exchange(&mut stream, response).await;
            if !first.starts_with("CONNECT") {
                return (first, None);
            }
            (first, Some(exchange(&mut stream, response).await))
        };
        let request = request.uri("http://server.invalid:81/a").body(Default::default()).unwrap();
        let (response, heads) = tokio::join!(client.request(request), serve);
        assert_eq!(response.unwrap().status(), 200);
        assert!(heads.0.contains("Basic dTpw"), "{heads:?}");
        heads
    }

    #[tokio::test]
    async fn a_plain_request_is_forwarded_without_a_tunnel() {
        let (head, _) = heads_at_the_proxy(http::Request::builder()).await;
        assert!(head.starts_with("GET http://server.invalid:81/a "), "{head}");
        assert!(head.contains("host: server.invalid:81"), "{head}");
    }

    #[tokio::test]
    async fn an_upgrade_goes_through_a_tunnel_and_only_the_proxy_sees_its_password() {
        let (connect, request) =
            heads_at_the_proxy(http::Request::builder().header("upgrade", "websocket")).await;
        assert!(connect.starts_with("CONNECT server.invalid:81 "), "{connect}");
        let request = request.unwrap();
        assert!(request.starts_with("GET /a ") && !request.contains("Basic"), "{request}");
    }
}
