//! Opens the byte stream to a server: TCP, or a tunnel through an HTTP or SOCKS5 proxy.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use http::uri::Scheme;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower::util::BoxService;
use tower::{BoxError, Service, ServiceExt};

use super::proxy::port;
use super::{Options, Proxy};
use crate::error_chain;
use crate::tls::{plain_client_config, trusting_client_config};

const KEEP_ALIVE_PROBES: u32 = 3;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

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
        let with_port = |uri: &Uri| {
            let (scheme, host) = (uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or_default());
            format!("{scheme}://{host}:{}", port(uri)).parse::<Uri>()
        };
        let (address, server) = (with_port(proxy.uri())?, with_port(&server)?);
        let failed =
            |error: &dyn std::error::Error| format!("proxy {address}: {}", error_chain(error)).into();
        if address.scheme_str().is_some_and(|scheme| scheme.starts_with("socks")) {
            let mut socks = SocksV5::new(address.clone(), self.tcp);
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            return socks.oneshot(server).await.map(Stream::Http).map_err(|error| failed(&error));
        }
        // A proxy sees no client certificate.
        let mut tls = (*self.tls).clone();
        tls.client_auth_cert_resolver = plain_client_config()?.client_auth_cert_resolver;
        let mut tunnel = Tunnel::new(address.clone(), HttpsConnector::from((self.tcp, tls)));
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        tunnel.oneshot(server).await.map_err(|error| failed(&error))
    }
}

impl Service<Uri> for Dialer {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let dial = tokio::time::timeout(self.timeout, self.clone().dial(server));
        Box::pin(async { dial.await.unwrap_or_else(|_| Err("i/o timeout while connecting".into())) })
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

    #[tokio::test]
    async fn a_request_goes_through_a_tunnel_and_only_the_proxy_sees_its_password() {
        let [proxy, server] = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let server = server.local_addr().unwrap();
        let options = Options {
            proxy: Proxy::Url(format!("http://u:p@{}", proxy.local_addr().unwrap())),
            ..Default::default()
        };
        let client = crate::https::client(plain_client_config().unwrap(), options);
        let serve = async {
            let mut stream = proxy.accept().await.unwrap().0;
            let connect = exchange(&mut stream, "HTTP/1.1 200 OK\r\n\r\n").await;
            (connect, exchange(&mut stream, "HTTP/1.1 204 No Content\r\n\r\n").await)
        };
        let (response, (connect, request)) =
            tokio::join!(client.get(format!("http://{server}/a").parse().unwrap()), serve);
        assert_eq!(response.unwrap().status(), 204);
        assert!(
            connect.starts_with(&format!("CONNECT {server} ")) && connect.contains("Basic dTpw"),
            "{connect}"
        );
        assert!(request.starts_with("GET /a ") && !request.contains("Basic"), "{request}");
    }
}
