//! HTTP calls to one extender, bounded in time and size.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use process::https;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

/// A response may be this much longer than twice its request, most of which it can repeat.
const MAX_EXTRA_RESPONSE_BYTES: usize = 4 << 20;

/// Why a call gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("Post {url:?}")]
    Request {
        url: String,
        #[source]
        source: https::Error,
    },
    #[error("Post {url:?}")]
    InvalidUrl {
        url: String,
        #[source]
        source: http::Error,
    },
    #[error("failed {verb} with extender at URL {url}, code {}", .code.as_u16())]
    Status { verb: String, url: String, code: StatusCode },
    #[error("extender {url:?} sent a malformed response")]
    Malformed {
        url: String,
        #[source]
        source: serde_json::Error,
    },
    /// The response's own `Error`, or what is wrong with its content.
    #[error("{0}")]
    Rejected(String),
}

impl Error {
    /// Whether the extender may have done what it was asked, or may still do it.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Request { source, .. } => match source {
                https::Error::Request(error) => !error.is_connect(),
                https::Error::Timeout { was_connected, .. } => *was_connected,
                https::Error::TooLong(_) => false,
                _ => true,
            },
            // From a proxy that gave up waiting.
            Self::Status { code, .. } => *code == StatusCode::GATEWAY_TIMEOUT,
            Self::InvalidUrl { .. } | Self::Malformed { .. } | Self::Rejected(_) => false,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// The extender's `urlPrefix`, without a trailing slash.
    pub(super) prefix: String,
    client: https::Client,
    timeout: Duration,
}

impl Endpoint {
    pub(crate) fn new(
        prefix: &str,
        tls: ClientConfig,
        server_name: Option<ServerName<'static>>,
        timeout: Duration,
    ) -> Self {
        let options = https::Options { server_name, proxy: https::Proxy::Environment, ..Default::default() };
        let client = https::client(tls, options);
        Self { prefix: prefix.trim_end_matches('/').to_owned(), client, timeout }
    }

    /// Posts JSON. The timeout covers the connection and the whole response.
    pub(super) async fn post(&self, verb: &str, body: Vec<u8>) -> Result<Bytes, Error> {
        let (url, limit) = (format!("{}/{verb}", self.prefix), MAX_EXTRA_RESPONSE_BYTES + 2 * body.len());
        let request = Request::post(&url).header(header::CONTENT_TYPE, "application/json");
        let request = request
            .body(Full::from(body))
            .map_err(|source| Error::InvalidUrl { url: url.clone(), source })?;
        match https::send(&self.client, request, |code| *code == StatusCode::OK, limit, self.timeout).await {
            Ok(response) => Ok(response.into_body()),
            Err(https::Error::Status(code)) => Err(Error::Status { verb: verb.to_owned(), url, code }),
            Err(source) => Err(Error::Request { url, source }),
        }
    }

    pub(super) fn malformed(&self, source: serde_json::Error) -> Error {
        Error::Malformed { url: self.prefix.clone(), source }
    }
}
