//! Runs the streams of an HTTP/2 connection in the connection's own task.
//!
//! Output that several streams produce at once, such as one event for each of a client's watches, is written
//! together. Only woken streams are polled.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_buffered::FuturesUnordered;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt};
use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::task::unconstrained;

use crate::coalesce::Coalescing;
use crate::contained;

/// How often streams and connection may wake each other before the task yields.
const MAX_ROUNDS: usize = 16;

/// A hyper executor for the streams of one connection.
#[derive(Clone, Default)]
pub(crate) struct Streams(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Streams that have not been polled yet.
    opened: Mutex<Vec<BoxFuture<'static, ()>>>,
    /// Whether a request arrived or was in flight since the last idle check.
    was_used: AtomicBool,
}

impl<F> Executor<F> for Streams
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        self.0.opened.lock().push(contained(stream).map(drop).boxed());
    }
}

impl Streams {
    /// Resets the idle check; called for each request.
    pub(crate) fn mark_used(&self) {
        self.0.was_used.store(true, Ordering::Relaxed);
    }

    /// Completes after a `period` in which there was no stream, if polled as part of the connection.
    pub(crate) async fn idle(&self, period: Duration) {
        loop {
            tokio::time::sleep(period).await;
            if !self.0.was_used.swap(false, Ordering::Relaxed) {
                return;
            }
        }
    }

    /// Runs a connection that writes to `socket`, until it ends.
    pub(crate) async fn run<C, S>(&self, connection: C, socket: Coalescing<S>) -> C::Output
    where
        C: Future,
        S: AsyncWrite + Unpin,
    {
        let (mut connection, mut open) = (pin!(connection), FuturesUnordered::new());
        let task = Arc::new(AtomicWaker::new());
        let [connection_flag, streams_flag] =
            [true, false].map(|is_set| Arc::new(WakeFlag { is_set: is_set.into(), task: task.clone() }));
        let wakers = [&connection_flag, &streams_flag].map(|flag| Waker::from(flag.clone()));
        poll_fn(|context| {
            let [mut connection_context, mut streams_context] = wakers.each_ref().map(Context::from_waker);
            // Wake-ups during this poll are handled by the loop below.
            task.take();
            // HTTP/1 is never corked: it writes each response at once, and may hand over the socket afterwards.
            let mut is_corked = false;
            let mut ended = Poll::Pending;
            for _ in 0..MAX_ROUNDS {
                if !is_corked && !open.is_empty() {
                    is_corked = true;
                    self.mark_used();
                    socket.cork();
                }
                let (streams, connection_woken) = (streams_flag.take(), connection_flag.take());
                if streams {
                    // Their output is bounded, and polling many must not use up the task's cooperative budget.
                    while let Poll::Ready(Some(())) =
                        pin!(unconstrained(open.next())).poll(&mut streams_context)
                    {}
                }
                if connection_woken {
                    ended = connection.as_mut().poll(&mut connection_context);
                    for stream in self.0.opened.lock().drain(..) {
                        open.push(stream);
                        streams_flag.set();
                    }
                }
                if ended.is_ready() || !streams && !connection_woken {
                    break;
                }
            }
            if is_corked {
                socket.uncork(&mut connection_context);
            }
            task.register(context.waker());
            if connection_flag.is_set() || streams_flag.is_set() {
                task.wake();
            }
            ended
        })
        .await
    }
}

/// Runs a client's connection. While `is_shared` holds, each wake-up first yields to the other ready tasks.
///
/// tokio runs a woken task right after the one that woke it, so each of many streams would get a system call and a
/// packet of its own.
pub async fn after_others<C: Future>(connection: C, is_shared: impl Fn() -> bool) -> C::Output {
    let (mut connection, mut has_waited) = (pin!(connection), true);
    poll_fn(|context| {
        if std::mem::take(&mut has_waited) || !is_shared() {
            return connection.as_mut().poll(context);
        }
        has_waited = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

/// A waker that records which part of a task was woken.
struct WakeFlag {
    is_set: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl WakeFlag {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    fn take(&self) -> bool {
        self.is_set.swap(false, Ordering::AcqRel)
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
        self.task.wake();
    }
}
