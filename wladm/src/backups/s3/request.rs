//! Sends one S3 request, with retries. Errors hold neither the presigned URL nor the response's text, which may quote
//! the credentials.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper_util::client::proxy::matcher::Matcher;
use process::https::{self, Options, Proxy};
use process::{Backoff, tls};
use rusty_s3::{Method, S3Action};

use super::PART_BYTES;
use crate::config::{HttpProxy, S3Config};

const MAX_ATTEMPTS: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a part at 30 kB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(5);
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);
const MAX_CODE_BYTES: usize = 64;

/// The connection pool for one endpoint.
pub(super) struct Transport {
    client: https::Client,
    endpoint: String,
}

/// An S3 error response.
#[derive(Debug)]
pub(super) struct Rejection {
    pub status: StatusCode,
    code: String,
}

impl Transport {
    pub(super) fn new(config: &S3Config, proxy: Option<&HttpProxy>) -> Result<Self> {
        let uri: Uri = config.bucket()?.base_url().as_str().parse()?;
        let tls = match uri.scheme_str() {
            Some("https") => {
                tls::trusting_client_config(config.ca.as_deref().unwrap_or_default().as_bytes(), None)?
            }
            _ => tls::plain_client_config()?,
        };
        let proxy = proxy.map_or(Proxy::Environment, |proxy| choose_proxy(proxy, &uri));
        let options = Options { dial_timeout: Some(DIAL_TIMEOUT), proxy, ..Options::default() };
        Ok(Self { client: https::client(tls, options), endpoint: config.endpoint.clone() })
    }

    /// Returns a successful response. Redirects are not followed.
    pub(super) async fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        body: Bytes,
    ) -> Result<Response<Bytes>> {
        let mut attempt = 1;
        loop {
            let url = action.sign(SIGNATURE_LIFETIME);
            let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
            for (name, value) in action.headers_mut().iter() {
                request = request.header(name, value);
            }
            if matches!(A::METHOD, Method::Post | Method::Put) {
                request = request.header(CONTENT_LENGTH, body.len());
            }
            match self.exchange(request.body(Full::new(body.clone()))?).await {
                Err(error)
                    if attempt < MAX_ATTEMPTS && error.downcast_ref().is_none_or(Rejection::is_transient) => {
                }
                result => return result.with_context(|| self.endpoint.clone()),
            }
            tokio::time::sleep(BACKOFF.delay(attempt)).await;
            attempt += 1;
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>> {
        let is_post = request.method() == http::Method::POST;
        let response =
            https::send(&self.client, request, |_| true, PART_BYTES as usize, REQUEST_TIMEOUT).await?;
        let (status, text) = (response.status(), || String::from_utf8_lossy(response.body()));
        // CompleteMultipartUpload can fail after it has sent the status 200.
        if status.is_success() && !(is_post && text().contains("<Error")) {
            return Ok(response);
        }
        let text = text();
        let code = text.split_once("<Code>").unwrap_or_default().1.chars();
        let code = code.take_while(char::is_ascii_alphanumeric).take(MAX_CODE_BYTES).collect();
        Err(anyhow!(Rejection { status, code }))
    }
}

impl Rejection {
    fn is_transient(&self) -> bool {
        self.status.is_server_error()
            || self.status == StatusCode::TOO_MANY_REQUESTS
            || matches!(
                self.code.as_str(),
                "BadDigest" | "InternalError" | "RequestTimeout" | "ServiceUnavailable" | "SlowDown"
            )
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hint = match self.code.as_str() {
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" => ": check the credentials",
            "AccessDenied" => ": check the key's permissions and this host's clock",
            "PermanentRedirect" | "AuthorizationQueryParametersError" => {
                ": check the endpoint and the region"
            }
            "" => return write!(formatter, "{}", self.status),
            _ => "",
        };
        write!(formatter, "{} ({}){hint}", self.code, self.status)
    }
}

fn choose_proxy(proxy: &HttpProxy, endpoint: &Uri) -> Proxy {
    let url = if endpoint.scheme_str() == Some("https") { &proxy.https } else { &proxy.http };
    let direct = format!("localhost,127.0.0.0/8,::1,{}", proxy.no_proxy.join(",").replace("*.", "."));
    let applies =
        |url: &String| Matcher::builder().all(url.clone()).no(direct).build().intercept(endpoint).is_some();
    url.clone().filter(applies).map_or(Proxy::Direct, Proxy::Url)
}
