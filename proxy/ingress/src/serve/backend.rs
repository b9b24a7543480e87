//! Sends a request to an upstream, and to further endpoints as long as that is safe.

use std::error::Error as _;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use http::header::{HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri, Version};
use hyper::body::{Body, Incoming};
use tokio::time::Instant;
use tracing::debug;

use super::alarm::Alarm;
use super::failure::Failure;
use super::pool::{Lease, Pool};
use super::upload::{RequestBody, Upload};
use crate::table::{Protocol, Timeouts, Upstream};

/// Attempts for one request.
const MAX_ATTEMPTS: u8 = 8;
/// Of those, attempts after one that a backend may have processed: a request that crashes it crashes few.
const MAX_REPEATS: u8 = 2;

/// A request on its way to an upstream.
pub(super) struct Call<'a> {
    pub(super) pool: &'a Pool,
    pub(super) upstream: &'a Upstream,
    pub(super) request: &'a Parts,
    pub(super) upload: Upload,
    pub(super) started: Instant,
    pub(super) timeouts: Timeouts,
    /// How long the backend may keep us waiting for the response's headers.
    pub(super) patience: Option<Duration>,
}

/// How far a call has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    pub(super) count: u8,
    pub(super) endpoint: Option<SocketAddr>,
}

/// The beginning of a backend's response.
pub(super) struct Reply {
    pub(super) response: Response<Incoming>,
    pub(super) lease: Lease,
    /// For its end.
    pub(super) deadline: Option<Instant>,
}

/// Why an attempt gave no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Miss {
    /// No connection could be opened.
    Unreachable,
    /// The connection failed.
    Failed { may_be_processed: bool, was_reused: bool },
    /// Another attempt would not help.
    Final(Failure),
}

impl Call<'_> {
    pub(super) async fn send(&self, attempts: &mut Attempts) -> Result<Reply, Failure> {
        let (mut excluded, mut repeats, mut may_reuse) = (Vec::new(), 0, true);
        let mut failure = Failure::NoEndpoints;
        while attempts.count < MAX_ATTEMPTS {
            let Some(endpoint) = self.pool.pick(self.upstream, &excluded) else { break };
            let Some(body) = self.upload.attempt() else { break };
            let begun = if attempts.count == 0 { self.started } else { Instant::now() };
            *attempts = Attempts { count: attempts.count + 1, endpoint: Some(endpoint) };
            let deadline = self.deadline(begun);
            let (mut attempt, mut alarm) = (pin!(self.attempt(endpoint, body, may_reuse)), Alarm::default());
            let outcome = poll_fn(|context| match attempt.as_mut().poll(context) {
                Poll::Pending => match deadline.or_else(|| self.end_of_patience(begun)) {
                    Some(at) => alarm.poll(context, at).map(|()| Err(Miss::Final(Failure::BackendTimeout))),
                    None => Poll::Pending,
                },
                ready => ready,
            });
            match outcome.await {
                Ok((response, lease)) => {
                    self.upload.commit();
                    return Ok(Reply { response, lease, deadline });
                }
                Err(Miss::Final(failure)) => return Err(failure),
                Err(Miss::Unreachable) => {
                    failure = Failure::Unreachable;
                    excluded.push(endpoint);
                }
                Err(Miss::Failed { may_be_processed, was_reused }) => {
                    failure = Failure::BackendFailed;
                    repeats += u8::from(may_be_processed);
                    if may_be_processed && (!self.is_repeatable() || repeats > MAX_REPEATS) {
                        break;
                    }
                    // A stale connection says nothing of its endpoint, but the pool's others may be stale too.
                    may_reuse = false;
                    excluded.extend((!was_reused).then_some(endpoint));
                }
            }
        }
        Err(failure)
    }

    fn is_repeatable(&self) -> bool {
        self.request.method.is_idempotent() && self.upload.is_empty()
    }

    fn deadline(&self, attempt_begun: Instant) -> Option<Instant> {
        let after = |start: Instant, limit: Option<Duration>| {
            start.checked_add(limit.filter(|limit| !limit.is_zero())?)
        };
        let Timeouts { request, backend_request } = self.timeouts;
        [after(self.started, request), after(attempt_begun, backend_request)].into_iter().flatten().min()
    }

    fn end_of_patience(&self, attempt_begun: Instant) -> Option<Instant> {
        self.patience.map(|patience| self.upload.backend_due_since().unwrap_or(attempt_begun) + patience)
    }

    async fn attempt(
        &self,
        endpoint: SocketAddr,
        body: RequestBody,
        may_reuse: bool,
    ) -> Result<(Response<Incoming>, Lease), Miss> {
        let leased = match self.upstream.protocol() {
            Protocol::H2c => Box::pin(self.pool.multiplex(endpoint)).await,
            Protocol::Http1 => {
                match may_reuse.then(|| self.pool.reuse(endpoint, !self.is_repeatable())).flatten() {
                    Some(lease) => Ok((lease, true)),
                    None => Box::pin(self.pool.open(endpoint)).await.map(|lease| (lease, false)),
                }
            }
        };
        let (mut lease, was_reused) = leased.map_err(|error| {
            debug!(upstream = self.upstream.name(), %endpoint, %error, "cannot connect");
            Miss::Unreachable
        })?;
        let sent = match &mut lease {
            Lease::Http1(connection) => {
                connection.sender.try_send_request(self.outgoing(endpoint, body)?).await
            }
            Lease::Http2 { sender, .. } => sender.try_send_request(self.outgoing(endpoint, body)?).await,
        };
        sent.map(|response| (response, lease)).map_err(|error| {
            debug!(upstream = self.upstream.name(), %endpoint, error = ?error.error(), "no response");
            let may_be_processed = error.message().is_none() && !is_refusal(error.error());
            self.upload.failure().map_or(Miss::Failed { may_be_processed, was_reused }, Miss::Final)
        })
    }

    fn outgoing(&self, endpoint: SocketAddr, body: RequestBody) -> Result<Request<RequestBody>, Miss> {
        const INVALID: Miss = Miss::Final(Failure::InvalidFilter);
        let (mut headers, mut uri) = (self.request.headers.clone(), self.request.uri.clone());
        if !headers.contains_key(HOST) {
            headers.insert(HOST, HeaderValue::try_from(endpoint.to_string()).map_err(|_| INVALID)?);
        }
        let mut version = Version::HTTP_11;
        if self.upstream.protocol() == Protocol::H2c {
            let mut parts = uri.into_parts();
            parts.scheme = Some(Scheme::HTTP);
            parts.authority = headers.remove(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
            (uri, version) = (Uri::from_parts(parts).map_err(|_| INVALID)?, Version::HTTP_2);
        } else if body.size_hint().exact().is_none() {
            // Left to itself, hyper would drop such a body from a GET.
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let mut request = Request::new(body);
        *request.method_mut() = self.request.method.clone();
        (*request.uri_mut(), *request.version_mut(), *request.headers_mut()) = (uri, version, headers);
        Ok(request)
    }
}

/// Whether an HTTP/2 backend said that it did not process the stream (RFC 9113, section 8.7).
fn is_refusal(error: &hyper::Error) -> bool {
    let Some(error) = error.source().and_then(|source| source.downcast_ref::<h2::Error>()) else {
        return false;
    };
    let unprocessed = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(unprocessed)
}
