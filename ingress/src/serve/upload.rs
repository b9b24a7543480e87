//! A request's body on its way to a backend, which a later attempt can take over.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::failure::Failure;
use super::forwarded;
use super::timer::StallTimer;

/// The most body bytes buffered until the response begins, for a route's retries or HTTP/2's REFUSED_STREAM.
const MAX_REPLAY_BYTES: usize = 64 << 10;
/// The most buffered chunks, each of which holds on to a larger allocation.
const MAX_REPLAY_CHUNKS: usize = 16;
/// The largest body that is copied for a mirror.
const MAX_COPY_BYTES: usize = 256 << 10;

/// The body of a client's request, if it has one.
#[derive(Clone, Debug, Default)]
pub(super) struct Upload {
    state: Option<Arc<Mutex<State>>>,
    /// The whole body, if it does not stream.
    complete: Bytes,
}

/// The body of one attempt.
#[derive(Debug)]
pub(super) struct RequestBody {
    upload: Upload,
    attempt: usize,
    replay: VecDeque<Bytes>,
}

/// The request's body cannot be delivered in full.
#[derive(Debug, thiserror::Error)]
#[error("the request body was cut short")]
pub(super) struct Aborted;

#[derive(Debug)]
struct State {
    incoming: Incoming,
    attempt: usize,
    /// The chunks read so far; `None` once one was not buffered.
    buffered: Option<Vec<Bytes>>,
    replay_capacity: usize,
    timeout: Option<Duration>,
    stall: StallTimer,
    /// When the backend last got something; `None` while it waits for the client.
    delivered: Option<Instant>,
    failure: Option<Failure>,
    /// The bytes that the route's limit still allows.
    allowance: u64,
    copy: Option<(Vec<u8>, oneshot::Sender<Bytes>)>,
}

impl Upload {
    /// `timeout` limits each wait for the client. Without `is_replayable`, only an unread body can be sent again.
    pub(super) fn new(
        incoming: Incoming,
        timeout: Option<Duration>,
        is_replayable: bool,
        max_bytes: Option<u64>,
    ) -> Result<Self, Failure> {
        let allowance = max_bytes.unwrap_or(u64::MAX);
        if incoming.size_hint().lower() > allowance {
            return Err(Failure::BodyTooLarge);
        }
        let state = (!incoming.is_end_stream()).then(|| {
            Arc::new(Mutex::new(State {
                incoming,
                attempt: 0,
                buffered: Some(Vec::new()),
                replay_capacity: if is_replayable { MAX_REPLAY_BYTES } else { 0 },
                timeout,
                stall: StallTimer::default(),
                delivered: Some(Instant::now()),
                failure: None,
                allowance,
                copy: None,
            }))
        });
        Ok(Self { state, complete: Bytes::new() })
    }

    pub(super) fn complete(complete: Bytes) -> Self {
        Self { state: None, complete }
    }

    /// Receives the body once the backend has read all of it, unless it is too large. Call it once, before any attempt.
    pub(super) fn copy(&self) -> oneshot::Receiver<Bytes> {
        let (sender, receiver) = oneshot::channel();
        match &self.state {
            Some(state) => state.lock().copy = Some((Vec::new(), sender)),
            None => _ = sender.send(self.complete.clone()),
        }
        receiver
    }

    /// Stops the current attempt's upload and returns true, if a later one can still have the whole body.
    pub(super) fn hold_for_retry(&self) -> bool {
        self.state.as_ref().map(|state| state.lock()).is_none_or(|mut state| {
            state.attempt += usize::from(state.buffered.is_some());
            state.buffered.is_some()
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.is_none() && self.complete.is_empty()
    }

    /// The whole body for a new attempt, if it is still there. Earlier attempts get no more of it.
    pub(super) fn attempt(&self) -> Option<RequestBody> {
        let replay = (!self.complete.is_empty()).then(|| self.complete.clone()).into_iter().collect();
        let mut body = RequestBody { upload: self.clone(), attempt: 0, replay };
        if let Some(mut state) = self.state.as_ref().map(|state| state.lock()) {
            body.replay = state.buffered.clone()?.into();
            state.attempt += 1;
            state.delivered = Some(Instant::now());
            body.attempt = state.attempt;
        }
        Some(body)
    }

    /// Frees the replay buffer, as there will be no further attempt.
    pub(super) fn commit(&self) {
        if let Some(state) = &self.state {
            state.lock().buffered = None;
        }
    }

    /// Since when the upload has been waiting for the backend; `None` without a body.
    pub(super) fn backend_due_since(&self) -> Option<Instant> {
        self.state.as_ref().map(|state| state.lock().delivered.unwrap_or_else(Instant::now))
    }

    /// The client's error while it sent the body, if any.
    pub(super) fn failure(&self) -> Option<Failure> {
        self.state.as_ref()?.lock().failure
    }
}

impl State {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        let Poll::Ready(frame) = Pin::new(&mut self.incoming).poll_frame(context) else {
            self.delivered = None;
            let Some(timeout) = self.timeout else { return Poll::Pending };
            return self.stall.poll(context, timeout).map(|()| Err(Failure::BodyTimeout));
        };
        self.stall.reset();
        self.delivered = Some(Instant::now());
        let mut frame = frame.transpose().map_err(|_| Failure::BodyBroken)?;
        let data = frame.as_ref().and_then(Frame::data_ref);
        let length = data.map_or(0, Bytes::len);
        self.allowance = self.allowance.checked_sub(length as u64).ok_or(Failure::BodyTooLarge)?;
        if let Some((mut copy, sender)) =
            self.copy.take().filter(|(copy, _)| copy.len() + length <= MAX_COPY_BYTES)
        {
            copy.extend_from_slice(data.map_or(&[], |data| data));
            match data.is_none() || self.incoming.is_end_stream() {
                true => _ = sender.send(copy.into()),
                false => self.copy = Some((copy, sender)),
            }
        }
        if let Some(frame) = &mut frame {
            match (frame.data_ref(), &mut self.buffered) {
                (Some(data), Some(buffered))
                    if data.len() <= self.replay_capacity && buffered.len() < MAX_REPLAY_CHUNKS =>
                {
                    self.replay_capacity -= data.len();
                    buffered.push(data.clone());
                }
                _ => self.buffered = None,
            }
            if let Some(trailers) = frame.trailers_mut() {
                forwarded::clean_trailers(trailers);
            }
        }
        Poll::Ready(Ok(frame))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Aborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Aborted>>> {
        if let Some(data) = self.replay.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let Some(mut state) = self.upload.state.as_ref().map(|state| state.lock()) else {
            return Poll::Ready(None);
        };
        if state.attempt != self.attempt || state.failure.is_some() {
            return Poll::Ready(Some(Err(Aborted)));
        }
        let frame = ready!(state.poll_frame(context));
        state.failure = frame.as_ref().err().copied();
        Poll::Ready(frame.map_err(|_| Aborted).transpose())
    }

    fn is_end_stream(&self) -> bool {
        let is_over = |state: &State| {
            state.attempt == self.attempt && state.failure.is_none() && state.incoming.is_end_stream()
        };
        self.replay.is_empty() && self.upload.state.as_ref().is_none_or(|state| is_over(&state.lock()))
    }

    fn size_hint(&self) -> SizeHint {
        let unread =
            self.upload.state.as_ref().map_or(Some(0), |state| state.lock().incoming.size_hint().exact());
        let buffered = self.replay.iter().map(|data| data.len() as u64).sum::<u64>();
        unread.map_or_else(SizeHint::default, |unread| SizeHint::with_exact(unread + buffered))
    }
}
