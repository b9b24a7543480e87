//! The client of admission and conversion webhooks: JSON over HTTPS, with a connection pool.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::{Read, Write};
use hyper_util::client::legacy::connect::Connection;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use k8s_openapi::api::admissionregistration::v1::{ServiceReference, WebhookClientConfig};
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use process::error_chain;
use process::https::{self, Proxy};
use rustls::pki_types::ServerName;
use serde_json::Value;
use tower::ServiceExt;

use super::credentials::Credentials;
use super::endpoints::{self, Eligible};
use super::{CallError, Egress};
use crate::error::Source;
use crate::offload;
use crate::tls;

/// Larger responses are rejected.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// How much of an error page is shown.
const MAX_ERROR_BYTES: usize = 2 << 10;
/// The interval and the timeout of pings on an HTTP/2 connection with open calls.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection that is idle for longer is closed at the next call of any webhook. Go's default.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The key of the connection pool: host and port, the CA bundle, and the endpoint if the call picked one.
type Key = (String, Vec<u8>, Option<(String, u16)>);

/// Calls webhooks.
#[derive(Default)]
pub(crate) struct Client {
    /// Each connection with the time of its last use.
    idle: Mutex<HashMap<Key, Vec<(Sender, Instant)>>>,
    credentials: Credentials,
}

/// A connection to a webhook.
enum Sender {
    /// Leaves the pool for each call.
    Http1(http1::SendRequest<Full<Bytes>>),
    /// Stays in the pool, and is shared by all calls.
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Sender {
    /// Sends a request with an absolute URI.
    async fn send_request(&mut self, mut request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        match self {
            Self::Http1(sender) => {
                *request.uri_mut() =
                    request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
                sender.send_request(request).await
            }
            Self::Http2(sender) => {
                request.headers_mut().remove(header::HOST);
                sender.send_request(request).await
            }
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

/// A webhook's address.
struct Address {
    /// The TLS server name.
    host: String,
    port: u16,
    path: String,
}

impl Address {
    fn of(config: &WebhookClientConfig) -> Result<Self, String> {
        if let Some(service) = &config.service {
            let host = format!("{}.{}.svc", service.name, service.namespace);
            let port = service.port.and_then(|port| u16::try_from(port).ok()).unwrap_or(443);
            let path = service.path.clone().unwrap_or_default();
            return Ok(Self { host, port, path: format!("/{}", path.trim_start_matches('/')) });
        }
        let url = config.url.as_deref().ok_or("webhook configuration must have either service or URL")?;
        let uri: Uri = url.parse().map_err(|error| format!("Unparsable URL: {error}"))?;
        let host = uri.host().ok_or("Unparsable URL: it names no host")?.trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port: uri.port_u16().unwrap_or(443), path: uri.path().to_owned() })
    }
}

impl Client {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, ..Self::default() }
    }

    /// Posts a review and returns the response. Errors read as upstream's.
    pub(crate) async fn post(
        &self,
        egress: &Egress,
        config: &WebhookClientConfig,
        timeout: Duration,
        body: &Value,
    ) -> Result<Value, String> {
        let address = Address::of(config)?;
        let path = format!("{}?timeout={}s", address.path, timeout.as_secs());
        let authority = match (&config.service, address.host.contains(':')) {
            (None, false) if address.port == 443 => address.host.clone(),
            (_, true) => format!("[{}]:{}", address.host, address.port),
            _ => format!("{}:{}", address.host, address.port),
        };
        let body = Bytes::from(body.to_string());
        let span = telemetry::Span::client("HTTP POST");
        span.set("url.full", format_args!("https://{authority}{path}"));
        let credential = self.credentials.of(&address.host, address.port);
        let request = || {
            let mut request = Request::post(format!("https://{authority}{path}"))
                .header(header::HOST, &authority)
                .header(header::CONTENT_TYPE, "application/json")
                .header(header::ACCEPT, "application/json, */*")
                .header(header::USER_AGENT, "kube-apiserver-admission")
                .body(Full::from(body.clone()))
                .map_err(CallError::other)?;
            if let Some(value) = &credential.authorization {
                request.headers_mut().insert(
                    header::AUTHORIZATION,
                    http::HeaderValue::from_str(value).map_err(CallError::other)?,
                );
            }
            span.inject(request.headers_mut());
            Ok(request)
        };
        let exchange = self.exchange(egress, config, &address, request);
        // The wait for a thread must not count as the webhook's time: a timeout may mean that it is ignored.
        let result = offload::io(tokio::time::timeout(timeout, exchange)).await;
        let result = result.unwrap_or(Err(CallError::Timeout)).map_err(|error| error_chain(&error));
        let (code, text) = result
            .inspect_err(|error| span.fail(error))
            .map_err(|why| format!("failed to call webhook: Post \"https://{authority}{path}\": {why}"))?;
        span.set_status_code(code.as_u16());
        offload::charge(text.len()).await;
        if !code.is_success() {
            return Err(format!("failed to call webhook: {}", describe_failure(code.as_u16(), &text)));
        }
        serde_json::from_slice(&text).map_err(|error| format!("failed to call webhook: {error}"))
    }

    async fn exchange(
        &self,
        egress: &Egress,
        config: &WebhookClientConfig,
        address: &Address,
        request: impl Fn() -> Result<Request<Full<Bytes>>, CallError>,
    ) -> Result<(http::StatusCode, Bytes), CallError> {
        let ca = config.ca_bundle.as_ref().map(|ca| ca.0.clone()).unwrap_or_default();
        let endpoint = match config.service.as_ref().filter(|_| egress.balances_webhooks) {
            Some(service) => {
                Some(resolve_service(egress, service, address.port).await.map_err(CallError::Service)?)
            }
            None => None,
        };
        let key = (format!("{}:{}", address.host, address.port), ca, endpoint);

        // A pooled connection may have closed; a new one is tried then.
        let mut pooled = self.take(&key, Instant::now());
        let response = match &mut pooled {
            Some(sender) => sender.send_request(request()?).await.ok(),
            None => None,
        };
        let (mut sender, response) = match (pooled, response) {
            (Some(sender), Some(response)) => (sender, response),
            _ => {
                let credential = self.credentials.of(&address.host, address.port);
                let mut sender = connect(egress, config, address, &key, credential.identity.as_ref()).await?;
                if let Sender::Http2(shared) = &sender {
                    self.idle
                        .lock()
                        .insert(key.clone(), vec![(Sender::Http2(shared.clone()), Instant::now())]);
                }
                let response = sender.send_request(request()?).await.map_err(CallError::other)?;
                (sender, response)
            }
        };
        let code = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(CallError::other)?.to_bytes();
        if let Sender::Http1(exclusive) = &mut sender
            && exclusive.ready().await.is_ok()
        {
            self.idle.lock().entry(key).or_default().push((sender, Instant::now()));
        }
        Ok((code, body))
    }

    fn take(&self, key: &Key, now: Instant) -> Option<Sender> {
        let mut idle = self.idle.lock();
        // Nothing else ends a connection to a pod that has vanished, or one for a CA bundle that was replaced.
        idle.retain(|_, senders| {
            senders.retain(|(sender, used)| !sender.is_closed() && now.duration_since(*used) < IDLE_TIMEOUT);
            !senders.is_empty()
        });

        let senders = idle.get_mut(key)?;
        match senders.last_mut()? {
            (Sender::Http1(_), _) => senders.pop().map(|(sender, _)| sender),
            (Sender::Http2(shared), used) => {
                *used = now;
                Some(Sender::Http2(shared.clone()))
            }
        }
    }
}

/// The message that client-go gives an error response, and that users search for.
fn describe_failure(code: u16, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_ERROR_BYTES)]);
    let text = text.trim();
    let message = match code {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 | 406 | 415 if !text.is_empty() => text,
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => &format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        _ => &format!("the server responded with the status code {code} but did not return more information"),
    };
    message.to_owned()
}

async fn connect(
    egress: &Egress,
    config: &WebhookClientConfig,
    address: &Address,
    (_, ca, endpoint): &Key,
    identity: Option<&tls::Identity>,
) -> Result<Sender, CallError> {
    let ((host, port), proxy) = match (endpoint, &config.service) {
        (Some(endpoint), _) => (endpoint.clone(), Proxy::Direct),
        (None, Some(service)) => {
            let resolved = resolve_service(egress, service, address.port).await;
            (resolved.map_err(CallError::Service)?, Proxy::Direct)
        }
        (None, None) => ((address.host.clone(), address.port), Proxy::Environment),
    };
    let stream = dial(&host, port, &address.host, ca, identity, proxy).await?;

    // A connection's task ends with the sender, which also gets its errors. It outlives the drain: a call that was cut
    // would fail its request, or skip a webhook with `failurePolicy: Ignore`.
    if stream.connected().is_negotiated_h2() {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
        let (sender, connection) = builder.handshake(stream).await.map_err(CallError::other)?;
        tokio::spawn(connection);
        return Ok(Sender::Http2(sender));
    }
    let (sender, connection) = http1::handshake(stream).await.map_err(CallError::other)?;
    tokio::spawn(connection);
    Ok(Sender::Http1(sender))
}

/// Opens a TLS connection. The server's certificate must be for `name`.
async fn dial(
    host: &str,
    port: u16,
    name: &str,
    ca: &[u8],
    identity: Option<&tls::Identity>,
    proxy: Proxy,
) -> Result<impl Connection + Read + Write + Unpin + use<>, CallError> {
    let server_name = Some(ServerName::try_from(name.to_owned()).map_err(CallError::other)?);
    let identity = identity.map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
    let tls = tls::client(ca, identity).map_err(CallError::other)?;
    // Elsewhere, concurrent calls need connections of their own to spread over a webhook's replicas.
    let is_local =
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let http2_keep_alive = is_local.then_some((PING_INTERVAL, PING_TIMEOUT));
    let connector =
        https::connector(tls, https::Options { server_name, proxy, http2_keep_alive, ..Default::default() });
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let uri = format!("https://{address}").parse().map_err(CallError::other)?;
    connector.oneshot(uri).await.map_err(|error| dial_error(host, address, error))
}

/// Names the stage at which the connector failed.
fn dial_error(host: &str, address: String, error: Source) -> CallError {
    // A TLS failure is an I/O error, with rustls's error two levels down.
    if let Some(tls) = error.downcast_ref::<io::Error>() {
        let inner =
            tls.get_ref().and_then(|inner| inner.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
        return match inner {
            Some(rustls::Error::InvalidCertificate(_)) => CallError::Certificate(error),
            _ => CallError::Handshake(error),
        };
    }
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        // hyper's error has no accessor for its stage.
        Some(cause) if error.to_string() == "dns error" => CallError::Dns(host.to_owned(), cause.to_string()),
        Some(cause) if cause.kind() == ErrorKind::ConnectionRefused => CallError::Refused(address),
        _ => CallError::Connect(address, error),
    }
}

/// Resolves a Service's port to its external name, one of its endpoints or its cluster IP.
async fn resolve_service(
    egress: &Egress,
    ServiceReference { namespace, name, .. }: &ServiceReference,
    port: u16,
) -> Result<(String, u16), String> {
    let cache = egress.caches.of("", "services").await.map_err(|error| error.to_string())?;
    let service = cache.get(namespace, name).and_then(|object| object.typed::<Service>());
    let spec = service.as_ref().and_then(|service| service.spec.as_ref());
    let spec = spec.ok_or_else(|| format!("service {name:?} not found"))?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return Ok((spec.external_name.clone().unwrap_or_default(), port));
    }
    if !spec.ports.iter().flatten().any(|own| own.port == i32::from(port)) {
        return Err(format!("no service port {port} found for service {name:?}"));
    }
    if egress.balances_webhooks {
        let endpoint =
            endpoints::pick(&egress.caches, namespace, name, &port.to_string(), Eligible::Any).await;
        return endpoint.map_err(|error| error.to_string());
    }
    match spec.cluster_ip.as_deref() {
        None | Some("" | "None") => Err("cannot route to service with ClusterIP \"None\"".to_owned()),
        Some(address) => Ok((address.to_owned(), port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_dial_names_its_stage() {
        let ca = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
        let error = async |host: &str, port: u16| {
            error_chain(&dial(host, port, "a", ca.as_bytes(), None, Proxy::Direct).await.err().unwrap())
        };
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        // A name with an empty label fails before any query is sent.
        assert!(error("a..invalid", port).await.starts_with("dial tcp: lookup a..invalid: "));
        assert_eq!(
            error("127.0.0.1", port).await,
            format!("dial tcp 127.0.0.1:{port}: connect: connection refused")
        );
        let listener = socket.listen(1).unwrap();
        let (message, ()) = tokio::join!(error("127.0.0.1", port), async { drop(listener.accept().await) });
        assert!(message.starts_with("tls: handshake failed: "), "{message}");
        let other = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let config = process::tls::server_config(
            other.cert.pem().as_bytes(),
            other.signing_key.serialize_pem().as_bytes(),
            None,
        );
        let acceptor = tokio_rustls::TlsAcceptor::from(config.unwrap());
        let serve = async { drop(acceptor.accept(listener.accept().await.unwrap().0).await) };
        let (message, ()) = tokio::join!(error("127.0.0.1", port), serve);
        assert!(message.starts_with("tls: failed to verify certificate: "), "{message}");
    }

    #[test]
    fn error_responses_read_as_in_client_go() {
        for (code, expected) in [
            (403, "no"),
            (422, "the server rejected our request due to an error in our request"),
            (500, r#"an error on the server ("no") has prevented the request from succeeding"#),
        ] {
            assert_eq!(describe_failure(code, b"no\n"), expected);
        }
    }

    #[tokio::test]
    async fn a_connection_that_no_call_uses_leaves_the_pool() {
        let (near, _far) = tokio::io::duplex(64);
        let (sender, _connection) = http1::handshake(hyper_util::rt::TokioIo::new(near)).await.unwrap();
        let key = |host: &str| (host.to_owned(), Vec::new(), None);
        let client = Client::default();
        let now = Instant::now();
        client.idle.lock().insert(key("gone"), vec![(Sender::Http1(sender), now)]);

        for (elapsed, expected) in [(IDLE_TIMEOUT / 2, 1), (IDLE_TIMEOUT, 0)] {
            assert!(client.take(&key("other"), now + elapsed).is_none());
            assert_eq!(client.idle.lock().len(), expected);
        }
    }
}
