//! A response's body on its way to the client.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Instant;

use super::exchange::Exchange;
use super::failure::Failure;
use super::gzip::Gzip;
use super::streams;
use super::timer::LazyTimer;

/// The source of a response body.
#[derive(Debug)]
pub(super) enum Content {
    /// Text from the proxy itself; empty once sent.
    Text(Bytes),
    /// A backend's body, which must end by the deadline.
    Backend(Incoming, Option<Instant>, Option<Box<Gzip>>),
}

/// A response without a body.
pub(super) fn empty(status: StatusCode) -> Response<Content> {
    let mut response = Response::new(Content::Text(Bytes::new()));
    *response.status_mut() = status;
    response
}

pub(super) fn redirect(status: StatusCode, location: HeaderValue) -> Response<Content> {
    let mut response = empty(status);
    response.headers_mut().insert(LOCATION, location);
    response
}

/// Why a response was cut short. The client sees a closed connection or a reset stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the backend aborted the response")]
    Backend(#[source] hyper::Error),
    #[error("the route's timeout expired")]
    Timeout,
}

/// The body, whose end is the end of its exchange.
#[derive(Debug)]
pub(super) struct ResponseBody {
    content: Content,
    timer: LazyTimer,
    exchange: Box<Exchange>,
}

impl ResponseBody {
    pub(super) fn new(content: Content, exchange: Box<Exchange>) -> Self {
        Self { content, timer: LazyTimer::default(), exchange }
    }

    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.content {
            Content::Text(text) => {
                Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text)))))
            }
            Content::Backend(incoming, deadline, gzip) => {
                if deadline.is_some_and(|deadline| self.timer.poll(context, deadline).is_ready()) {
                    return Poll::Ready(Some(Err(Error::Timeout)));
                }
                let mut source = || Pin::new(&mut *incoming).poll_frame(context).map_err(Error::Backend);
                match gzip {
                    Some(gzip) => gzip.poll_frame(source),
                    None => source(),
                }
            }
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let polled = self.next(context);
        streams::body_polled(polled.is_ready());
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                self.exchange.bytes += frame.data_ref().map_or(0, Bytes::len) as u64
            }
            Poll::Ready(Some(Err(Error::Backend(_)))) => self.exchange.failure = Some(Failure::BackendFailed),
            Poll::Ready(Some(Err(Error::Timeout))) => self.exchange.failure = Some(Failure::BackendTimeout),
            Poll::Ready(None) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Text(text) => text.is_empty(),
            Content::Backend(incoming, _, gzip) => gzip.is_none() && incoming.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Text(text) => SizeHint::with_exact(text.len() as u64),
            Content::Backend(incoming, _, None) => incoming.size_hint(),
            Content::Backend(..) => SizeHint::default(),
        }
    }
}
