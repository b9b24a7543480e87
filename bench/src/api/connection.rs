//! Connections over TLS: HTTP/1.1 for one request after another, HTTP/2 as client-go has it.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use http::{HeaderName, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::encoding::Encoding;
use crate::servers::Servers;

pub(crate) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    accept: Accept,
}

/// The form of responses that a client asks for, and insists on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Accept {
    pub(super) encoding: Encoding,
    /// Those of the media type, as `;as=Table;v=v1;g=meta.k8s.io`.
    pub(super) parameters: &'static str,
    pub(super) gzip: bool,
}

impl Accept {
    /// Whole objects, uncompressed.
    pub(super) fn plain(encoding: Encoding) -> Self {
        Self { encoding, parameters: "", gzip: false }
    }

    fn request(self, method: Method, url: &str) -> http::request::Builder {
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header(header::AUTHORIZATION, "Bearer token")
            .header(header::ACCEPT, [self.encoding.media_type(), self.parameters].concat());
        if self.gzip { request.header(header::ACCEPT_ENCODING, "gzip") } else { request }
    }

    async fn body(self, path: &str, response: Response<Incoming>) -> anyhow::Result<Incoming> {
        let has = |name, start: &str| {
            response
                .headers()
                .get::<HeaderName>(name)
                .is_some_and(|value| value.as_bytes().starts_with(start.as_bytes()))
        };
        let is_as_asked = has(header::CONTENT_TYPE, self.encoding.media_type())
            && has(header::CONTENT_ENCODING, "gzip") == self.gzip;
        let body = successful_body(path, response).await?;
        ensure!(is_as_asked, "{path}: the response does not match {self:?}");
        Ok(body)
    }
}

impl Connection {
    pub(crate) async fn open(servers: &Servers) -> anyhow::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(connect(servers, "http/1.1").await?)).await?;
        // The task ends with the connection's last request.
        tokio::spawn(connection);
        Ok(Self { sender, accept: Accept::plain(Encoding::Json) })
    }

    /// Asks for another form than plain JSON from now on.
    pub(super) fn accepting(self, accept: Accept) -> Self {
        Self { accept, ..self }
    }

    /// Sends a request and returns the body of a successful response. `media` is the type of `body`, if there is one.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        media: &str,
        body: Bytes,
    ) -> anyhow::Result<Incoming> {
        let mut request = self.accept.request(method, path).header(header::HOST, "127.0.0.1");
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, media);
        }
        self.sender.ready().await?;
        self.accept.body(path, self.sender.send_request(request.body(Full::new(body))?).await?).await
    }

    /// Sends a GET and returns the length of the response body.
    pub(super) async fn get(&mut self, path: &str) -> anyhow::Result<usize> {
        drain(self.send(Method::GET, path, "", Bytes::new()).await?).await
    }
}

/// An HTTP/2 connection with the flow-control windows of Go's client.
pub(super) struct Multiplexed(http2::SendRequest<Full<Bytes>>);

impl Multiplexed {
    pub(super) async fn open(servers: &Servers) -> anyhow::Result<Self> {
        let stream = TokioIo::new(connect(servers, "h2").await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(4 << 20).initial_connection_window_size(1 << 30);
        let (sender, connection) = builder.handshake(stream).await?;
        // The task ends with the connection's last response.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Sends a GET and returns the body of a successful response.
    pub(super) async fn get(&mut self, path: &str, accept: Accept) -> anyhow::Result<Incoming> {
        let request = accept.request(Method::GET, &format!("https://127.0.0.1{path}"));
        self.0.ready().await?;
        accept.body(path, self.0.send_request(request.body(Full::default())?).await?).await
    }
}

/// Opens several watches on one HTTP/2 connection, as Kubernetes clients do, and returns their bodies.
pub(super) async fn watch(
    servers: &Servers,
    path: &str,
    accept: Accept,
    count: u64,
) -> anyhow::Result<Vec<Incoming>> {
    let (mut connection, mut watches) = (Multiplexed::open(servers).await?, Vec::new());
    for _ in 0..count {
        watches.push(connection.get(path, accept).await?);
    }
    Ok(watches)
}

async fn connect(servers: &Servers, protocol: &str) -> anyhow::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", servers.port)).await?;
    stream.set_nodelay(true)?;
    let mut tls = servers.tls.as_ref().clone();
    tls.alpn_protocols = vec![protocol.into()];
    Ok(TlsConnector::from(Arc::new(tls)).connect(ServerName::try_from("127.0.0.1")?, stream).await?)
}

/// The body of a 200 or 201 response; any other is an error.
pub(crate) async fn successful_body(path: &str, response: Response<Incoming>) -> anyhow::Result<Incoming> {
    let status = response.status();
    if matches!(status, StatusCode::OK | StatusCode::CREATED) {
        return Ok(response.into_body());
    }
    let message = response.into_body().collect().await?.to_bytes();
    bail!("{path}: {status}: {}", String::from_utf8_lossy(&message))
}

/// Reads a body to its end and returns its length.
pub(crate) async fn drain(mut body: Incoming) -> anyhow::Result<usize> {
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        length += frame.context("the response was cut short")?.data_ref().map_or(0, Bytes::len);
    }
    Ok(length)
}
