//! Sends `http` requests to an HTTP proxy in absolute form, as Go does: proxies often allow `CONNECT` only to port 443.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http::uri::Scheme;
use http::{Request, Uri, header};
use http_body_util::Full;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Intercept;
use tower::{BoxError, Service};

use super::dialer::{Dialer, Stream};
use super::proxy::{Proxy, is_socks};

/// The proxy that forwards `request`, if any. An upgrade needs a tunnel, and the dialer reports an invalid proxy.
pub(super) fn proxy_for(proxy: &Proxy, request: &Request<Full<Bytes>>) -> Option<Intercept> {
    if request.uri().scheme() != Some(&Scheme::HTTP) || request.headers().contains_key(header::UPGRADE) {
        return None;
    }
    proxy.for_server(request.uri()).ok()?.filter(|proxy| !is_socks(proxy))
}

/// Connects to a server's proxy instead of the server.
#[derive(Clone)]
pub(super) struct ProxyDialer(pub Dialer);

/// A connection to a proxy.
pub(super) struct ProxyStream(Stream);

impl Service<Uri> for ProxyDialer {
    type Response = ProxyStream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<ProxyStream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        self.0.with_timeout(self.0.clone().dial_proxy_of(server)).map_ok(ProxyStream).boxed()
    }
}

impl Connection for ProxyStream {
    fn connected(&self) -> Connected {
        self.0.connected().proxy(true)
    }
}

impl Read for ProxyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Write for ProxyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
