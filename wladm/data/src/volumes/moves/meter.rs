//! Judges from the two agents' reports whether a transfer still makes progress.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

use crate::volumes::transfer::pace::Pace;

const INTERVAL: Duration = Duration::from_secs(1);

/// What one agent has reported.
#[derive(Default)]
pub(super) struct Counters {
    /// The bytes that it has sent to the other.
    pub sent: Cell<u64>,
    /// The bytes of its rsync's I/O; `None` for an earlier release's agent, and if the data is relayed.
    pub work: Cell<Option<u64>>,
    pub has_ended: Cell<bool>,
}

#[derive(Default)]
pub(super) struct Meter {
    pub source: Counters,
    pub target: Counters,
}

/// The limits of one pass.
#[derive(Clone, Copy)]
pub(super) struct Paces {
    /// Whether all that the source reads must arrive at the target. An honest node then exposes the other's false reports.
    pub is_steady: bool,
    /// For reported work.
    pub work: Pace,
    /// For the traffic alone, which may pause while a disk works.
    pub traffic: Pace,
    /// For the target's flush, once the source is done.
    pub flush: Pace,
}

impl Meter {
    pub(super) fn sent(&self) -> u64 {
        self.source.sent.get().saturating_add(self.target.sent.get())
    }

    /// Returns once the transfer no longer keeps its pace.
    pub(super) async fn stall(&self, mut paces: Paces) {
        let mut counted = 0;
        loop {
            sleep(INTERVAL).await;
            let (pace, total) = match self.work(paces.is_steady) {
                _ if self.source.has_ended.get() => (&mut paces.flush, 0),
                Some(work) => (&mut paces.work, work),
                None => (&mut paces.traffic, self.sent()),
            };

            pace.record(INTERVAL, total.saturating_sub(counted));
            counted = total;
            if pace.remaining().is_zero() {
                return;
            }
        }
    }

    /// `None` if the reports do not show all the work.
    fn work(&self, is_steady: bool) -> Option<u64> {
        let reports = [self.source.work.get(), self.target.work.get()];
        match reports {
            _ if is_steady => reports.into_iter().flatten().min(),
            [Some(source), Some(target)] => Some(source.saturating_add(target)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::super::limits::Limits;
    use super::super::protocol::Usage;
    use super::super::rsync::Pass;
    use super::*;

    const SLOW: Option<u64> = Some(32 << 10);
    const FAST: Option<u64> = Some(1 << 30);
    const STUCK: Option<u64> = Some(0);

    /// The minutes after which a pass over 50 GiB stalls, if within ten hours. Each agent reports this much work each
    /// second, and the source claims as much traffic.
    async fn stalls_after(pass: Pass, source: Option<u64>, target: Option<u64>, sent: u64) -> Option<u64> {
        let meter = Meter::default();
        let report = async {
            for second in 1..u64::MAX {
                meter.source.sent.set(sent * second);
                meter.source.work.set(source.map(|bytes| bytes * second));
                meter.target.work.set(target.map(|bytes| bytes * second));
                sleep(INTERVAL).await;
            }
        };

        let usage = Usage { bytes: 50 << 30, apparent_bytes: 50 << 30, ..Usage::default() };
        let paces = Limits { timeout: Duration::from_mins(1), usage }.pass(pass, false);
        let started = Instant::now();
        tokio::select! {
            stalled = timeout(Duration::from_hours(10), meter.stall(paces)) => stalled.ok()?,
            () = report => unreachable!(),
        }
        Some(started.elapsed().as_secs() / 60)
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_volume_needs_real_progress_and_nothing_more() {
        for (pass, source, target, sent, expected, case) in [
            (Pass::First, SLOW, SLOW, 0, None, "a slow link"),
            (Pass::Final, SLOW, STUCK, 0, None, "a slow disk that is compared"),
            (Pass::Final, STUCK, STUCK, 0, Some(1), "a stopped rsync"),
            (Pass::First, FAST, STUCK, 1 << 30, Some(1), "a source that only claims to send"),
            (Pass::First, None, STUCK, 1 << 30, Some(1), "the same, as an earlier release"),
            (Pass::First, STUCK, FAST, 0, Some(1), "a target that only claims to receive"),
            (Pass::Final, FAST, STUCK, 0, Some(27), "more work than the volume can need"),
            (Pass::First, None, None, 32 << 10, None, "earlier releases on a slow link"),
            (Pass::Final, None, SLOW, 0, Some(428), "an earlier release that is silent"),
        ] {
            assert_eq!(stalls_after(pass, source, target, sent).await, expected, "{case}");
        }
    }
}
