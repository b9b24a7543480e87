//! Runs HTTP/2 streams, and resets one whose client keeps its flow-control window shut.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;

use super::timer::StallTimer;

tokio::task_local! {
    static SENDING: Cell<Sending>;
}

/// A stream's progress. hyper polls a body only after sending its last frame, so `SameFrame` means a stalled client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sending {
    Nothing,
    NewFrame,
    SameFrame,
}

/// Records whether a response body just handed over a frame, or waits for its backend.
pub(super) fn body_polled(has_frame: bool) {
    // HTTP/1.1 has no task for each request, and there the socket itself stalls.
    let _ =
        SENDING.try_with(|sending| sending.set(if has_frame { Sending::NewFrame } else { Sending::Nothing }));
}

/// Spawns each stream on the connection's thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamExecutor {
    pub(super) send_timeout: Duration,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let (limit, stream) = (self.send_timeout, process::contained(stream).map(drop));
        tokio::spawn(SENDING.scope(Cell::new(Sending::Nothing), async move {
            let (mut stream, mut stall) = (pin!(stream), StallTimer::default());
            poll_fn(|context| match (stream.as_mut().poll(context), SENDING.with(Cell::get)) {
                (Poll::Pending, Sending::NewFrame) => {
                    SENDING.with(|sending| sending.set(Sending::SameFrame));
                    stall.reset();
                    stall.poll(context, limit)
                }
                (Poll::Pending, Sending::SameFrame) => stall.poll(context, limit),
                (other, _) => other,
            })
            .await;
        }));
    }
}
