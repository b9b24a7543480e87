//! Proxies a request to a kubelet, pod or service (upstream's `UpgradeAwareHandler`). After an upgrade (WebSocket,
//! SPDY), bytes are copied both ways.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use process::Drain;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::error::{Error, Source};
use crate::revocation::Subscription;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The backend of a proxied request.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Path and query.
    pub(crate) path: String,
    /// `None` for plain HTTP.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// The TLS server name, if it differs from the host.
    pub(crate) name: Option<String>,
    /// The client's `Host` header, if it is to be preserved.
    pub(crate) client_host: Option<String>,
}

/// Proxies a request to the target, and streams the response.
pub(crate) async fn proxy(
    drain: &Drain,
    mut request: Request<Body>,
    target: &Target,
) -> Result<Response, Error> {
    let upgrade = request.headers().get(header::UPGRADE).is_some();
    let client = upgrade.then(|| hyper::upgrade::on(&mut request));
    let revocation = request.extensions_mut().remove::<Subscription>();
    let unreachable =
        |source: Source| Error::Unreachable { target: format!("{}:{}", target.host, target.port), source };
    let stream =
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((target.host.as_str(), target.port)));
    let stream = stream
        .await
        .map_err(|error| unreachable(error.into()))?
        .map_err(|error| unreachable(error.into()))?;
    let _ = stream.set_nodelay(true);
    let mut reply = match &target.tls {
        None => send(drain, stream, request, target).await,
        Some(config) => {
            let name = target.name.as_ref().unwrap_or(&target.host).clone();
            let name = ServerName::try_from(name).map_err(|error| unreachable(error.into()))?;
            let stream = TlsConnector::from(config.clone()).connect(name, stream);
            let stream = tokio::time::timeout(CONNECT_TIMEOUT, stream).await;
            let stream = stream
                .map_err(|error| unreachable(error.into()))?
                .map_err(|error| unreachable(error.into()))?;
            send(drain, stream, request, target).await
        }
    }
    .map_err(|error| unreachable(error.into()))?;

    if reply.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = client
    {
        let server = hyper::upgrade::on(&mut reply);
        drain.spawn_until_drain("tunnel", async move {
            tokio::select! {
                () = join(client, server) => {}
                () = Subscription::revoked(revocation) => {}
            }
        });
    }
    let (parts, body) = reply.into_parts();
    Ok(Response::from_parts(parts, Body::new(body)))
}

async fn join(client: hyper::upgrade::OnUpgrade, server: hyper::upgrade::OnUpgrade) {
    let Ok((client, server)) = tokio::try_join!(client, server) else { return };
    let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
    // Either side may close at any time, which is not an error.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
}

async fn send<S>(
    drain: &Drain,
    stream: S,
    request: Request<Body>,
    target: &Target,
) -> hyper::Result<http::Response<hyper::body::Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    drain.spawn_until_drain("proxied", async move {
        let _ = connection.with_upgrades().await;
    });
    let (mut parts, body) = request.into_parts();
    parts.uri = target.path.parse().unwrap_or_else(|_| Uri::from_static("/"));
    parts.version = http::Version::HTTP_11;
    let host = target.client_host.clone().unwrap_or_else(|| format!("{}:{}", target.host, target.port));
    // The client's credentials must not reach the backend.
    parts.headers.remove(header::AUTHORIZATION);
    if let Ok(host) = HeaderValue::from_str(&host) {
        parts.headers.insert(header::HOST, host);
    }
    parts.extensions.clear();
    sender.send_request(Request::from_parts(parts, body)).await
}
