//! Keeps the protobuf encodings of objects within one memory budget. Upstream's `cachingObject` does so for a watch
//! event while it is dispatched.
//!
//! An encoding belongs to its object's [`EncodingSlot`] and is freed with it. Two queues decide when it goes earlier.
//! The retained queue admits only what fits and evicts only what is idle, so a list larger than the budget keeps the
//! same part cached each time, where LRU would miss on every item. All other encodings pass through a FIFO queue.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use api::protobuf::Encoded;
use parking_lot::Mutex;

const MAX_RETAINED_BYTES: usize = 64 << 20;
/// Holds an event until its watchers have it, and a page of a list between counting and sending.
const MAX_RECENT_BYTES: usize = 8 << 20;
/// A retained encoding that nobody has read for this long may be evicted.
const MAX_IDLE: Duration = Duration::from_secs(300);
/// The memory of an encoding besides its message: framing, slot and queue entry.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Retained entries that each new encoding checks for eviction.
const SWEEP_STEPS: usize = 4;

static QUEUES: Mutex<Queues> = Mutex::new(Queues::new(MAX_RETAINED_BYTES, MAX_RECENT_BYTES));

/// An object's place for one encoding. Allocates on first use.
#[derive(Debug, Default)]
pub(crate) struct EncodingSlot(OnceLock<Arc<Mutex<Slot>>>);

/// How long a new encoding is worth keeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Until the other watchers have read it.
    Brief,
    /// As long as it is read, if the budget allows.
    WhileUsed,
}

#[derive(Debug, Default)]
struct Slot {
    encoded: Option<Encoded>,
    message_length: Option<usize>,
    /// Whether it was read since the last sweep.
    was_read: bool,
}

impl EncodingSlot {
    /// The encoding, if it is cached.
    pub(crate) fn get(&self) -> Option<Encoded> {
        let mut slot = self.0.get()?.lock();
        slot.was_read = true;
        slot.encoded.clone()
    }

    /// The length of the message, if it was ever encoded. It survives eviction.
    pub(crate) fn message_length(&self) -> Option<usize> {
        self.0.get()?.lock().message_length
    }

    /// Fills the slot unless another thread did so first. `encode` must give the same bytes each time.
    pub(crate) fn fill(&self, retention: Retention, encode: impl FnOnce() -> Encoded) -> Encoded {
        self.fill_in(&QUEUES, Instant::now(), retention, encode)
    }

    fn fill_in(
        &self,
        queues: &Mutex<Queues>,
        now: Instant,
        retention: Retention,
        encode: impl FnOnce() -> Encoded,
    ) -> Encoded {
        let shared = self.0.get_or_init(Arc::default);
        let mut slot = shared.lock();
        if let Some(encoded) = &slot.encoded {
            return encoded.clone();
        }
        let encoded = encode();
        let length = encoded.message().len();
        *slot = Slot { encoded: Some(encoded.clone()), message_length: Some(length), was_read: false };
        // Eviction locks the queues first, and then a slot.
        drop(slot);
        let entry =
            Entry { slot: Arc::downgrade(shared), bytes: length + ENTRY_OVERHEAD_BYTES, read_at: now };
        queues.lock().insert(entry, retention);
        encoded
    }
}

/// Every filled slot has one entry in one of these.
struct Queues {
    retained: Queue,
    recent: Queue,
}

struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    max_bytes: usize,
}

struct Entry {
    slot: Weak<Mutex<Slot>>,
    bytes: usize,
    /// When it was encoded, or a sweep last found that it had been read.
    read_at: Instant,
}

impl Queues {
    const fn new(max_retained_bytes: usize, max_recent_bytes: usize) -> Self {
        Self { retained: Queue::new(max_retained_bytes), recent: Queue::new(max_recent_bytes) }
    }

    fn insert(&mut self, entry: Entry, retention: Retention) {
        self.sweep(entry.read_at);
        if retention == Retention::WhileUsed && self.retained.bytes + entry.bytes <= self.retained.max_bytes {
            return self.retained.push(entry);
        }
        self.recent.push(entry);
        while self.recent.bytes > self.recent.max_bytes {
            if let Some(slot) = self.recent.pop().and_then(|oldest| oldest.slot.upgrade()) {
                slot.lock().encoded = None;
            }
        }
    }

    /// Rotates the retained queue by a few entries, without those that are idle or whose object is gone.
    fn sweep(&mut self, now: Instant) {
        for _ in 0..SWEEP_STEPS {
            let Some(mut entry) = self.retained.pop() else { return };
            let Some(slot) = entry.slot.upgrade() else { continue };
            let mut slot = slot.lock();
            if std::mem::take(&mut slot.was_read) {
                entry.read_at = now;
            }
            if now.saturating_duration_since(entry.read_at) < MAX_IDLE {
                self.retained.push(entry);
            } else {
                slot.encoded = None;
            }
        }
    }
}

impl Queue {
    const fn new(max_bytes: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, max_bytes }
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes;
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Entry> {
        self.entries.pop_front().inspect(|entry| self.bytes -= entry.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::Retention::{Brief, WhileUsed};
    use super::*;

    /// An empty ConfigMap has its empty metadata.
    const MESSAGE_BYTES: usize = 2;

    /// Queues with capacity for 10 retained and 2 recent encodings.
    fn queues() -> Mutex<Queues> {
        let entry = MESSAGE_BYTES + ENTRY_OVERHEAD_BYTES;
        Mutex::new(Queues::new(10 * entry, 2 * entry))
    }

    fn slots(count: usize) -> Vec<EncodingSlot> {
        (0..count).map(|_| EncodingSlot::default()).collect()
    }

    /// Reads every slot, and returns how many had to be encoded.
    fn misses(queues: &Mutex<Queues>, slots: &[EncodingSlot], now: Instant, retention: Retention) -> usize {
        let schema = api::schema::builtin("", "v1", "ConfigMap").unwrap();
        let mut misses = 0;
        for slot in slots.iter().filter(|slot| slot.get().is_none()) {
            slot.fill_in(queues, now, retention, || {
                misses += 1;
                api::protobuf::transcode(b"{}", "v1", "ConfigMap", &schema).unwrap()
            });
        }
        misses
    }

    #[test]
    fn a_scan_beyond_the_budget_keeps_its_cached_part_and_all_lengths() {
        let (queues, listed, start) = (queues(), slots(30), Instant::now());
        let scans = [0, 1, 2].map(|round| misses(&queues, &listed, start + MAX_IDLE * round, WhileUsed));
        assert_eq!(scans, [30, 20, 20]);
        assert_eq!(listed.iter().filter_map(EncodingSlot::get).count(), 12);
        assert!(listed.iter().all(|slot| slot.message_length() == Some(MESSAGE_BYTES)));
    }

    #[test]
    fn events_are_shared_at_a_full_budget_and_take_none_of_it() {
        let (queues, listed, events, now) = (queues(), slots(10), slots(40), Instant::now());
        misses(&queues, &events[..20], now, Brief);
        misses(&queues, &listed, now, WhileUsed);
        for event in events[20..].chunks(1) {
            assert_eq!([(); 3].map(|()| misses(&queues, event, now, Brief)), [1, 0, 0]);
        }
        assert_eq!(misses(&queues, &listed, now, WhileUsed), 0);
    }

    #[test]
    fn idle_and_dropped_objects_give_up_their_budget() {
        let (queues, idle, now) = (queues(), slots(10), Instant::now());
        misses(&queues, &idle, now, WhileUsed);
        for listed in [slots(10), slots(10)] {
            assert_eq!([(); 2].map(|()| misses(&queues, &listed, now + MAX_IDLE, WhileUsed)), [10, 0]);
        }
        assert!(idle.iter().all(|slot| slot.get().is_none()));
    }
}
