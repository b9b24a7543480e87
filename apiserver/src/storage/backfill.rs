//! Extends a cache's history backwards from the store's uncompacted revisions, so that watches
//! continue on a server that has just started. Upstream has no counterpart: it responds with 410.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcd::WatchCreateRequest;
use proto::kv::KeyValue;
use tracing::{debug, warn};

use super::cache::{Cache, Event, EventKind};
use super::history::{Gap, is_too_large};
use super::kv::{Kv, KvError, range_end};
use super::object::Object;
use super::store_watch::{PROGRESS_DELAY, StoreWatch};

/// A backfill that takes longer would cost its watchers more than a list.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(15);

/// Gives a cache the events after `revision`, as far as the store has them and they fit. Fails if the store does not
/// respond. Cancel safe.
pub(super) async fn backfill(kv: &Kv, cache: &Arc<Cache>, revision: i64) -> Result<(), KvError> {
    // Thousands may wait. Passing the lock through them all would take each a turn in the run queue.
    let turn = loop {
        let backfilled = cache.backfilled.notified();
        if !cache.can_backfill(revision) {
            return Ok(());
        }
        tokio::select! {
            turn = cache.backfilling.clone().lock_owned() => break turn,
            () = backfilled => {}
        }
    };
    let Some(gap) = cache.begin_backfill(revision) else { return Ok(()) };
    let (kv, cache) = (kv.clone(), cache.clone());
    // Outlives a client that gives up, since others wait for the same events. Ends within the timeout.
    let task = tokio::spawn(async move {
        let _turn = turn;
        match tokio::time::timeout(BACKFILL_TIMEOUT, read(&kv, &cache, gap)).await {
            Ok(Ok(Replay { events, from, .. })) => {
                debug!(prefix = cache.prefix, from, events = events.len(), "backfilled a watch cache");
                cache.prepend(gap, events, from);
            }
            Ok(Err(KvError::WatchCompacted(oldest))) => cache.limit_backfill(gap, oldest),
            Ok(Err(why @ KvError::Unavailable(_))) => return Err(why),
            failed => {
                let error =
                    failed.ok().and_then(Result::err).map_or("timed out".to_owned(), |why| why.to_string());
                warn!(
                    prefix = cache.prefix,
                    revision, error, "cannot backfill a watch cache; clients relist"
                );
                cache.limit_backfill(gap, gap.after.midpoint(gap.until) + 1);
            }
        }
        cache.backfilled.notify_waiters();
        Ok(())
    });
    task.await.map_err(|error| KvError::Rejected(error.to_string()))?
}

/// Replays a gap from a watch of the store.
async fn read(kv: &Kv, cache: &Cache, gap: Gap) -> Result<Replay, KvError> {
    // Without progress notifications, only a watch of all keys is sure to get an event at the end of the gap.
    let has_progress = kv.has_ordered_progress().await?;
    let (key, end) = if has_progress {
        (cache.prefix.clone().into_bytes(), range_end(&cache.prefix))
    } else {
        (vec![0], vec![0])
    };
    let request = WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        // One early: at the compacted revision itself, events lack their previous value, and etcd may drop deletions.
        start_revision: gap.after,
        prev_kv: true,
        ..Default::default()
    };
    let mut watch = StoreWatch::open(kv, request).await?;
    let mut replay = Replay { from: gap.after, ..Replay::default() };
    // Repeated, because etcd ignores the request while a watch is behind.
    let mut progress = tokio::time::interval(PROGRESS_DELAY);
    loop {
        let changes = tokio::select! {
            biased;
            changes = watch.next() => changes?,
            _ = progress.tick(), if has_progress => {
                watch.request_progress();
                progress.reset();
                continue;
            }
        };
        for event in changes.events {
            if let Some(record) = event.kv
                && (gap.after + 1..=gap.until).contains(&record.mod_revision)
                && let Some(key) = cache.suffix(&record)
            {
                match replay.decode(cache, key, &record, event.prev_kv.as_ref()).await {
                    Some(event) => replay.push(event, gap.objects),
                    None => replay = Replay { from: record.mod_revision, ..Replay::default() },
                }
                tokio::task::consume_budget().await;
            }
        }
        if changes.reached >= gap.until {
            return Ok(replay);
        }
    }
}

/// The newest events of a gap, as many as a history may hold.
#[derive(Default)]
struct Replay {
    events: VecDeque<Event>,
    /// They are complete after this revision.
    from: i64,
    bytes: usize,
    /// The events' objects by key and revision. Each is shared with the next event of its key, as the old state.
    objects: HashMap<(Box<str>, i64), Arc<Object>>,
}

impl Replay {
    /// The event of a record; `None` if a state of the object is unreadable or was compacted meanwhile.
    async fn decode(
        &self,
        cache: &Cache,
        key: &str,
        record: &KeyValue,
        previous: Option<&KeyValue>,
    ) -> Option<Event> {
        let old = if record.version == 1 { None } else { Some(self.object(cache, key, previous?).await?) };
        let (kind, object) = match record.version {
            0 => (EventKind::Delete, Arc::new(old.as_ref()?.at(record.mod_revision))),
            _ => (EventKind::Put, self.object(cache, key, record).await?),
        };
        Some(Event { kind, object, old, at: Instant::now() })
    }

    async fn object(&self, cache: &Cache, key: &str, record: &KeyValue) -> Option<Arc<Object>> {
        let replayed = self.objects.get(&(key.into(), record.mod_revision)).cloned();
        let current = || cache.get("", key).filter(|object| object.revision == record.mod_revision);
        if let Some(known) = replayed.or_else(current) {
            return Some(known);
        }
        cache.fetch_key(record, Duration::MAX).await;
        cache.open(key, record).ok().map(Arc::new)
    }

    fn push(&mut self, event: Event, objects: usize) {
        self.bytes += event.object.size();
        self.objects.insert((event.object.key(), event.object.revision), event.object.clone());
        self.events.push_back(event);
        while is_too_large(self.events.len(), self.bytes, objects)
            && let Some(Event { object, .. }) = self.events.pop_front()
        {
            self.objects.remove(&(object.key(), object.revision));
            self.bytes -= object.size();
            self.from = object.revision;
        }
    }
}
