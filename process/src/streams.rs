//! The streams of an HTTP/2 connection, all in the task of the connection.
//!
//! What several have to say at once, such as an event to every watch of a client, is written at once, and only what has
//! something to do is polled.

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

use crate::contained;
use crate::gather::Gather;

/// Streams and the connection may wake each other this often before others have their turn.
const ROUNDS: usize = 16;

/// Runs the streams that a connection opens.
#[derive(Clone, Default)]
pub(crate) struct Streams(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Those that do not run yet.
    opened: Mutex<Vec<BoxFuture<'static, ()>>>,
    /// Whether anything was asked or under way since the last look.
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
    /// A request has come.
    pub(crate) fn note_use(&self) {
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
    pub(crate) async fn run<C, S>(&self, connection: C, socket: Gather<S>) -> C::Output
    where
        C: Future,
        S: AsyncWrite + Unpin,
    {
        let (mut connection, mut open) = (pin!(connection), FuturesUnordered::new());
        let task = Arc::new(AtomicWaker::new());
        let [for_connection, for_streams] =
            [true, false].map(|is_due| Arc::new(Alarm { is_due: is_due.into(), task: task.clone() }));
        let wakers = [&for_connection, &for_streams].map(|alarm| Waker::from(alarm.clone()));
        poll_fn(|context| {
            let [mut by_connection, mut by_streams] = wakers.each_ref().map(Context::from_waker);
            // What is woken meanwhile is polled in the same turn.
            task.take();
            // HTTP/1 writes each answer at once by itself, and may hand the socket over after it.
            let mut gathers = false;
            let mut ended = Poll::Pending;
            for _ in 0..ROUNDS {
                if !gathers && !open.is_empty() {
                    gathers = true;
                    self.note_use();
                    socket.hold();
                }
                let (streams, itself) = (for_streams.take(), for_connection.take());
                if streams {
                    // What they send is bounded; their number must not keep the connection from its turn.
                    while let Poll::Ready(Some(())) = pin!(unconstrained(open.next())).poll(&mut by_streams) {
                    }
                }
                if itself {
                    ended = connection.as_mut().poll(&mut by_connection);
                    for stream in self.0.opened.lock().drain(..) {
                        open.push(stream);
                        for_streams.set();
                    }
                }
                if ended.is_ready() || !streams && !itself {
                    break;
                }
            }
            if gathers {
                socket.release(&mut by_connection);
            }
            task.register(context.waker());
            if for_connection.is_due() || for_streams.is_due() {
                task.wake();
            }
            ended
        })
        .await
    }
}

/// Runs a client's connection; while it `is_shared`, each time after the tasks that are ready when it is woken.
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

/// Whether something wants to be polled, and the task that does it.
struct Alarm {
    is_due: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Alarm {
    fn set(&self) {
        self.is_due.store(true, Ordering::Release);
    }

    fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    fn take(&self) -> bool {
        self.is_due.swap(false, Ordering::AcqRel)
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
        self.task.wake();
    }
}
