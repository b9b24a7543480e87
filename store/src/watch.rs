//! The watches of one client stream: requests in, responses out. The state keeps the changes, so nothing
//! waits here; whoever calls decides when the client is ready for more.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcd::watch_create_request::FilterType;
use proto::etcd::{ResponseHeader, WatchCreateRequest, WatchResponse};

use crate::metrics::METRICS;
use crate::mvcc::{ChangesWanted, KeyRange};
use crate::planted::{Mistake, planted};
use crate::shared::Shared;
use crate::watchers::{Mailbox, Watcher};

/// Bytes of events read from the state at a time.
const CHUNK: usize = 64 << 10;
/// Size at which a response is split for clients that can put it together again.
const FRAGMENT: usize = 3 << 19;
/// The ID of responses that are about all watches of a stream, or about one that never began.
const NO_WATCH: i64 = -1;

/// Any number of watches.
#[derive(Debug)]
pub(crate) struct Watches {
    shared: Arc<Shared>,
    pub(crate) mailbox: Arc<Mailbox>,
    /// Have news; taken from the mailbox in one go.
    pending: VecDeque<Arc<Watcher>>,
    /// What one of them was told last: the others often watch the same.
    told: Option<Told>,
    watches: BTreeMap<i64, Watched>,
    next_id: i64,
    /// Later changes are held back; see [`Watches::hold`].
    ceiling: i64,
}

#[derive(Debug)]
struct Watched {
    watcher: Arc<Watcher>,
    /// First revision it has not seen.
    next: i64,
    wanted: ChangesWanted,
    fragment: bool,
    /// Wants to hear from time to time that nothing has happened.
    progress: bool,
    /// Nothing was sent since the last time.
    idle: bool,
}

/// The answer to a question that several watches have.
#[derive(Debug)]
struct Told {
    range: Arc<KeyRange>,
    wanted: ChangesWanted,
    from: i64,
    /// Of the state when it was read.
    revision: i64,
    /// Encoded.
    events: Vec<Bytes>,
    upto: i64,
    header: Option<ResponseHeader>,
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.watches.values().for_each(|watched| self.shared.watchers.remove(&watched.watcher));
    }
}

impl Watches {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let (mailbox, pending, watches) = (Arc::default(), VecDeque::new(), BTreeMap::new());
        Self { shared, mailbox, pending, told: None, watches, next_id: 0, ceiling: i64::MAX }
    }

    fn response(&self, response: WatchResponse, revision: i64) -> WatchResponse {
        WatchResponse { header: self.shared.header(revision), ..response }
    }

    /// Of the state, at the moment.
    pub(crate) fn revision(&self) -> i64 {
        self.shared.state.read().kv.revision()
    }

    /// Begins a watch, or says why not.
    pub(crate) fn create(&mut self, mut request: WatchCreateRequest) -> WatchResponse {
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        // Copied, because the request's bytes are a slice of what the connection received in one go.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let range = KeyRange::new(own(&request.key), own(&request.range_end));
        if let Some(reason) = self.refusal(&request, &range) {
            return self.refuse(reason.to_owned());
        }
        let id = self.choose_id(request.watch_id);
        let watcher = self.shared.watchers.add(id, range, &self.mailbox);
        // Only now: what changes after this revision is announced to the watcher.
        let revision = self.revision();
        let late = i64::from(planted(Mistake::WatchStartsLate));
        let next = if request.start_revision == 0 { revision + 1 } else { request.start_revision + late };
        if next <= revision {
            watcher.announce(next);
        }
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        let wanted = ChangesWanted {
            puts: !filters(FilterType::Noput),
            deletes: !filters(FilterType::Nodelete),
            previous: request.prev_kv,
        };
        let (fragment, progress) = (request.fragment, request.progress_notify);
        self.watches.insert(id, Watched { watcher, next, wanted, fragment, progress, idle: true });
        self.response(WatchResponse { watch_id: id, created: true, ..Default::default() }, revision)
    }

    /// The answer to a request for a watch that does not begin.
    pub(crate) fn refuse(&self, cancel_reason: String) -> WatchResponse {
        let response = WatchResponse {
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..Default::default()
        };
        self.response(response, self.revision())
    }

    fn refusal(&self, request: &WatchCreateRequest, range: &KeyRange) -> Option<&'static str> {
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
        let watched = self.watches.remove(&id)?;
        self.shared.watchers.remove(&watched.watcher);
        let response = WatchResponse { watch_id: id, canceled: true, ..Default::default() };
        Some(self.response(response, self.revision()))
    }

    /// Looks which watches have news; false if none has.
    pub(crate) fn gather(&mut self) -> bool {
        self.pending.extend(self.mailbox.take());
        !self.pending.is_empty()
    }

    /// Adds a chunk of what the next of those is to be told; false once each has had its turn. One that is not
    /// through yet has news again.
    pub(crate) fn next(&mut self, responses: &mut Vec<WatchResponse>) -> bool {
        let Some(watcher) = self.pending.pop_front() else {
            self.told = None;
            return false;
        };
        let news = watcher.take_news();
        let known = self.watches.get(&watcher.id).filter(|known| Arc::ptr_eq(&known.watcher, &watcher));
        let Some(watched) = known else { return true };
        let (fragment, from) = (watched.fragment, watched.next.max(news));
        if from > self.ceiling {
            watcher.announce(from);
            return true;
        }
        let told = match self.read(&watcher.range, from, watched.wanted) {
            Ok(told) => told,
            Err(compact_revision) => {
                let ended = self.cancel(watcher.id);
                responses.extend(ended.map(|response| WatchResponse { compact_revision, ..response }));
                return true;
            }
        };
        if told.upto < told.revision {
            watcher.announce(told.upto + 1);
        }
        let (upto, header, events) = (told.upto, told.header, told.events.clone());
        self.told = Some(told);
        if let Some(watched) = self.watches.get_mut(&watcher.id) {
            watched.next = watched.next.max(upto + 1);
            watched.idle &= events.is_empty();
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
    fn read(&mut self, range: &Arc<KeyRange>, from: i64, wanted: ChangesWanted) -> Result<Told, i64> {
        let state = self.shared.state.read();
        let revision = state.kv.revision();
        let is_same = |told: &Told| {
            (told.revision, told.from, told.wanted) == (revision, from, wanted)
                && Arc::ptr_eq(&told.range, range)
        };
        if let Some(told) = self.told.take().filter(is_same) {
            return Ok(told);
        }
        let changes = state.kv.changes(range, from, CHUNK, &wanted);
        let (mut events, upto) = changes.map_err(|_| state.kv.compacted())?;
        drop(state);
        events.retain(|event| event.kv.as_ref().is_none_or(|kv| kv.mod_revision <= self.ceiling));
        let upto = upto.min(self.ceiling);
        let events = events.into_iter().map(|event| event.encode_to_vec().into()).collect();
        Ok(Told {
            range: range.clone(),
            wanted,
            from,
            revision,
            events,
            upto,
            header: self.shared.header(upto),
        })
    }

    /// The revision up to which every change is known to the watches concerned. Once they have been told
    /// all their news, a report of progress may name it.
    pub(crate) fn known(&self) -> i64 {
        self.shared.watchers.announced()
    }

    /// Holds back what is newer than the present revision, and returns that. Progress can only be reported with all
    /// watches at one revision, where they would never be while writes go on. Call it between two turns.
    pub(crate) fn hold(&mut self) -> i64 {
        self.ceiling = self.revision();
        self.ceiling
    }

    /// Ends the hold if all up to it has been told; false if another turn is needed.
    pub(crate) fn release(&mut self) -> bool {
        let is_through = self.known() >= self.ceiling && !self.mailbox.has_news_upto(self.ceiling);
        if is_through {
            self.ceiling = i64::MAX;
        }
        is_through
    }

    /// Answers a request for progress: no watch of this stream will see a change at or before `revision`,
    /// up to which all news must have been told.
    pub(crate) fn progress(&self, revision: i64) -> Option<WatchResponse> {
        let revision = if planted(Mistake::ProgressAhead) { self.known() } else { revision };
        // A watch from a revision yet to come has no progress to speak of.
        let all_there = self.watches.values().all(|watched| watched.next <= revision + 1);
        let response = WatchResponse { watch_id: NO_WATCH, ..Default::default() };
        (!self.watches.is_empty() && all_there).then(|| self.response(response, revision))
    }

    /// The same for each watch that asked to hear it from time to time, and had no events meanwhile.
    pub(crate) fn regular_progress(&mut self, revision: i64) -> Vec<WatchResponse> {
        let is_due = |watched: &mut Watched| {
            watched.progress && std::mem::replace(&mut watched.idle, true) && watched.next <= revision + 1
        };
        let due = self.watches.iter_mut().filter_map(|(id, watched)| is_due(watched).then_some(*id));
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
            Some(piece) if size <= FRAGMENT || piece.is_empty() => piece.push(event),
            _ => {
                size = length;
                pieces.push(vec![event]);
            }
        }
    }
    pieces
}
