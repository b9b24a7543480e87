//! A network that loses, delays, repeats and reorders.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;

/// The network's current faults. Members are named by their slots, and times are in microseconds.
#[derive(Debug, Default)]
pub(super) struct NetworkFaults {
    /// Until then, nothing from this member arrives, or nothing arrives there.
    mute: BTreeMap<usize, u64>,
    deaf: BTreeMap<usize, u64>,
    bad_until: u64,
}

impl NetworkFaults {
    pub(super) fn mute(&mut self, member: usize, until: u64) {
        self.mute.insert(member, until);
    }

    pub(super) fn deafen(&mut self, member: usize, until: u64) {
        self.deaf.insert(member, until);
    }

    pub(super) fn worsen(&mut self, until: u64) {
        self.bad_until = until;
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Whether messages get from one to the other.
    pub(super) fn connects(&self, from: usize, to: usize, time: u64) -> bool {
        let over = |until: Option<&u64>| until.is_none_or(|until| *until <= time);
        over(self.mute.get(&from)) && over(self.deaf.get(&to))
    }

    /// After how long a message arrives: never, once, or several times.
    pub(super) fn delays(&self, random: &mut StdRng, time: u64, is_repeatable: bool) -> Vec<u64> {
        let usual = |random: &mut StdRng| random.random_range(100..1_500);
        if time >= self.bad_until {
            return vec![usual(random)];
        }
        let late = |random: &mut StdRng| random.random_range(100..400_000);
        match random.random_range(0..10) {
            0..2 => Vec::new(),
            2..4 => vec![late(random)],
            4..6 if is_repeatable => vec![usual(random), late(random)],
            _ => vec![usual(random)],
        }
    }
}
