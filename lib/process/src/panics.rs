//! Panic policy. An uncontained panic aborts the process, so that a daemon never runs on without one of its tasks. A
//! panic inside [`contain`] fails one request or object alone, as upstream's `runtime.HandleCrash` can.

use std::any::Any;
use std::future::poll_fn;
use std::sync::LazyLock;
use std::task::Poll;

use prometheus::IntCounter;
use thiserror::Error;
use tracing::error;

static PANICS: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Panics that failed one request or object without ending the process.";
    crate::series::counters("windlass_contained_panics_total", help, &[]).with_label_values::<&str>(&[])
});

/// The contained work panicked; the log has the message.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("internal error: recovered from a panic")]
pub struct Panicked;

/// Installs a hook that aborts the process on any panic that is not contained.
pub(crate) fn install_hook() {
    LazyLock::force(&PANICS);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if !unwind::is_catching() {
            std::process::abort();
        }
    }));
}

/// Runs `work`, and turns a panic into an error that is logged and counted in `windlass_contained_panics_total`.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    unwind::catch(work).map_err(report)
}

fn report(panic: Box<dyn Any + Send>) -> Panicked {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    PANICS.inc();
    error!(panic = text, "recovered from a panic");
    Panicked
}

/// Applies [`contain`] to each poll of a future. Tasks that it spawns are not covered.
pub fn contained<F: Future>(work: F) -> impl Future<Output = Result<F::Output, Panicked>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| match contain(|| work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_contained_panic_ends_its_work_alone() {
        let before = PANICS.get();
        assert_eq!(contain(|| 7), Ok(7));
        assert_eq!(contain(|| panic!("on purpose")), Err::<(), _>(Panicked));
        let halfway = async {
            tokio::task::yield_now().await;
            panic!("on purpose")
        };
        assert_eq!(contained(halfway).await, Err::<(), _>(Panicked));
        assert!(!unwind::is_catching());
        // Other tests may add to it.
        assert!(PANICS.get() >= before + 2);
    }
}
