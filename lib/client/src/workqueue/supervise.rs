//! Runs one reconcile so that its panic or overrun affects its key alone.

use std::future::poll_fn;
use std::num::NonZero;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus::IntCounterVec;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use crate::{Error, Next};

pub(crate) type Work = BoxFuture<'static, Result<Next, Error>>;
type Outcome = Result<Result<Next, Error>, ReconcileFailure>;

/// How long a supervised reconcile may take, waiting included.
pub(crate) const MAX_RECONCILE_TIME: Duration = Duration::from_secs(10 * 60);
/// How long a reconcile may occupy a thread in all.
pub(crate) const MAX_BUSY_TIME: Duration = Duration::from_secs(10);
/// A poll this long no longer counts against [`THREADS`].
const SLOW_POLL: Duration = Duration::from_millis(250);

/// Limits the concurrent polls of all queues to one per core.
static THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

static FAILURES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Reconciles that panicked, overran or are stuck.";
    process::series::counters("windlass_reconcile_failures_total", help, &["name", "reason"])
});

/// What went wrong with a reconcile, other than an error. Its key then backs off, whatever events arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconcileFailure {
    /// The reconcile panicked; the log has the message.
    #[error("reconciling this object failed with an internal error; retrying with back-off")]
    Panicked,
    /// The reconcile computed for too long, or was cancelled at its deadline.
    #[error("reconciling this object took more than {} s; retrying with back-off", .0.as_secs())]
    Overran(Duration),
    /// The reconcile is still computing, and cannot be interrupted.
    #[error("reconciling this object is stuck in a computation; it is not retried until that ends")]
    Stuck,
}

impl ReconcileFailure {
    /// The reason of the Warning event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Panicked => "ReconcilePanicked",
            Self::Overran(_) => "ReconcileOverran",
            Self::Stuck => "ReconcileStuck",
        }
    }

    pub(crate) fn count(self, queue: &str) {
        FAILURES.with_label_values(&[queue, self.reason()]).inc();
    }
}

/// Runs `work` for at most `limit`, and calls `on_stuck` while a single poll has taken over [`MAX_BUSY_TIME`].
pub(crate) fn supervise(
    work: Work,
    limit: Duration,
    on_stuck: &mut (dyn FnMut() + Send),
) -> BoxFuture<'_, Outcome> {
    Box::pin(run(work, limit, on_stuck))
}

async fn run(work: Work, limit: Duration, on_stuck: &mut (dyn FnMut() + Send)) -> Outcome {
    // The timer is contained too: it panics if a blocking thread polls it after the runtime has shut down.
    let (mut work, mut busy) = (Box::pin(process::contained(timeout(limit, work))), Duration::ZERO);
    let measured = poll_fn(move |context| {
        let started = Instant::now();
        let poll = work.as_mut().poll(context);
        busy += started.elapsed();
        poll.map(|result| (result, busy))
    });
    // Simulations run on one thread, so that a seed repeats.
    let (result, busy) = match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => measured.await,
        _ => poll_off_runtime(measured, on_stuck).await,
    };
    let output =
        result.map_err(|_| ReconcileFailure::Panicked)?.map_err(|_| ReconcileFailure::Overran(limit))?;
    if busy > MAX_BUSY_TIME { Err(ReconcileFailure::Overran(MAX_BUSY_TIME)) } else { Ok(output) }
}

/// Runs each poll on a blocking thread. One that never returned would otherwise take a worker thread of the runtime
/// for good, and with it the tasks that are queued there.
async fn poll_off_runtime<F>(mut work: F, mut on_stuck: impl FnMut()) -> F::Output
where
    F: Future<Output: Send> + Send + Unpin + 'static,
{
    let woken = Arc::new(Woken(Notify::new()));
    loop {
        let (permit, waker) = (THREADS.acquire().await, Waker::from(woken.clone()));
        let mut polling = tokio::task::spawn_blocking(move || {
            (std::pin::Pin::new(&mut work).poll(&mut Context::from_waker(&waker)), work)
        });
        let mut polled = timeout(SLOW_POLL, &mut polling).await;
        drop(permit);
        if polled.is_err() {
            polled = timeout(MAX_BUSY_TIME, &mut polling).await;
        }
        while polled.is_err() {
            on_stuck();
            polled = timeout(MAX_RECONCILE_TIME, &mut polling).await;
        }
        match polled {
            Ok(Ok((Poll::Ready(output), _))) => return output,
            Ok(Ok((Poll::Pending, unfinished))) => work = unfinished,
            // Panics are contained, so the runtime is shutting down.
            _ => return std::future::pending().await,
        }
        woken.0.notified().await;
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
