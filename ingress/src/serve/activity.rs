//! Tracks the activity of a client connection, with a socket wrapper that enforces `--send-timeout`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::timer::StallTimer;

/// How long input is discarded after the last response. Closing with unread input resets the connection,
/// and the client may lose that response (RFC 9112, section 9.6).
const LINGER: Duration = Duration::from_secs(1);

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Activity(Mutex<State>);

#[derive(Debug)]
struct State {
    in_flight: usize,
    /// When the last request ended, or a stalled write resumed.
    idle_since: Instant,
    /// When bytes first arrived since then.
    input_since: Option<Instant>,
    /// Whether bytes crossed the socket since [`Activity::take_traffic`].
    has_traffic: bool,
    is_tunnel: bool,
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Requests are in flight.
    Busy,
    /// Idle since `since`. The next request's first bytes arrived at `input_since`.
    Waiting { since: Instant, input_since: Option<Instant> },
}

impl Activity {
    /// The state of a new connection, whose first request counts as started.
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let input_since = Some(now);
        let state =
            State { in_flight: 0, idle_since: now, input_since, has_traffic: false, is_tunnel: false };
        Self(Mutex::new(state))
    }

    /// Gives the first request its full time after a TLS handshake.
    pub(super) fn restart(&self) {
        let mut state = self.0.lock();
        state.idle_since = Instant::now();
        state.input_since = Some(state.idle_since);
    }

    pub(super) fn begin_request(&self) {
        self.0.lock().in_flight += 1;
    }

    pub(super) fn end_request(&self, now: Instant) {
        let mut state = self.0.lock();
        state.in_flight -= 1;
        (state.idle_since, state.input_since, state.has_traffic) = (now, None, false);
    }

    pub(super) fn phase(&self) -> Phase {
        let mut state = self.0.lock();
        if state.in_flight > 0 {
            return Phase::Busy;
        }
        if std::mem::take(&mut state.has_traffic) {
            state.input_since.get_or_insert_with(Instant::now);
        }
        Phase::Waiting { since: state.idle_since, input_since: state.input_since }
    }

    /// Switches to tunnel mode: each direction closes separately, and writes count as traffic too.
    pub(super) fn become_tunnel(&self) {
        self.0.lock().is_tunnel = true;
    }

    /// Whether a tunnel carried anything since the last call.
    pub(super) fn take_traffic(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_traffic)
    }
}

/// A client's socket, beneath TLS.
#[derive(Debug)]
pub(super) struct ClientSocket {
    stream: TcpStream,
    activity: Arc<Activity>,
    send_timeout: Duration,
    stall: StallTimer,
    is_shut_down: bool,
}

impl ClientSocket {
    pub(super) fn new(stream: TcpStream, activity: Arc<Activity>, send_timeout: Duration) -> Self {
        Self { stream, activity, send_timeout, stall: StallTimer::default(), is_shut_down: false }
    }

    fn wrote(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if result.is_pending() {
            return self.stall.poll(context, self.send_timeout).map(|()| Err(io::ErrorKind::TimedOut.into()));
        }
        let mut state = self.activity.0.lock();
        state.has_traffic |= state.is_tunnel;
        if self.stall.reset() {
            state.idle_since = Instant::now();
        }
        result
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        self.activity.0.lock().has_traffic = true;
        Poll::Ready(result)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, data);
        self.wrote(context, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Usually there is one TLS record, and `send` skips the file layer that `writev` goes through.
        if let [data] = parts {
            return self.poll_write(context, data);
        }
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.wrote(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
            self.is_shut_down = true;
            self.stall.reset();
        }
        if self.activity.0.lock().is_tunnel {
            return Poll::Ready(Ok(()));
        }
        let mut discarded = [0; 4096];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
            // A client that has closed already needs no timer, and setting one may take a system call.
            let is_closed = read.is_ready() && buffer.filled().is_empty();
            if is_closed || self.stall.poll(context, LINGER).is_ready() {
                return Poll::Ready(Ok(()));
            }
            ready!(read)?;
        }
    }
}
