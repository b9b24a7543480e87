//! The watch handler: initial events, changes and bookmarks.

use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::{Cause, FieldError, Resource};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use process::Drain;
use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use super::limits::{PerUserLimit, Permit};
use super::read::{minimum_version, selection};
use super::{Reply, bookmark};
use crate::error::Error;
use crate::metrics::GaugeGuard;
use crate::offload;
use crate::request::Request;
use crate::scheme::{Scheme, versions};
use crate::storage::{Cache, Cacher, Caches, Event, Object, WatchEvent, Watcher};

/// A watch that asks for bookmarks gets one this often, and one shortly before its end.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
const BOOKMARK_BEFORE_END: Duration = Duration::from_secs(2);

/// The open watches, and their limits.
pub(super) struct Watches {
    pub(super) open: Arc<PerUserLimit>,
    pub(super) max_per_user: usize,
    /// `--min-request-timeout`, in seconds.
    pub(super) min_timeout: u64,
}

/// GET with `watch=true`.
pub(super) async fn watch(
    scheme: &Arc<Scheme>,
    caches: &Arc<Caches>,
    watches: &Watches,
    request: &Request,
) -> Result<Reply, Error> {
    check_watch(request)?;
    let selection = selection(scheme, request)?;
    let cache = caches.cache(&scheme.stored(&request.resource)).await.map_err(Error::retry_watch)?;
    let cacher = caches.cacher(&request.resource);
    let permit = watches.open.enter(&request.user.name, "watches", watches.max_per_user)?;
    let mut redefined = cache.redefined.subscribe();
    if *redefined.borrow() || scheme.is_outdated(&request.resource) {
        redefined.mark_changed();
    }
    let minimum = minimum_version(request)?;
    let sends_initial_events = request.query.boolean("sendInitialEvents");
    let bookmarks = request.query.boolean("allowWatchBookmarks").unwrap_or_default();
    let from = minimum.unwrap_or(0);
    let (mut initial, watcher) = if sends_initial_events == Some(true)
        || (from == 0 && sends_initial_events.is_none())
    {
        if let Some(at) = cacher.list_revision(&selection, minimum).await? {
            let objects = Box::pin(cacher.list(&cache, &selection, Some(at))).await?;
            (objects, Watcher::from_revision(cache.clone(), selection, at).ok_or(at))
        } else {
            let (objects, watcher) = Watcher::from_now(cache.clone(), selection, cacher.applied()).await;
            (objects, Ok(watcher))
        }
    } else {
        let from = if from == 0 { cacher.revision().await? } else { from };
        let is_known = cacher.has_reached(from).await.map_err(Error::retry_watch)?;
        cacher.backfill(&cache, from).await?;
        (Vec::new(), Watcher::from_revision(cache.clone(), selection, from).filter(|_| is_known).ok_or(from))
    };
    cache.check_readable(&request.namespace, &request.name)?;
    if !request.is_metadata_only {
        let revision = watcher.as_ref().map_or_else(|expired| *expired, Watcher::revision);
        cacher.load_elided(&cache, &mut initial, revision).await.map_err(Error::retry_watch)?;
    }

    let min_timeout = watches.min_timeout;
    let random = || min_timeout + rand::rng().random_range(0..=min_timeout);
    let seconds = request
        .query
        .integer("timeoutSeconds")?
        .and_then(|seconds| u64::try_from(seconds).ok())
        .filter(|seconds| *seconds > 0)
        .map(|seconds| seconds.min(MAX_TIMEOUT_SECONDS));
    let now = Instant::now();
    let end = now + Duration::from_secs(seconds.unwrap_or_else(random));
    let bookmark = bookmarks.then(|| next_bookmark(now, BOOKMARK_INTERVAL, end));
    let interrupts = FuturesUnordered::new();
    interrupts.push(timer(bookmark.unwrap_or(end)));
    interrupts
        .push(Box::pin(async move { redefined.changed().await }.map(|_| Interrupt::End)) as InterruptFuture);
    Ok(Reply::Watch(Box::new(Stream {
        scheme: scheme.clone(),
        cacher: cacher.clone(),
        cache,
        resource: request.resource.clone(),
        as_stored: request.as_stored,
        is_metadata_only: request.is_metadata_only,
        initial: Some(initial),
        ends_initial: sends_initial_events == Some(true) && bookmarks,
        pending: Vec::new(),
        watcher: watcher.map_err(Some),
        bookmarks,
        phase: phase(&request.user.name),
        interrupts,
        end,
        _permit: permit,
        _running: GaugeGuard::watch(&request.resource),
    })))
}

impl Reply {
    /// Ends a watch, after a last bookmark, when its connection drains.
    pub(crate) fn until_drain(self, connection: Option<&Drain>) -> Self {
        if let Self::Watch(watch) = &self
            && let Some(drain) = connection.cloned()
        {
            watch
                .interrupts
                .push(Box::pin(async move { drain.draining().await }.map(|()| Interrupt::Shutdown)));
        }
        self
    }
}

/// No watch lasts longer, in seconds: a year.
const MAX_TIMEOUT_SECONDS: u64 = 31_536_000;

/// An open watch.
pub(crate) struct Stream {
    scheme: Arc<Scheme>,
    cacher: Arc<Cacher>,
    cache: Arc<Cache>,
    pub(crate) resource: Arc<Resource>,
    as_stored: bool,
    is_metadata_only: bool,
    initial: Option<Vec<Arc<Object>>>,
    ends_initial: bool,
    /// Events taken from the cache, but not yet converted.
    pending: Vec<Event>,
    /// The error holds the expired revision, or `None` once the error was sent.
    watcher: Result<Watcher, Option<i64>>,
    bookmarks: bool,
    /// Bookmarks after the first are due a whole number of intervals from this time.
    phase: Instant,
    /// The timer and the end signals. Polled only when woken, not for every event.
    interrupts: FuturesUnordered<InterruptFuture>,
    end: Instant,
    _permit: Permit,
    _running: GaugeGuard,
}

/// What interrupts a watch's wait for events.
enum Interrupt {
    /// A bookmark is due, or the timeout.
    Timer,
    /// An extra bookmark is due.
    Bookmark,
    Shutdown,
    /// The CRD has changed.
    End,
}

type InterruptFuture = Pin<Box<dyn Future<Output = Interrupt> + Send + Sync>>;

fn timer(at: Instant) -> InterruptFuture {
    Box::pin(sleep_until(at).map(|()| Interrupt::Timer))
}

/// An event in the version that was asked for.
#[derive(Clone, Debug)]
pub(crate) enum StreamEvent {
    Object(WatchEvent),
    /// The object of a bookmark, as JSON.
    Bookmark(Bytes),
    /// A `Status`, as JSON. Nothing follows.
    Error(Bytes),
}

impl Stream {
    /// Adds a bookmark after the events that are already there, if the watch allows bookmarks.
    pub(crate) fn request_bookmark(&self) {
        self.interrupts.push(Box::pin(std::future::ready(Interrupt::Bookmark)));
    }

    /// The cluster ID of the resource's store, and for how long it is known not to have been restored.
    pub(crate) fn store_uptime(&self) -> Option<(u64, Duration)> {
        self.cacher.store_uptime()
    }

    /// The next events; `None` at the end. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Vec<StreamEvent>> {
        loop {
            let events = self.next_batch().await?;
            if !events.is_empty() {
                return Some(events);
            }
        }
    }

    async fn next_batch(&mut self) -> Option<Vec<StreamEvent>> {
        if let Some(objects) = &self.initial
            && (!objects.is_empty() || self.ends_initial)
        {
            let served = match self.skips_conversion() {
                true => Ok(objects.clone()),
                false => versions::serve_all(&self.scheme, &self.resource, objects.clone()).boxed().await,
            };
            let objects = match served {
                Ok(objects) => objects,
                Err(error) => return Some(vec![self.fail(&error)]),
            };
            let objects = match &self.watcher {
                Ok(watcher) if watcher.selection().needs_conversion => {
                    watcher.selection().filter(objects).await
                }
                _ => objects,
            };
            self.initial = None;
            let mut events: Vec<_> =
                objects.into_iter().map(|object| StreamEvent::Object(WatchEvent::Added(object))).collect();
            if self.ends_initial {
                events.extend(self.bookmark(true));
            }
            return Some(events);
        }
        if !self.pending.is_empty() {
            return Some(self.convert_pending().await);
        }
        let watcher = match &mut self.watcher {
            Ok(watcher) => watcher,
            Err(expired_at) => {
                return expired_at.take().map(|from| vec![too_old(from, self.cacher.applied())]);
            }
        };
        let changes = tokio::select! {
            biased;
            changes = watcher.next() => changes,
            interrupt = self.interrupts.select_next_some() => return self.interrupt(interrupt),
        };
        match changes {
            Some(events) if events.is_empty() => Some(self.bookmark(false).into_iter().collect()),
            Some(events) => {
                self.pending = events;
                Some(self.convert_pending().await)
            }
            None => {
                let from = watcher.revision();
                self.watcher = Err(None);
                Some(vec![too_old(from, self.cacher.applied())])
            }
        }
    }

    /// The events that an interrupt causes; `None` ends the watch.
    fn interrupt(&mut self, interrupt: Interrupt) -> Option<Vec<StreamEvent>> {
        let now = Instant::now();
        match interrupt {
            Interrupt::Bookmark => {}
            Interrupt::Timer if now < self.end => {
                let next = next_bookmark(now, until_phase(now, self.phase), self.end);
                self.interrupts.push(timer(if self.bookmarks { next } else { self.end }));
            }
            end => {
                // Flushes changes whose notification is still delayed: a deleted CRD's objects cannot be relisted.
                let watcher = self.watcher.as_mut().ok()?;
                if let Some(events) = offload::unmetered(|| watcher.next().now_or_never()) {
                    self.pending = events?;
                    self.interrupts.push(Box::pin(std::future::ready(end)));
                    return Some(Vec::new());
                }
                // With this bookmark, the next server has next to nothing to replay.
                let last = self.bookmark(false).filter(|_| matches!(end, Interrupt::Shutdown));
                self.watcher = Err(None);
                return Some(vec![last?]);
            }
        }
        Some(self.bookmark(false).into_iter().collect())
    }

    /// The pending events in the version that was asked for. They stay pending until all are converted.
    async fn convert_pending(&mut self) -> Vec<StreamEvent> {
        let (mut events, mut failure) = (Vec::with_capacity(self.pending.len()), None);
        for event in &self.pending {
            match self.event(event).await {
                Ok(event) => events.extend(event),
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
        }
        self.pending = Vec::new();
        events.extend(failure.map(|error| self.fail(&error)));
        events
    }

    /// Ends the watch with an error. Skipping an unconvertible object would hide it from the client.
    fn fail(&mut self, error: &Error) -> StreamEvent {
        (self.initial, self.watcher) = (None, Err(None));
        self.pending.clear();
        StreamEvent::Error(error.status().to_string().into())
    }

    /// Converts an event to the requested version; `None` if the converted object is not selected.
    async fn event(&self, event: &Event) -> Result<Option<StreamEvent>, Error> {
        let serve = |object| versions::serve(&self.scheme, &self.resource, object);
        let Ok(watcher) = &self.watcher else { return Ok(None) };
        let seen = if watcher.selection().needs_conversion {
            let mut event = event.clone();
            event.object = serve(event.object).await?;
            if let Some(old) = event.old.take() {
                event.old = Some(serve(old).await?);
            }
            watcher.selection().watch_event(&event)
        } else {
            watcher.selection().watch_event(event)
        };
        let Some(mut seen) = seen else { return Ok(None) };

        if !self.is_metadata_only {
            let (WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object)) =
                &mut seen;
            // A deleted object was current until the revision of its event.
            let revision = object.revision - 1;
            self.cacher.load_elided(&self.cache, std::slice::from_mut(object), revision).await?;
        }
        if self.skips_conversion() {
            return Ok(Some(StreamEvent::Object(seen)));
        }
        Ok(Some(StreamEvent::Object(match seen {
            WatchEvent::Added(object) => WatchEvent::Added(serve(object).await?),
            WatchEvent::Modified(object) => WatchEvent::Modified(serve(object).await?),
            WatchEvent::Deleted(object) => WatchEvent::Deleted(serve(object).await?),
        })))
    }

    /// Whether objects are selected and sent in their storage version, without conversion.
    fn skips_conversion(&self) -> bool {
        self.as_stored && self.watcher.as_ref().is_ok_and(|watcher| !watcher.selection().needs_conversion)
    }

    fn bookmark(&mut self, ends_initial: bool) -> Option<StreamEvent> {
        let watcher = self.watcher.as_mut().ok().filter(|_| self.bookmarks)?;
        watcher.advance(self.cacher.applied());
        Some(StreamEvent::Bookmark(bookmark::json(&self.resource, watcher.revision(), ends_initial)))
    }
}

/// A time that is fixed for each user. A kubelet's bookmarks then share a packet, and those of all nodes are spread out
/// over whole seconds, so that many share a wake-up.
fn phase(user: &str) -> Instant {
    static ORIGIN: LazyLock<(Instant, RandomState)> = LazyLock::new(|| (Instant::now(), RandomState::new()));
    ORIGIN.0 + Duration::from_secs(ORIGIN.1.hash_one(user) % BOOKMARK_INTERVAL.as_secs())
}

fn until_phase(now: Instant, phase: Instant) -> Duration {
    BOOKMARK_INTERVAL - Duration::from_nanos(((now - phase).as_nanos() % BOOKMARK_INTERVAL.as_nanos()) as u64)
}

/// When the next bookmark is due: after `delay`, and shortly before the end. After that, the end itself.
fn next_bookmark(now: Instant, delay: Duration, end: Instant) -> Instant {
    let last = end - BOOKMARK_BEFORE_END.min(end - now);
    let next = now + delay;
    if last > now { next.min(last) } else { next.min(end) }
}

fn too_old(from: i64, current: i64) -> StreamEvent {
    // 410 in both cases: it is the one code on which every client lists again.
    let error = Error::Expired(if from > current {
        format!("resource version {from} is ahead of the store ({current}), which may have been restored")
    } else {
        format!("too old resource version: {from} ({current})")
    });
    StreamEvent::Error(error.status().to_string().into())
}

fn check_watch(request: &Request) -> Result<(), Error> {
    const MATCH: &str = "resourceVersionMatch";
    let (kind, initial) = (request.query.text(MATCH), request.query.boolean("sendInitialEvents").is_some());
    let mut errors = Vec::new();
    let mut forbid = |why: &str| errors.push(FieldError::new(Cause::Forbidden, MATCH, None, why));
    if initial && kind != "NotOlderThan" {
        forbid("sendInitialEvents requires setting resourceVersionMatch to NotOlderThan");
    }
    if !kind.is_empty() && !initial {
        forbid("resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided");
    }
    // Upstream adds a match of its own to a watch that begins with the present state.
    let is_fresh = !initial && matches!(request.query.text("resourceVersion"), "" | "0");
    if is_fresh && !request.query.text("continue").is_empty() {
        forbid("resourceVersionMatch is forbidden when continue is provided");
    }
    if !matches!(kind, "" | "NotOlderThan") {
        let message = format!("Unsupported value: {kind:?}: supported values: \"NotOlderThan\"");
        errors.push(FieldError { cause: Cause::NotSupported, field: MATCH.to_owned(), message });
    }
    request.query.integer("limit")?;
    if errors.is_empty() { Ok(()) } else { Err(Error::invalid_options("ListOptions", errors)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bookmarks_of_a_user_fall_together() {
        let at = |seconds| phase("a") + Duration::from_secs(seconds);
        let next = |seconds| at(seconds) + until_phase(at(seconds), phase("a"));
        assert_eq!([60, 61, 119, 120].map(next), [120, 120, 120, 180].map(at));
    }

    #[test]
    fn no_bookmark_delays_the_end() {
        let now = Instant::now();
        let next = |seconds| next_bookmark(now, BOOKMARK_INTERVAL, now + Duration::from_secs(seconds)) - now;
        assert_eq!([1, 2, 3, 61, 600].map(next), [1, 2, 1, 59, 60].map(Duration::from_secs));
    }
}
