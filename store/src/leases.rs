//! When leases expire. Only the leader counts; its verdict goes through the log like any command.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::planted::{Mistake, planted};

/// The leader's clock for leases; idle on other members.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock(Mutex<Option<HashMap<i64, Running>>>);

/// This member does not lead, and so knows nothing about the time of any lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Idle;

#[derive(Clone, Copy, Debug)]
struct Running {
    ttl: i64,
    deadline: Instant,
}

impl Running {
    fn new(ttl: i64, now: Instant) -> Self {
        // A sum beyond what the clock can hold means never, as good as.
        let never = || now + Duration::from_secs(100 * 365 * 86_400);
        let deadline = now.checked_add(Duration::from_secs(ttl.max(0).unsigned_abs())).unwrap_or_else(never);
        Self { ttl, deadline }
    }
}

impl LeaseClock {
    /// This member has become leader: every lease gets its full time, because nobody knows when its
    /// owner last reported. So none expires early.
    pub(crate) fn start(&self, leases: impl Iterator<Item = (i64, i64)>, now: Instant) {
        let of = |ttl| if planted(Mistake::LeaseClockNotRestarted) { 0 } else { ttl };
        *self.0.lock() = Some(leases.map(|(id, ttl)| (id, Running::new(of(ttl), now))).collect());
    }

    /// Another member leads.
    pub(crate) fn stop(&self) {
        if !planted(Mistake::LeaseExpiredByFollower) {
            *self.0.lock() = None;
        }
    }

    /// A lease was granted.
    pub(crate) fn granted(&self, id: i64, ttl: i64, now: Instant) {
        if let Some(running) = &mut *self.0.lock() {
            running.insert(id, Running::new(ttl, now));
        }
    }

    /// A lease is gone.
    pub(crate) fn revoked(&self, id: i64) {
        if let Some(running) = &mut *self.0.lock() {
            running.remove(&id);
        }
    }

    /// Its owner is alive. Returns the seconds it has again; None if it is gone or past its time.
    pub(crate) fn renew(&self, id: i64, now: Instant) -> Result<Option<i64>, Idle> {
        let mut clock = self.0.lock();
        let lease = clock.as_mut().ok_or(Idle)?.get_mut(&id).filter(|lease| lease.deadline > now);
        Ok(lease.map(|lease| {
            *lease = Running::new(lease.ttl, now);
            lease.ttl
        }))
    }

    /// Whole seconds left; negative once it is past its time, None if it is gone.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Result<Option<i64>, Idle> {
        let clock = self.0.lock();
        let left =
            clock.as_ref().ok_or(Idle)?.get(&id).map(|lease| lease.deadline.saturating_duration_since(now));
        Ok(left.map(|left| if left.is_zero() { -1 } else { left.as_secs() as i64 }))
    }

    /// Leases past their time, at most `limit`.
    pub(crate) fn expired(&self, now: Instant, limit: usize) -> Vec<i64> {
        let clock = self.0.lock();
        let expired = clock.iter().flatten().filter(|(_, lease)| lease.deadline <= now);
        expired.map(|(id, _)| *id).take(limit).collect()
    }
}
