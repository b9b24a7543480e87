//! The Kubernetes REST protocol, as client-go's `RESTClient`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use process::{Reloading, https};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::request_metrics::RequestMetrics;
use crate::resend::resend;
use crate::retry::{Effect, retry};
pub use crate::target::escape;
use crate::transport::Write;
use crate::{
    Config, Credentials, Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, View, WriteOptions,
};

/// The deadline of every call but a watch.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// While calls or watches are open, a silent connection is probed this often, and given up after
/// `KEEP_ALIVE_TIMEOUT`: else a watch would wait for ever for a server that was cut off. It is longer than a
/// kubelet's heartbeat interval, or each heartbeat would come with a ping.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(11);
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest line of a watch response.
const MAX_EVENT_BYTES: usize = 64 << 20;

/// HTTP to the API server, with our credentials.
#[derive(Clone, Debug)]
pub struct Rest(pub(crate) Reloading<Arc<Pools>>);

/// Replaces the built-in connection pools and credentials; see [`crate::Client::with_http`].
pub trait Http: Send + Sync + 'static {
    /// Sends a request whose URI is a path with its query. It may ask for an `Upgrade`.
    fn send(&self, request: Request<Full<Bytes>>) -> BoxFuture<'_, Result<Response<Incoming>, Error>>;

    /// How long a call that reads its whole response may take; `None` for no limit.
    fn timeout(&self) -> Option<Duration>;
}

/// The connections made with one configuration.
#[derive(Clone)]
pub(crate) struct Pools {
    http: https::Client,
    /// The pool for requests that take over their connection: HTTP/2 has no `Upgrade`.
    upgrades: https::Client,
    server: String,
    credentials: Credentials,
    user_agent: HeaderValue,
    metrics: RequestMetrics,
    custom: Option<Arc<dyn Http>>,
}

impl Pools {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        Self::through(config, &https::Proxy::Direct)
    }

    pub(crate) fn through(config: &Config, proxy: &https::Proxy) -> Result<Self, Error> {
        let identity =
            config.credentials.certificate.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
        let client = |http2: bool| -> Result<_, Error> {
            let tls = if config.server.starts_with("https:") {
                process::tls::client_config(&config.ca, identity)
            } else {
                process::tls::plain_client_config()
            };
            let tls = tls
                .map_err(|error| Error::Config(format!("cannot use TLS with {}: {error}", config.server)))?;
            let options = https::Options {
                connect_timeout: Some(CONNECT_TIMEOUT),
                http2_keep_alive: http2.then_some((KEEP_ALIVE, KEEP_ALIVE_TIMEOUT)),
                proxy: proxy.clone(),
                ..Default::default()
            };
            Ok(https::client(tls, options))
        };
        Ok(Self {
            http: client(true)?,
            upgrades: client(false)?,
            server: config.server.trim_end_matches('/').to_owned(),
            credentials: config.credentials.clone(),
            metrics: RequestMetrics::new(&config.server),
            custom: None,
            user_agent: HeaderValue::from_str(&config.user_agent)
                .map_err(|_| Error::Config(format!("{:?} cannot be a user agent", config.user_agent)))?,
        })
    }

    pub(crate) fn with_credentials(&self, credentials: Credentials) -> Self {
        Self { credentials, ..self.clone() }
    }

    async fn send(
        &self,
        pool: &https::Client,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, Error> {
        if let Some(custom) = &self.custom {
            return custom.send(request).await;
        }
        let (method, started) = (request.method().clone(), Instant::now());
        let request = self.prepare(request)?;
        let response = resend(|| pool.request(request.clone())).await;
        let code = response.as_ref().ok().map(|response| response.status().as_u16());
        self.metrics.observe(method.as_str(), started, code);
        response.map_err(Error::unreachable)
    }

    fn prepare(&self, mut request: Request<Full<Bytes>>) -> Result<Request<Full<Bytes>>, Error> {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = format!("{}{path}", self.server);
        *request.uri_mut() =
            uri.parse().map_err(|error| Error::Config(format!("{uri} is no URL: {error}")))?;
        request.headers_mut().insert(header::USER_AGENT, self.user_agent.clone());
        if let Some(value) = self.credentials.authorization()? {
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
        Ok(request)
    }
}

impl Rest {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        Ok(Self(Arc::new(Pools::new(config)?).into()))
    }

    pub(crate) fn custom(http: Arc<dyn Http>) -> Result<Self, Error> {
        Ok(Self(Arc::new(Pools { custom: Some(http), ..Pools::new(&Config::default())? }).into()))
    }

    /// Sends a request whose URI is a path with its query, and returns the server's response,
    /// errors included. There is no time limit: the body may go on for ever.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        let pools = self.0.current();
        pools.send(&pools.http, request).await
    }

    /// Sends a request whose response is read as it comes; one that is no success becomes an error.
    pub async fn open(&self, request: Request<Full<Bytes>>) -> Result<Incoming, Error> {
        let response = self.send(request).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(rejection(response).await)
    }

    /// Sends a request that may turn its connection into something else (`Upgrade`), over HTTP/1.1.
    pub async fn upgrade(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        let pools = self.0.current();
        pools.send(&pools.upgrades, request).await
    }

    /// Reads a document that is no object, as `/version` or a discovery document.
    pub async fn document(&self, path: &str, accept: &str) -> Result<Bytes, Error> {
        retry(Effect::Read, || self.read(path, accept)).await
    }

    async fn read(&self, path: &str, accept: &str) -> Result<Bytes, Error> {
        let request = Request::builder().uri(path).header(header::ACCEPT, accept).body(Full::default());
        self.call(request.map_err(|error| Error::Config(error.to_string()))?).await
    }

    /// Sends a request and reads its whole response; one that is no success becomes an error.
    pub async fn call(&self, request: Request<Full<Bytes>>) -> Result<Bytes, Error> {
        let response = async { read_body(self.open(request).await?).await };
        let limit = self.0.current().custom.as_ref().map_or(Some(CALL_TIMEOUT), |custom| custom.timeout());
        let limit = limit.unwrap_or(Duration::MAX);
        tokio::time::timeout(limit, response).await.unwrap_or_else(|_| {
            Err(Error::Unreachable(format!("no response in {} s", limit.as_secs_f64()).into()))
        })
    }

    pub(crate) async fn get(&self, target: &Target) -> Result<Raw, Error> {
        self.read(&target.path(), "application/json").await
    }

    pub(crate) async fn list(
        &self,
        target: &Target,
        options: &ListOptions,
        view: View,
    ) -> Result<Page, Error> {
        let body =
            self.read(&format!("{}?{}", target.path(), query(options, false)), view.accept(true)).await?;
        page(&body)
    }

    pub(crate) async fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
        view: View,
        seconds: u32,
    ) -> Result<BoxStream<'static, Result<RawEvent, Error>>, Error> {
        let timeout = if seconds > 0 { format!("&timeoutSeconds={seconds}") } else { String::new() };
        let request = Request::builder()
            .uri(format!("{}?{}{timeout}", target.path(), query(options, true)))
            .header(header::ACCEPT, view.accept(false))
            .body(Full::default());
        let body = self.open(request.map_err(|error| Error::Config(error.to_string()))?).await?;
        Ok(lines(body).map(|line| event(&line?)).boxed())
    }

    pub(crate) async fn write(
        &self,
        target: &Target,
        write: Write,
        options: &WriteOptions<'_>,
    ) -> Result<Raw, Error> {
        const JSON: &str = "application/json";
        let (method, content_type, body) = match write {
            Write::Create(object) => (Method::POST, JSON, object),
            Write::Update(object) => (Method::PUT, JSON, object),
            Write::Patch(kind, patch) => (Method::PATCH, kind.content_type(), patch),
            Write::Delete(request) => (Method::DELETE, JSON, request.body()),
        };
        let request = Request::builder().method(method).uri(with_query(target, &options.query()));
        let request = request.header(header::CONTENT_TYPE, content_type).body(Full::new(body));
        self.call(request.map_err(|error| Error::Config(error.to_string()))?).await
    }
}

/// The error that a response other than the expected one stands for.
pub async fn rejection(response: Response<Incoming>) -> Error {
    let (head, body) = response.into_parts();
    read_body(body).await.map_or_else(|error| error, |body| Error::from_response(&head, &body))
}

async fn read_body(body: Incoming) -> Result<Bytes, Error> {
    let body = body.collect().await.map_err(Error::unreachable)?;
    Ok(body.to_bytes())
}

/// Splits a streamed body into its lines, without the line ends.
pub fn lines(body: Incoming) -> BoxStream<'static, Result<Bytes, Error>> {
    let state = (body, BytesMut::new(), 0);
    futures_util::stream::unfold(Some(state), |state| async {
        let (mut body, mut buffer, mut searched) = state?;
        loop {
            if let Some(end) = buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let mut line = buffer.split_to(searched + end + 1);
                line.truncate(searched + end);
                return Some((Ok(line.freeze()), Some((body, buffer, 0))));
            }
            searched = buffer.len();
            if searched > MAX_EVENT_BYTES {
                return Some((Err(Error::Protocol(format!("a line of over {MAX_EVENT_BYTES} bytes"))), None));
            }
            match body.frame().await {
                Some(Ok(frame)) => buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                Some(Err(error)) => return Some((Err(Error::unreachable(error)), None)),
                None if buffer.is_empty() => return None,
                None => return Some((Ok(buffer.freeze()), None)),
            }
        }
    })
    .boxed()
}

fn with_query(target: &Target, query: &str) -> String {
    if query.is_empty() { target.path() } else { format!("{}?{query}", target.path()) }
}

fn query(options: &ListOptions, watch: bool) -> String {
    let mut parts = Vec::new();
    if watch {
        parts.push("watch=true&allowWatchBookmarks=true".to_owned());
    }
    let limit = if options.limit > 0 { options.limit.to_string() } else { String::new() };
    for (name, value) in [
        ("labelSelector", &options.labels),
        ("fieldSelector", &options.fields),
        ("resourceVersion", &options.resource_version),
        ("limit", &limit),
        ("continue", &options.continue_token),
    ] {
        if !value.is_empty() {
            parts.push(format!("{name}={}", escape(value)));
        }
    }
    parts.join("&")
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireList<'a> {
    #[serde(borrow)]
    api_version: &'a str,
    kind: &'a str,
    #[serde(default)]
    metadata: WireListMeta,
    #[serde(borrow, default)]
    items: Option<Vec<&'a RawValue>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireListMeta {
    resource_version: String,
    #[serde(rename = "continue")]
    continue_token: String,
}

/// A list leaves kind and apiVersion out of its items; each object gets them back.
fn page(body: &Bytes) -> Result<Page, Error> {
    let list: WireList<'_> =
        serde_json::from_slice(body).map_err(|error| Error::Protocol(error.to_string()))?;
    let kind = list.kind.strip_suffix("List").unwrap_or(list.kind);
    let head = format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{}\",", list.api_version);
    let items = list.items.unwrap_or_default().into_iter().map(|item| {
        let text = item.get();
        if text.starts_with("{\"kind\":") || text.starts_with("{\"apiVersion\":") || text == "{}" {
            return Bytes::copy_from_slice(text.as_bytes());
        }
        Bytes::from(format!("{head}{}", text.get(1..).unwrap_or_default()))
    });
    Ok(Page {
        items: items.collect(),
        resource_version: list.metadata.resource_version,
        continue_token: list.metadata.continue_token,
    })
}

#[derive(Deserialize)]
struct WireEvent<'a> {
    #[serde(rename = "type", borrow)]
    kind: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

fn event(line: &Bytes) -> Result<RawEvent, Error> {
    let event: WireEvent<'_> =
        serde_json::from_slice(line).map_err(|error| Error::Protocol(error.to_string()))?;
    let object = event.object.get().as_bytes();
    let kind = match event.kind {
        "ADDED" => RawKind::Added,
        "MODIFIED" => RawKind::Modified,
        "DELETED" => RawKind::Deleted,
        "BOOKMARK" => RawKind::Bookmark,
        "ERROR" => return Err(Error::from_status_json(object)),
        other => return Err(Error::Protocol(format!("a watch event of type {other:?}"))),
    };
    Ok(RawEvent { kind, object: line.slice_ref(object) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_items_get_their_kind_back() {
        let body = r#"{"kind":"PodList","apiVersion":"v1","metadata":{"resourceVersion":"7"},"items":[{"metadata":{"name":"a"}}]}"#;
        let page = page(&Bytes::from(body)).unwrap();
        assert_eq!(page.resource_version, "7");
        assert_eq!(page.items, [Bytes::from(r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a"}}"#)]);
    }

    #[test]
    fn an_error_event_ends_a_watch_with_its_status() {
        let line =
            Bytes::from(r#"{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired"}}"#);
        assert!(event(&line).unwrap_err().is_gone());
    }
}
