//! Sends requests with the user's credentials, and renews those that expire (client-go's `transport`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::Error;
use client::rest::Http;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use jiff::Timestamp;
use tokio::sync::Mutex;

use super::connector;
use super::oidc;
use super::plugin;
use super::settings::Settings;
use super::warnings::Warnings;
use crate::klog;

const USER_AGENT: &str = concat!("wlctl/", env!("CARGO_PKG_VERSION"));
/// How many bytes of a request body `-v=8` logs.
const LOGGED_BYTES: usize = 1024;

pub(super) struct Transport {
    settings: Settings,
    timeout: Option<Duration>,
    verbosity: u8,
    /// Locked while a plugin runs, so that concurrent requests share one login.
    connection: Mutex<Option<Arc<Connection>>>,
    oidc: Option<Mutex<oidc::Provider>>,
    pub(super) warnings: Warnings,
}

/// A connection pool and the credential that it uses.
struct Connection {
    http: process::https::Client,
    /// Set if a plugin or an auth provider issued the credential.
    issued: Option<plugin::Credential>,
    was_accepted: AtomicBool,
    was_rejected: AtomicBool,
}

impl Connection {
    fn is_valid(&self) -> bool {
        let Some(issued) = &self.issued else { return true };
        !self.was_rejected.load(Ordering::Relaxed)
            && issued.expiry.is_none_or(|expiry| Timestamp::now() < expiry)
    }
}

impl Transport {
    pub(super) fn new(settings: Settings, timeout: Option<Duration>, verbosity: u8) -> Self {
        let oidc = oidc::Provider::new(&settings).map(Mutex::new);
        Self {
            settings,
            oidc,
            timeout,
            verbosity,
            connection: Mutex::default(),
            warnings: Warnings::default(),
        }
    }

    async fn connection(&self) -> Result<Arc<Connection>> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| connection.is_valid()) {
            return Ok(connection.clone());
        }
        let settings = &self.settings;
        ensure!(
            !settings.server.is_empty(),
            "no server is configured: pass --kubeconfig, set KUBECONFIG, or choose a context with `wlctl config use-context`{}",
            node_hint()
        );
        let server: Uri = settings
            .server
            .parse()
            .with_context(|| format!("server {:?} is not a valid URL", settings.server))?;
        let identity = settings.resolved.identity()?;
        let issued = match &self.oidc {
            _ if settings.authorization()?.is_some() => None,
            Some(provider) => Some(provider.lock().await.credential().await.context("oidc auth provider")?),
            None if identity.is_some() || settings.resolved.user["exec"].is_null() => None,
            None => {
                plugin::validate(settings)?;
                Some(plugin::run(settings).await.context("getting credentials")?)
            }
        };
        let identity = issued.as_ref().and_then(|issued| issued.identity.as_ref()).or(identity.as_ref());
        let http = match current
            .as_ref()
            .filter(|old| identity.is_none() && old.issued.iter().all(|old| old.identity.is_none()))
        {
            Some(old) => old.http.clone(),
            None => {
                connector::client(&server, &settings.cluster, settings.resolved.ca()?.as_deref(), identity)?
            }
        };
        let connection = Connection { http, issued, was_accepted: false.into(), was_rejected: false.into() };
        Ok(current.insert(Arc::new(connection)).clone())
    }

    fn prepare(
        &self,
        mut request: Request<Full<Bytes>>,
        connection: &Connection,
    ) -> Result<Request<Full<Bytes>>> {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = format!("{}{path}", self.settings.server).parse()?;
        let headers = request.headers_mut();
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        if !self.settings.impersonation.is_empty() {
            // Clients of `wlctl proxy --as` must not add groups to that identity.
            let from_client: Vec<_> =
                headers.keys().filter(|name| name.as_str().starts_with("impersonate-")).cloned().collect();
            from_client.into_iter().for_each(|name| drop(headers.remove(name)));
            headers.extend(self.settings.impersonation.clone());
        }
        let authorization = match &connection.issued {
            Some(issued) => issued.token.as_ref().map(|token| format!("Bearer {token}")),
            None => self.settings.authorization()?,
        };
        if let Some(text) = authorization {
            let mut value = HeaderValue::try_from(text)
                .context("the token has characters that are invalid in an HTTP header")?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
        Ok(request)
    }

    /// Sends a request once. Also returns whether the response rejects a plugin credential that worked before.
    async fn attempt(&self, request: Request<Full<Bytes>>) -> Result<(Response<Incoming>, bool), Error> {
        let invalid = |error: anyhow::Error| Error::Config(format!("{error:#}"));
        let connection = self.connection().await.map_err(invalid)?;
        let request = self.prepare(request, &connection).map_err(invalid)?;
        let (line, started) = (self.log(&request).await, Instant::now());
        let limit = self.timeout.unwrap_or(Duration::MAX);
        let response = match tokio::time::timeout(limit, connection.http.request(request)).await {
            Ok(response) => {
                response.map_err(|error| Error::Unreachable(client::Cause::new(cause(&error), error)))
            }
            Err(_) => Err(Error::Unreachable(format!("no response in {limit:?} (--request-timeout)").into())),
        };
        if let Some(line) = line {
            let status =
                response.as_ref().map_or_else(ToString::to_string, |response| response.status().to_string());
            klog::info(&format!(
                "\"Response\" {line} status={status:?} milliseconds={}",
                started.elapsed().as_millis()
            ));
        }
        let response = response?;
        self.warnings.print(response.headers());
        let is_rejected = response.status() == StatusCode::UNAUTHORIZED;
        (if is_rejected { &connection.was_rejected } else { &connection.was_accepted })
            .store(true, Ordering::Relaxed);
        Ok((
            response,
            is_rejected && connection.issued.is_some() && connection.was_accepted.load(Ordering::Relaxed),
        ))
    }

    /// Logs a request according to `-v`. Returns the verb and URL for the log line of its response.
    async fn log(&self, request: &Request<Full<Bytes>>) -> Option<String> {
        let line = (self.verbosity >= 6)
            .then(|| format!("verb=\"{}\" url={:?}", request.method(), canonical_url(request.uri())))?;
        if self.verbosity >= 7 {
            klog::info(&format!("\"Request\" {line} headers={:?}", request.headers()));
        }
        let Ok(body) = request.body().clone().collect().await.map(|body| body.to_bytes());
        if self.verbosity >= 8 && !body.is_empty() {
            let start = String::from_utf8_lossy(&body[..body.len().min(LOGGED_BYTES)]);
            klog::info(&format!("\"Request Body\" body={start:?}"));
        }
        Some(line)
    }
}

impl Http for Transport {
    fn send(&self, request: Request<Full<Bytes>>) -> BoxFuture<'_, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            match self.attempt(request.clone()).await? {
                // A request that was not authenticated had no effect.
                (_, true) => Ok(self.attempt(request).await?.0),
                (response, false) => Ok(response),
            }
        })
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }
}

/// Formats a URL as Go does, with its parameters sorted by name.
fn canonical_url(uri: &Uri) -> String {
    let url = uri.to_string();
    let (base, query) = url.split_once('?').unwrap_or((&url, ""));
    let mut parameters: Vec<_> = query.split('&').filter(|parameter| !parameter.is_empty()).collect();
    parameters.sort_by_key(|parameter| parameter.split('=').next());
    if parameters.is_empty() { base.to_owned() } else { format!("{base}?{}", parameters.join("&")) }
}

/// Formats a transport error's sources, without hyper's generic top-level message.
pub(super) fn cause(error: &hyper_util::client::legacy::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), process::error_chain)
}

/// Says where a kubeconfig is, if this machine is a node that wladm set up.
fn node_hint() -> &'static str {
    let has = |file| std::path::Path::new("/etc/windlass").join(file).exists();
    if has("admin.conf") {
        "\nOn this control plane, use `wlctl --kubeconfig /etc/windlass/admin.conf` as root or with sudo."
    } else if has("host.json") {
        "\nThis host has no administrator's kubeconfig: run wlctl on a control plane."
    } else {
        ""
    }
}
