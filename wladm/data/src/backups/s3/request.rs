//! Signs and sends one S3 request, with retries. Errors never hold the presigned URL.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::header::CONTENT_LENGTH;
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper_util::client::proxy::matcher::Matcher;
use jiff::Timestamp;
use process::https::{self, Options, Proxy};
use process::{Backoff, tls};
use rusty_s3::{Credentials, Map, Method};
use tokio::time::{Instant, sleep};
use wladm_host::config::{HttpProxy, S3Config};

use super::response::{ErrorKind, Rejection};
use super::{PART_BYTES, warn};

/// The attempts of [`Retry::Briefly`], which span 8 s.
const MAX_ATTEMPTS: u32 = 6;
const MAX_OUTAGE: Duration = Duration::from_mins(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// A download only receives, so without probes it would not notice that a router has dropped its connection.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request doubles each time it passes, since the link may only be slow. The first is enough for a
/// part at 28 kB/s, and the last at 7 kB/s.
const REQUEST_TIMEOUTS: Backoff = Backoff::new(Duration::from_mins(5), Duration::from_mins(20));
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);

/// The credentials and the connection pool for one bucket.
pub(super) struct Transport {
    pub bucket: rusty_s3::Bucket,
    credentials: Credentials,
    client: https::Client,
    endpoint: String,
}

/// An unsigned request. rusty-s3's actions are not used, as they send `?uploads=1` where the stores document no value.
pub(super) struct Operation<'a> {
    method: Method,
    key: &'a str,
    pub query: Map<'a>,
    pub headers: Map<'a>,
    pub body: Bytes,
}

/// How long transient errors are retried.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Retry {
    /// For seconds, so that a wrong endpoint is reported soon.
    Briefly,
    /// For [`MAX_OUTAGE`], where giving up would discard a transfer.
    ThroughOutage,
}

impl<'a> Operation<'a> {
    /// An empty `key` addresses the bucket.
    pub(super) fn new(method: Method, key: &'a str) -> Self {
        Self { method, key, query: Map::new(), headers: Map::new(), body: Bytes::new() }
    }
}

impl Transport {
    pub(super) fn new(
        config: &S3Config,
        credentials: Credentials,
        proxy: Option<&HttpProxy>,
    ) -> Result<Self> {
        let bucket = config.bucket()?;
        let uri: Uri = bucket.base_url().as_str().parse()?;
        let tls = match uri.scheme_str() {
            Some("https") => {
                tls::trusting_client_config(config.ca.as_deref().unwrap_or_default().as_bytes(), None)?
            }
            _ => tls::plain_client_config()?,
        };
        let proxy = proxy.map_or(Proxy::Environment, |proxy| choose_proxy(proxy, &uri));
        let options = Options {
            dial_timeout: Some(DIAL_TIMEOUT),
            tcp_keep_alive: Some(KEEP_ALIVE),
            proxy,
            ..Options::default()
        };
        Ok(Self {
            bucket,
            credentials,
            client: https::client(tls, options),
            endpoint: config.endpoint.clone(),
        })
    }

    /// Returns a successful response. Redirects are not followed.
    pub(super) async fn send(&self, operation: &Operation<'_>, retry: Retry) -> Result<Response<Bytes>> {
        let attempt = |timeout| async move {
            self.exchange(operation, timeout).await.with_context(|| self.endpoint.clone())
        };
        retry.run(attempt).await
    }

    async fn exchange(&self, operation: &Operation<'_>, timeout: Duration) -> Result<Response<Bytes>> {
        let request = self.sign(operation)?;
        let response = https::send(&self.client, request, |_| true, PART_BYTES as usize, timeout).await?;
        let text = || String::from_utf8_lossy(response.body());
        // CompleteMultipartUpload can fail after it has sent the status 200.
        if response.status().is_success() && !(operation.method == Method::Post && text().contains("<Error"))
        {
            return Ok(response);
        }
        Err(anyhow!(Rejection::new(response.status(), &text())))
    }

    fn sign(&self, operation: &Operation<'_>) -> Result<Request<Full<Bytes>>> {
        let Operation { method, key, query, headers, body } = operation;
        let url = rusty_s3::signing::sign(
            &Timestamp::now(),
            *method,
            self.bucket.object_url(key),
            self.credentials.key(),
            self.credentials.secret(),
            self.credentials.token(),
            self.bucket.region(),
            SIGNATURE_LIFETIME.as_secs(),
            query.iter(),
            headers.iter(),
        );
        let mut request = Request::builder().method(method.to_str()).uri(url.as_str());
        for (name, value) in headers.iter() {
            request = request.header(name, value);
        }
        if matches!(method, Method::Post | Method::Put) {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        Ok(request.body(Full::new(body.clone()))?)
    }
}

impl Retry {
    /// Calls `attempt` with its timeout, until it succeeds or fails for good.
    pub(super) async fn run<T, F: Future<Output = Result<T>>>(
        self,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T> {
        let mut failures = 0;
        let mut first_failure = None;
        let mut timeout = REQUEST_TIMEOUTS.initial;
        loop {
            let error = match attempt(timeout).await {
                Err(error) if ErrorKind::of(&error) == ErrorKind::Transient => error,
                result => return result,
            };
            failures += 1;
            let outage = first_failure.get_or_insert_with(Instant::now).elapsed();
            if outage >= MAX_OUTAGE || (self == Self::Briefly && failures == MAX_ATTEMPTS) {
                return Err(error);
            }
            if failures == MAX_ATTEMPTS {
                warn(&format!("{error:#}; retrying for up to {} minutes", MAX_OUTAGE.as_secs() / 60));
            }
            if matches!(error.downcast_ref(), Some(https::Error::Timeout { was_connected: true, .. })) {
                timeout = REQUEST_TIMEOUTS.next(timeout);
            }
            sleep(BACKOFF.delay(failures)).await;
        }
    }
}

fn choose_proxy(proxy: &HttpProxy, endpoint: &Uri) -> Proxy {
    let url = if endpoint.scheme_str() == Some("https") { &proxy.https } else { &proxy.http };
    let direct = format!("localhost,127.0.0.0/8,::1,{}", proxy.no_proxy.join(",").replace("*.", "."));
    let applies = |url: &String| {
        Matcher::builder().all(url.clone()).no(direct).build_lossy().intercept(endpoint).is_some()
    };
    url.clone().filter(applies).map_or(Proxy::Direct, Proxy::Url)
}
