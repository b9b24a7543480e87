//! Reads waiting until this member's state is recent enough to answer them.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::input::Confirmation;

/// After this long the question for the index is taken for lost and asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Reads, from their arrival to the moment their answer cannot be stale.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: Vec<Confirmation>,
    /// Asked the leader for an index, which counts for all reads that had arrived by then.
    asked: Vec<Asked>,
    /// Wait for the state to reach the index.
    known: Vec<(u64, Vec<Confirmation>)>,
    next_context: u64,
}

#[derive(Debug)]
struct Asked {
    context: Bytes,
    since: Instant,
    waiters: Vec<Confirmation>,
}

impl Reads {
    /// `seed` keeps questions apart from those of other members and of an earlier life.
    pub(super) fn new(seed: u64) -> Self {
        Self { next_context: seed, ..Default::default() }
    }

    pub(super) fn arrive(&mut self, waiter: Confirmation) {
        self.arrived.push(waiter);
    }

    /// A question to put to the leader, if any read needs one.
    pub(super) fn question(&mut self, now: Instant) -> Option<Bytes> {
        let lost = |asked: &mut Asked| now.duration_since(asked.since) >= ASK_AGAIN;
        let mut waiters = std::mem::take(&mut self.arrived);
        self.asked.extract_if(.., lost).for_each(|asked| waiters.extend(asked.waiters));
        waiters.retain(|waiter| !waiter.is_closed());
        if waiters.is_empty() {
            return None;
        }
        self.next_context = self.next_context.wrapping_add(1);
        let context = Bytes::copy_from_slice(&self.next_context.to_le_bytes());
        self.asked.push(Asked { context: context.clone(), since: now, waiters });
        Some(context)
    }

    /// A new leader knows nothing of the questions so far.
    pub(super) fn ask_again(&mut self) {
        self.arrived.extend(self.asked.drain(..).flat_map(|asked| asked.waiters));
    }

    /// The leader's answer. It holds for earlier questions, too.
    pub(super) fn answer(&mut self, context: &Bytes, index: u64) {
        let Some(place) = self.asked.iter().position(|asked| asked.context == context) else { return };
        let waiters = self.asked.drain(..=place).flat_map(|asked| asked.waiters).collect();
        self.known.push((index, waiters));
    }

    /// The state has reached the index.
    pub(super) fn applied(&mut self, applied: u64) {
        for (_, waiters) in self.known.extract_if(.., |(index, _)| *index <= applied) {
            for waiter in waiters {
                let _ = waiter.send(Ok(()));
            }
        }
    }
}
