//! The watches of one client stream, like etcd's `serverWatchStream`: requests in, responses out. Events are read from
//! the MVCC store and not queued here; the calling task decides when the client is ready for more.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcd::watch_create_request::FilterType;
use proto::etcd::{ResponseHeader, WatchCreateRequest, WatchResponse};

use crate::metrics::METRICS;
use crate::mvcc::{EventFilter, KeyRange};
use crate::planted::{Bug, planted};
use crate::shared::Shared;
use crate::watchers::{ReadyQueue, Watcher};

/// Bytes of events read from the state at a time.
const CHUNK_SIZE: usize = 64 << 10;
/// Size at which a response is split for clients that can put it together again.
const FRAGMENT_SIZE: usize = 3 << 19;
/// The ID of responses that are about all watches of a stream, or about one that never began.
const NO_WATCH: i64 = -1;

/// The watches of one client stream.
#[derive(Debug)]
pub(crate) struct ServerWatchStream {
    shared: Arc<Shared>,
    pub(crate) ready_queue: Arc<ReadyQueue>,
    /// The watchers with pending events that were taken from the ready queue.
    pending: VecDeque<Arc<Watcher>>,
    /// The chunk that was read last: other watches of the stream often need the same.
    chunk: Option<EventChunk>,
    watches: BTreeMap<i64, WatchState>,
    next_id: i64,
    /// Later changes are held back; see [`ServerWatchStream::hold`].
    ceiling: i64,
}

#[derive(Debug)]
struct WatchState {
    watcher: Arc<Watcher>,
    /// First revision it has not seen.
    next: i64,
    wanted: EventFilter,
    fragment: bool,
    /// Whether the watch requested progress notifications.
    progress: bool,
    /// Whether no event was sent since the last progress notification.
    idle: bool,
}

/// Encoded events of a range, which equal watches share.
#[derive(Debug)]
struct EventChunk {
    range: Arc<KeyRange>,
    wanted: EventFilter,
    from: i64,
    /// The store's revision when the events were read.
    revision: i64,
    events: Vec<Bytes>,
    upto: i64,
    header: Option<ResponseHeader>,
}

impl Drop for ServerWatchStream {
    fn drop(&mut self) {
        self.watches.values().for_each(|watch| self.shared.watchers.remove(&watch.watcher));
        // A queued watcher and its queue own each other.
        self.ready_queue.take();
    }
}

impl ServerWatchStream {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let (ready_queue, pending, watches) = (Arc::default(), VecDeque::new(), BTreeMap::new());
        Self { shared, ready_queue, pending, chunk: None, watches, next_id: 0, ceiling: i64::MAX }
    }

    fn response(&self, response: WatchResponse, revision: i64) -> WatchResponse {
        WatchResponse { header: self.shared.header(revision), ..response }
    }

    /// The store's current revision.
    pub(crate) fn revision(&self) -> i64 {
        self.shared.state.read().kv.revision()
    }

    /// Creates a watch, or responds with the reason why not.
    pub(crate) fn create(&mut self, mut request: WatchCreateRequest) -> WatchResponse {
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        // Copied, because the request's bytes are a slice of what the connection received in one go.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let range = KeyRange::new(own(&request.key), own(&request.range_end));
        if let Some(reason) = self.rejection(&request, &range) {
            return self.reject(reason.to_owned());
        }
        let id = self.choose_id(request.watch_id);
        let watcher = self.shared.watchers.add(id, range, &self.ready_queue);
        // Read only now: the watcher is notified of all changes after this revision.
        let revision = self.revision();
        let late = i64::from(planted(Bug::WatchStartsLate));
        let next = if request.start_revision == 0 { revision + 1 } else { request.start_revision + late };
        if next <= revision {
            watcher.notify(next);
        }
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        let wanted = EventFilter {
            puts: !filters(FilterType::Noput),
            deletes: !filters(FilterType::Nodelete),
            previous: request.prev_kv,
        };
        let (fragment, progress) = (request.fragment, request.progress_notify);
        self.watches.insert(id, WatchState { watcher, next, wanted, fragment, progress, idle: true });
        self.response(WatchResponse { watch_id: id, created: true, ..Default::default() }, revision)
    }

    /// Builds the response to a create request that is rejected.
    pub(crate) fn reject(&self, cancel_reason: String) -> WatchResponse {
        let response = WatchResponse {
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..Default::default()
        };
        self.response(response, self.revision())
    }

    fn rejection(&self, request: &WatchCreateRequest, range: &KeyRange) -> Option<&'static str> {
        if request.start_revision < 0 {
            Some("etcdserver: mvcc: required revision has been compacted")
        } else if range.is_empty() {
            Some("mvcc: watcher range is empty")
        } else if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else {
            None
        }
    }

    /// The client's own choice, or the next free ID.
    fn choose_id(&mut self, wanted: i64) -> i64 {
        if wanted != 0 {
            return wanted;
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Ends a watch, if there is one of that ID.
    pub(crate) fn cancel(&mut self, id: i64) -> Option<WatchResponse> {
        let watch = self.watches.remove(&id)?;
        self.shared.watchers.remove(&watch.watcher);
        let response = WatchResponse { watch_id: id, canceled: true, ..Default::default() };
        Some(self.response(response, self.revision()))
    }

    /// Collects the watches with pending events; false if there is none.
    pub(crate) fn gather(&mut self) -> bool {
        self.pending.extend(self.ready_queue.take());
        !self.pending.is_empty()
    }

    /// Adds one chunk of events for the next collected watch; false once each has had its turn. A watch with more
    /// events is queued again.
    pub(crate) fn next(&mut self, responses: &mut Vec<WatchResponse>) -> bool {
        let Some(watcher) = self.pending.pop_front() else {
            self.chunk = None;
            return false;
        };
        let pending_from = watcher.take_pending();
        let known = self.watches.get(&watcher.id).filter(|known| Arc::ptr_eq(&known.watcher, &watcher));
        let Some(watch) = known else { return true };
        let (fragment, from) = (watch.fragment, watch.next.max(pending_from));
        if from > self.ceiling {
            watcher.notify(from);
            return true;
        }
        let chunk = match self.read(&watcher.range, from, watch.wanted) {
            Ok(chunk) => chunk,
            Err(compact_revision) => {
                let ended = self.cancel(watcher.id);
                responses.extend(ended.map(|response| WatchResponse { compact_revision, ..response }));
                return true;
            }
        };
        if chunk.upto < chunk.revision {
            watcher.notify(chunk.upto + 1);
        }
        let (upto, header, events) = (chunk.upto, chunk.header, chunk.events.clone());
        self.chunk = Some(chunk);
        if let Some(watch) = self.watches.get_mut(&watcher.id) {
            watch.next = watch.next.max(upto + 1);
            watch.idle &= events.is_empty();
        }
        if events.is_empty() {
            return true;
        }
        METRICS.events.inc_by(events.len() as u64);
        let respond = |events, fragment| WatchResponse {
            header,
            watch_id: watcher.id,
            events,
            fragment,
            ..Default::default()
        };
        if fragment {
            let mut pieces = fragments(events);
            let last = pieces.pop().unwrap_or_default();
            responses.extend(pieces.into_iter().map(|events| respond(events, true)));
            responses.push(respond(last, false));
        } else {
            responses.push(respond(events, false));
        }
        true
    }

    /// A chunk of the changes in a range, or the revision up to which they are compacted.
    fn read(&mut self, range: &Arc<KeyRange>, from: i64, wanted: EventFilter) -> Result<EventChunk, i64> {
        let state = self.shared.state.read();
        let revision = state.kv.revision();
        let is_same = |chunk: &EventChunk| {
            (chunk.revision, chunk.from, chunk.wanted) == (revision, from, wanted)
                && Arc::ptr_eq(&chunk.range, range)
        };
        if let Some(chunk) = self.chunk.take().filter(is_same) {
            return Ok(chunk);
        }
        let changes = state.kv.changes(range, from, CHUNK_SIZE, &wanted);
        let (mut events, upto) = changes.map_err(|_| state.kv.compacted())?;
        drop(state);
        events.retain(|event| event.kv.as_ref().is_none_or(|kv| kv.mod_revision <= self.ceiling));
        let upto = upto.min(self.ceiling);
        let events = events.into_iter().map(|event| event.encode_to_vec().into()).collect();
        Ok(EventChunk {
            range: range.clone(),
            wanted,
            from,
            revision,
            events,
            upto,
            header: self.shared.header(upto),
        })
    }

    /// The revision up to which watchers have been notified. Once their pending events are sent, a progress
    /// notification may name it.
    pub(crate) fn notified_revision(&self) -> i64 {
        self.shared.watchers.notified()
    }

    /// Holds back what is newer than the present revision, and returns that. Progress can only be reported with all
    /// watches at one revision, where they would never be while writes go on. Call it between two turns.
    pub(crate) fn hold(&mut self) -> i64 {
        self.ceiling = self.revision();
        self.ceiling
    }

    /// Ends the hold if all events up to it have been sent; false if another turn is needed.
    pub(crate) fn release(&mut self) -> bool {
        let is_through =
            self.notified_revision() >= self.ceiling && !self.ready_queue.has_pending_upto(self.ceiling);
        if is_through {
            self.ceiling = i64::MAX;
        }
        is_through
    }

    /// Responds to a progress request: no watch of this stream will see a change at or before `revision`, up to which
    /// all events must have been sent.
    pub(crate) fn progress(&self, revision: i64) -> Option<WatchResponse> {
        let revision = if planted(Bug::ProgressAhead) { self.notified_revision() } else { revision };
        // A watch from a revision yet to come has no progress to speak of.
        let all_there = self.watches.values().all(|watch| watch.next <= revision + 1);
        let response = WatchResponse { watch_id: NO_WATCH, ..Default::default() };
        (!self.watches.is_empty() && all_there).then(|| self.response(response, revision))
    }

    /// Builds a progress notification for each watch that requested them and has been idle.
    pub(crate) fn regular_progress(&mut self, revision: i64) -> Vec<WatchResponse> {
        let is_due = |watch: &mut WatchState| {
            watch.progress && std::mem::replace(&mut watch.idle, true) && watch.next <= revision + 1
        };
        let due = self.watches.iter_mut().filter_map(|(id, watch)| is_due(watch).then_some(*id));
        let due: Vec<_> = due.collect();
        let respond = |watch_id| self.response(WatchResponse { watch_id, ..Default::default() }, revision);
        due.into_iter().map(respond).collect()
    }
}

/// Splits events into responses of a size that any client takes.
fn fragments(events: Vec<Bytes>) -> Vec<Vec<Bytes>> {
    let mut pieces = vec![Vec::new()];
    let mut size = 0;
    for event in events {
        let length = event.len();
        size += length;
        match pieces.last_mut() {
            Some(piece) if size <= FRAGMENT_SIZE || piece.is_empty() => piece.push(event),
            _ => {
                size = length;
                pieces.push(vec![event]);
            }
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::auth::SimpleTokens;
    use crate::housekeeping_queue::HousekeepingQueue;
    use crate::shared::Identity;
    use crate::state::State;

    #[test]
    fn a_stream_that_ends_with_pending_events_is_freed() {
        let identity = Identity { cluster: 1, member: 1 };
        let tokens = SimpleTokens::new(Duration::ZERO);
        let (inputs, _) = std::sync::mpsc::channel();
        let (housekeeping, _) = HousekeepingQueue::new(0);
        let shared = Shared::new(identity, State::default(), 0, tokens, inputs, housekeeping);
        let mut stream = ServerWatchStream::new(Arc::new(shared));
        stream.create(WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() });
        assert!(stream.ready_queue.has_pending());

        let queue = Arc::downgrade(&stream.ready_queue);
        drop(stream);
        assert!(queue.upgrade().is_none());
    }
}
