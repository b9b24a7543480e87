//! Batching: slow-start creation (upstream's `slowStartBatch`), concurrent calls, and coalescing the events of
//! owners with many dependents.

use std::future::Future;
use std::hash::Hash;
use std::time::Duration;

use client::{Error, WorkQueue};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use rand::seq::SliceRandom;
use serde::Serialize;

use crate::steps;

/// A sync that reads fewer objects than this is queued without delay.
const MIN_COALESCED_SIZE: usize = 50;
/// The coalescing delay per object that a sync will read; far longer than reading one takes.
const DELAY_PER_OBJECT: Duration = Duration::from_micros(200);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of writes in one slow-start batch.
const MAX_BATCH_SIZE: usize = 32;
/// The maximum bytes created in one batch, and in one sync. One object always fits.
const MAX_BATCH_BYTES: usize = 1 << 20;
const MAX_SYNC_BYTES: usize = 16 << 20;

/// The size of an object as JSON.
pub(crate) fn bytes(object: &impl Serialize) -> usize {
    api::decode::to_vec(object).len()
}

/// How many objects of this size one sync may create.
pub(crate) fn per_sync(bytes_each: usize) -> usize {
    (MAX_SYNC_BYTES / bytes_each.max(1)).max(1)
}

/// How long events are collected for a sync that reads `size` objects. The wait grows as the sync does, so a
/// stream of events costs the same share of a core whatever the size.
pub(crate) fn delay(size: usize) -> Duration {
    if size < MIN_COALESCED_SIZE {
        return Duration::ZERO;
    }
    DELAY_PER_OBJECT.saturating_mul(size.try_into().unwrap_or(u32::MAX)).min(MAX_DELAY)
}

/// Queues a key after the [`delay`] for its size.
pub(crate) fn add<K: Clone + Eq + Hash + Ord>(queue: &WorkQueue<K>, key: K, size: usize) {
    add_after(queue, key, delay(size));
}

/// Queues a key after a delay, which may be none.
pub(crate) fn add_after<K: Clone + Eq + Hash + Ord>(queue: &WorkQueue<K>, key: K, delay: Duration) {
    match delay {
        Duration::ZERO => queue.add(key),
        delay => queue.add_after(key, delay),
    }
}

/// Runs `task` for `0..count` in batches of 1, 2, 4 and so on, because a write that fails (on quota, say) would fail
/// for all. Returns the number of successes and an error.
///
/// A rejection may be about one node or ordinal, so the other tasks get one more start, in random order.
///
/// Each task creates a copy of `template`, so large templates get smaller batches, and tasks beyond [`per_sync`] are
/// left to the next sync.
pub(crate) async fn slow_start<F, R>(
    count: usize,
    template: &(impl Serialize + Sync),
    task: F,
) -> (usize, Option<Error>)
where
    F: Fn(usize) -> R,
    R: Future<Output = Result<(), Error>>,
{
    let bytes_each = if count > 1 { bytes(template) } else { 1 };
    let (count, max_batch) =
        (count.min(per_sync(bytes_each)), (MAX_BATCH_BYTES / bytes_each).clamp(1, MAX_BATCH_SIZE));
    let mut waiting: Vec<_> = (0..count).collect();
    let mut succeeded = 0;
    let mut batch = 1;
    let mut rejection = None;

    while !waiting.is_empty() {
        let results = join_all(waiting.drain(..batch.min(waiting.len())).map(&task)).await;
        succeeded += results.iter().filter(|result| result.is_ok()).count();
        match results.into_iter().find_map(Result::err) {
            None => batch = (batch * 2).min(max_batch),
            Some(error) if rejection.is_some() || steps::is_transient(&error) => {
                return (succeeded, Some(error));
            }
            Some(error) => {
                rejection = Some(error);
                waiting.shuffle(&mut rand::rng());
                batch = 1;
            }
        }
    }
    (succeeded, rejection)
}

/// The maximum number of calls that [`all`] has in flight.
const MAX_CONCURRENT: usize = 100;

/// Runs all tasks concurrently to completion, and returns the first error.
pub(crate) async fn all<R>(tasks: impl IntoIterator<Item = R>) -> Result<(), Error>
where
    R: Future<Output = Result<(), Error>>,
{
    let tasks: Vec<_> = tasks.into_iter().collect();
    let results = stream::iter(tasks).buffer_unordered(MAX_CONCURRENT);
    results.fold(Ok(()), async |before: Result<(), Error>, result| before.and(result)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn only_large_owners_are_delayed_and_the_delay_is_capped() {
        assert_eq!(
            [0, 49, 50, 5_000, usize::MAX].map(|size| delay(size).as_millis()),
            [0, 0, 10, 1_000, 2_000]
        );
    }

    #[tokio::test]
    async fn slow_start_stops_after_the_batch_that_fails() {
        let tries = AtomicUsize::new(0);
        let (succeeded, error) = slow_start(100, &"", |at| {
            tries.fetch_add(1, Ordering::SeqCst);
            async move { if at == 4 { Err(Error::Unreachable("".into())) } else { Ok(()) } }
        })
        .await;
        assert_eq!((succeeded, error.is_some(), tries.into_inner()), (6, true, 7));
    }

    #[tokio::test]
    async fn slow_start_passes_one_rejected_task_but_does_not_try_all_in_vain() {
        for (rejected, expected) in [(1, (99, 100)), (100, (0, 2))] {
            let tries = AtomicUsize::new(0);
            let (succeeded, error) = slow_start(100, &"", |at| {
                tries.fetch_add(1, Ordering::SeqCst);
                async move { if at < rejected { Err(Error::Api(Box::default())) } else { Ok(()) } }
            })
            .await;
            assert_eq!((succeeded, tries.into_inner()), expected);
            assert!(error.is_some());
        }
    }

    #[tokio::test]
    async fn copies_of_a_large_template_are_made_one_at_a_time_and_few_in_a_sync() {
        let (template, running) = ("x".repeat((1 << 20) - 2), AtomicUsize::new(0));
        let create = |_| async {
            assert_eq!(running.fetch_add(1, Ordering::SeqCst), 0);
            tokio::task::yield_now().await;
            running.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        };
        assert_eq!(slow_start(500, &template, create).await.0, 16);
    }
}
