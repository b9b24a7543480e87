//! What a read or a watch may return, given the writes that were acknowledged.

use std::collections::HashMap;

use anyhow::{Result, ensure};

/// An object with one writer, which reads it and then writes a new number on the condition of that resourceVersion.
/// It starts at 0.
#[derive(Clone, Debug, Default)]
pub struct Register {
    known: u64,
    /// Writes of unknown outcome. They have the same precondition, so at most one is applied, at any later time.
    unacknowledged: Vec<u64>,
}

impl Register {
    /// Records a write that succeeded.
    pub fn acknowledged(&mut self, value: u64) {
        *self = Self { known: value, unacknowledged: Vec::new() };
    }

    /// Records a write that failed, and may still be applied.
    pub fn unacknowledged(&mut self, value: u64) {
        self.unacknowledged.push(value);
    }

    /// Fails unless a linearizable read may return `value`.
    pub fn read(&mut self, value: u64) -> Result<()> {
        if self.unacknowledged.contains(&value) {
            self.acknowledged(value);
        }
        ensure!(value == self.known, "read {value} after {} was acknowledged or read", self.known);
        Ok(())
    }
}

/// The last value that a watch delivered for each register.
#[derive(Debug, Default)]
pub struct Watched(HashMap<String, u64>);

impl Watched {
    /// Whether the write of `value`, or a later one, was delivered.
    pub fn has_reached(&self, name: &str, value: u64) -> bool {
        self.0.get(name).copied().unwrap_or(0) >= value
    }

    /// Fails if an event was skipped, repeated or reordered. Each write names the value that it replaced.
    pub fn event(&mut self, name: &str, previous: u64, value: u64) -> Result<()> {
        let last = self.0.insert(name.to_owned(), value).unwrap_or(0);
        ensure!(
            last == previous,
            "{name}: the watch delivered {value} after {last}, but it replaced {previous}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_invented_write_fails() {
        let mut register = Register::default();
        register.acknowledged(1);
        assert_eq!([0, 2, 1].map(|value| register.read(value).is_ok()), [false, false, true]);
    }

    #[test]
    fn one_unacknowledged_write_may_appear_late_and_then_stays() {
        let mut register = Register::default();
        register.unacknowledged(1);
        register.unacknowledged(2);
        assert_eq!([0, 1, 0, 2].map(|value| register.read(value).is_ok()), [true, true, false, false]);
    }

    #[test]
    fn a_repeated_or_skipped_event_fails() {
        let mut watched = Watched::default();
        let events = [("a", 0, 1), ("b", 0, 2), ("a", 1, 3), ("a", 1, 3), ("b", 4, 5)];
        let results = events.map(|(name, previous, value)| watched.event(name, previous, value).is_ok());
        assert_eq!(results, [true, true, true, false, false]);
        let last = [("a", 3), ("a", 4), ("c", 0), ("c", 1)];
        assert_eq!(last.map(|(name, value)| watched.has_reached(name, value)), [true, false, true, false]);
    }
}
