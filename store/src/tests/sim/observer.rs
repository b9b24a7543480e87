//! Clients that watch. Whatever happens to the members they ask, they must see every change of their range
//! once and in order, or be told that it was compacted.

use bytes::Bytes;
use proto::etcd::{WatchCreateRequest, WatchResponse};
use rand::RngExt;
use rand::rngs::StdRng;

use super::machine::Running;
use super::revision_log::RevisionLog;
use crate::mvcc::KeyRange;
use crate::watch::ServerWatchStream;

pub(super) struct Observer {
    key: Bytes,
    range_end: Bytes,
    /// The change that each of its two equal watches must see next: a revision, and a slot in it.
    next: [(i64, u32); 2],
    stream: Option<Stream>,
}

struct Stream {
    /// The member's slot, and which of its lives.
    of: (usize, u64),
    watches: ServerWatchStream,
    /// How far the member was when it was last asked for progress.
    progress: Option<i64>,
}

impl Observer {
    pub(super) fn new(key: &'static str, range_end: &'static str) -> Self {
        Self { key: key.into(), range_end: range_end.into(), next: [(2, 0); 2], stream: None }
    }

    fn range(&self) -> KeyRange {
        KeyRange::new(self.key.clone(), self.range_end.clone())
    }

    /// Reads pending events from a member, with new watches if it has restarted or is another one.
    pub(super) fn poll(
        &mut self,
        random: &mut StdRng,
        (slot, incarnation, member): (usize, u64, &Running),
        revision_log: &RevisionLog,
    ) -> Result<(), String> {
        if self.stream.as_ref().is_none_or(|stream| stream.of != (slot, incarnation)) {
            let mut watches = ServerWatchStream::new(member.shared.clone());
            // A revision comes as a whole, so it is either all seen or not at all.
            for (start_revision, _) in self.next {
                watches.create(WatchCreateRequest {
                    key: self.key.clone(),
                    range_end: self.range_end.clone(),
                    start_revision,
                    fragment: random.random(),
                    ..Default::default()
                });
            }
            self.stream = Some(Stream { of: (slot, incarnation), watches, progress: None });
        }
        let Some(mut stream) = self.stream.take() else { return Ok(()) };
        if let Some(revision) = stream.progress.take() {
            let reported = stream.watches.progress(revision).and_then(|response| response.header);
            self.check_progress(reported.map_or(0, |header| header.revision), revision_log)?;
        }
        let known = stream.watches.notified_revision();
        let mut rounds = random.random_range(1..4);
        while rounds > 0 && stream.watches.gather() {
            let mut responses = Vec::new();
            while stream.watches.next(&mut responses) {
                for response in responses.drain(..) {
                    if !self.take(response, revision_log)? {
                        return Ok(());
                    }
                }
            }
            rounds -= 1;
        }
        stream.progress = (!stream.watches.gather()).then_some(known);
        self.stream = Some(stream);
        Ok(())
    }

    /// Takes a response; false if it ends the watch.
    fn take(&mut self, response: WatchResponse, revision_log: &RevisionLog) -> Result<bool, String> {
        let range = self.range();
        let next = &mut self.next[response.watch_id as usize];
        for event in response.decoded().map_err(|error| error.to_string())? {
            let kv = event.kv.unwrap_or_default();
            let expected = revision_log.next_in(&range, *next);
            let Some(record) = expected.filter(|record| {
                (record.revision, record.key(), record.value())
                    == (kv.mod_revision, &kv.key[..], &kv.value[..])
            }) else {
                return Err(format!("a watch received {kv:?}, next was {expected:?}"));
            };
            *next = (record.revision, record.sub + 1);
        }
        if next.1 > 0 && !response.fragment {
            *next = (next.0 + 1, 0);
        }
        if response.compact_revision > 0 {
            if response.compact_revision <= next.0 {
                return Err(format!(
                    "a watch from {next:?} was ended by compaction at {}",
                    response.compact_revision
                ));
            }
            *next = (response.compact_revision, 0);
        }
        Ok(!response.canceled)
    }

    /// Nothing up to this revision may be missing.
    pub(super) fn check_progress(&self, revision: i64, revision_log: &RevisionLog) -> Result<(), String> {
        let next = self.next.into_iter().min().unwrap_or_default();
        match revision_log.next_in(&self.range(), next) {
            Some(record) if record.revision <= revision => {
                Err(format!("a watch got progress up to {revision}, but not {record:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Turns to another member.
    pub(super) fn leave(&mut self) {
        self.stream = None;
    }

    /// The member it watches.
    pub(super) fn slot(&self) -> Option<usize> {
        self.stream.as_ref().map(|stream| stream.of.0)
    }
}
