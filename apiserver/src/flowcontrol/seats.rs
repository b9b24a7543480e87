//! Seat accounting and fair queuing (upstream's `QueueSet`), without clock or tasks.
//!
//! Each priority level has nominal seats, and lends some of them while they are idle. A flow may use only a few of its
//! level's queues, so that one busy flow cannot fill them all (shuffle sharding). The queue that has been served least
//! is dispatched next.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The configuration of a priority level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LevelConfig {
    /// `None` for an exempt level.
    pub(super) limits: Option<Limits>,
}

/// Shares and queues of a level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// `nominalConcurrencyShares`.
    pub(super) shares: u32,
    /// `lendablePercent`.
    pub(super) lendable_percent: u32,
    /// `borrowingLimitPercent`; `None` is no limit.
    pub(super) borrowing_percent: Option<u32>,
    /// With 0 queues, requests without a seat are rejected at once.
    pub(super) queues: usize,
    /// How many of the queues one flow may use.
    pub(super) hand_size: usize,
    /// `queueLengthLimit`.
    pub(super) queue_length: usize,
}

/// The result of asking for seats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Exempt,
    /// Dispatched with this many seats.
    Seated(u32),
    Queued,
    /// All queues that its flow may use are full.
    Full,
    NoQueue,
}

/// The seats and queues of all priority levels. `W` is the handle of a waiting request.
pub(super) struct Seats<W> {
    total: u32,
    /// Whether a level is waiting for its nominal seats; no level borrows meanwhile.
    is_owed: bool,
    levels: BTreeMap<Arc<str>, Level<W>>,
}

struct Level<W> {
    config: LevelConfig,
    /// The nominal seats; `min_seats` are never lent, and `max_seats` include borrowed ones.
    nominal: u32,
    min_seats: u32,
    max_seats: u32,
    taken: u32,
    queues: Vec<Queue<W>>,
    /// Whether any queue has a request. It spares each request a look at hundreds of queues.
    has_waiting: bool,
    /// The virtual time: the `served` of the last dispatched queue.
    served: u64,
}

struct Queue<W> {
    waiting: VecDeque<(u32, W)>,
    /// The seats dispatched from this queue so far.
    served: u64,
}

/// A dispatched request: its level, seats and waiter.
type Dispatch<W> = (Arc<str>, u32, W);

impl<W> Seats<W> {
    pub(super) fn new(total: u32) -> Self {
        Self { total, is_owed: false, levels: BTreeMap::new() }
    }

    /// Reconfigures the levels. A deleted level is kept until its last request ends.
    pub(super) fn configure(&mut self, configs: BTreeMap<Arc<str>, LevelConfig>) {
        let shares =
            |config: &LevelConfig| config.limits.as_ref().map_or(0, |limits| u64::from(limits.shares));
        let sum: u64 = configs.values().map(shares).sum::<u64>().max(1);
        self.levels.retain(|name, level| configs.contains_key(name) || level.taken > 0 || level.has_waiting);
        for (name, config) in configs {
            let nominal = (u64::from(self.total) * shares(&config)).div_ceil(sum);
            let nominal = u32::try_from(nominal).unwrap_or(u32::MAX);
            let part = |percent: u32| {
                u32::try_from(u64::from(nominal) * u64::from(percent) / 100).unwrap_or(nominal)
            };
            let limits = config.limits.as_ref();
            let level = self.levels.entry(name).or_insert_with(|| Level {
                config: config.clone(),
                nominal,
                min_seats: 0,
                max_seats: 0,
                taken: 0,
                queues: Vec::new(),
                has_waiting: false,
                served: 0,
            });
            level.nominal = nominal;
            level.min_seats = nominal - limits.map_or(0, |limits| part(limits.lendable_percent.min(100)));
            level.max_seats = limits
                .and_then(|limits| limits.borrowing_percent)
                .map_or(u32::MAX, |percent| nominal.saturating_add(part(percent)));
            let wanted = limits.map_or(0, |limits| limits.queues);
            while level.queues.len() < wanted {
                level.queues.push(Queue { waiting: VecDeque::new(), served: level.served });
            }
            // Surplus queues take no new requests, and stay until they are empty.
            while level.queues.len() > wanted
                && level.queues.last().is_some_and(|last| last.waiting.is_empty())
            {
                level.queues.pop();
            }
            level.config = config;
        }
    }

    /// The nominal seats of each level.
    pub(super) fn nominal(&self) -> BTreeMap<Arc<str>, u32> {
        self.levels.iter().map(|(name, level)| (name.clone(), level.nominal)).collect()
    }

    /// Asks for `count` seats. If the request is queued, `waiter` is kept for as long as it `is_alive`.
    pub(super) fn enter(
        &mut self,
        name: &Arc<str>,
        flow: u64,
        count: u32,
        waiter: W,
        is_alive: impl Fn(&W) -> bool,
    ) -> Entry {
        let Some(level) = self.levels.get(name) else { return Entry::Exempt };
        let Some(limits) = level.config.limits.clone() else { return Entry::Exempt };
        let count = count.clamp(1, (level.nominal / 6).max(1));
        if !level.has_waiting && self.has_capacity(name, count) {
            self.level(name).taken += count;
            return Entry::Seated(count);
        }
        if limits.queues == 0 {
            return Entry::NoQueue;
        }
        let level = self.level(name);
        let hand_size = deal(flow, limits.queues.min(level.queues.len()), limits.hand_size);
        let Some(at) = hand_size.into_iter().min_by_key(|&at| level.queues[at].waiting.len()) else {
            return Entry::NoQueue;
        };
        let served = level.served;
        let queue = &mut level.queues[at];
        if queue.waiting.len() >= limits.queue_length {
            queue.waiting.retain(|(_, waiter)| is_alive(waiter));
        }
        if queue.waiting.len() >= limits.queue_length {
            return Entry::Full;
        }
        if queue.waiting.is_empty() {
            // An idle queue earns no credit.
            queue.served = queue.served.max(served);
        }
        queue.waiting.push_back((count, waiter));
        level.has_waiting = true;
        Entry::Queued
    }

    /// Releases seats. Returns the requests that are dispatched as a result, which already hold theirs.
    pub(super) fn leave(
        &mut self,
        name: &Arc<str>,
        count: u32,
        is_alive: impl Fn(&W) -> bool,
    ) -> Vec<Dispatch<W>> {
        if let Some(level) = self.levels.get_mut(name) {
            level.taken = level.taken.saturating_sub(count);
        }
        let mut dispatched = Vec::new();
        // The level that uses least of its nominal seats goes first, so that lent seats return.
        let waiting = self.levels.iter().filter(|(_, level)| level.has_waiting);
        let mut names: Vec<_> = waiting.map(|(name, _)| name.clone()).collect();
        names.sort_by_cached_key(|name| {
            u64::from(self.levels[name].taken) * 1_000 / u64::from(self.levels[name].nominal.max(1))
        });
        // Seats that come back one by one are saved up for a lender's request that needs several.
        self.is_owed = false;
        for name in names {
            while let Some((at, count)) = self.next(&name, &is_alive) {
                if !self.has_capacity(&name, count) {
                    self.is_owed |= self.levels[&name].taken + count <= self.levels[&name].nominal;
                    break;
                }
                let level = self.level(&name);
                level.taken += count;
                let queue = &mut level.queues[at];
                queue.served += u64::from(count);
                level.served = queue.served;
                dispatched
                    .extend(queue.waiting.pop_front().map(|(count, waiter)| (name.clone(), count, waiter)));
            }
        }
        dispatched
    }

    fn level(&mut self, name: &Arc<str>) -> &mut Level<W> {
        self.levels.get_mut(name).expect("the caller has seen the level")
    }

    /// The next queue to dispatch from, and the seats that its first request needs.
    fn next(&mut self, name: &Arc<str>, is_alive: impl Fn(&W) -> bool) -> Option<(usize, u32)> {
        let level = self.levels.get_mut(name)?;
        for queue in &mut level.queues {
            while queue.waiting.front().is_some_and(|(_, waiter)| !is_alive(waiter)) {
                queue.waiting.pop_front();
            }
        }
        let waiting = level.queues.iter().enumerate();
        let first = waiting.filter_map(|(at, queue)| Some((queue.served, at, queue.waiting.front()?.0)));
        let next = first.min().map(|(_, at, count)| (at, count));
        level.has_waiting = next.is_some();
        next
    }

    /// Whether the level may take `count` more seats, from its unlendable ones or from idle ones.
    fn has_capacity(&self, name: &Arc<str>, count: u32) -> bool {
        let level = &self.levels[name];
        let wanted = level.taken.saturating_add(count);
        if level.taken == 0 || wanted <= level.min_seats {
            return true;
        }
        let others =
            self.levels.iter().filter(|(other, level)| *other != name && level.config.limits.is_some());
        let others: u32 = others.map(|(_, level)| level.taken.max(level.min_seats)).sum();
        let max_seats = if self.is_owed { level.nominal } else { level.max_seats };
        wanted <= max_seats && others.saturating_add(wanted) <= self.total
    }
}

/// Shuffle sharding: deals a flow its hand of queues, always the same.
fn deal(flow: u64, queues: usize, hand_size: usize) -> Vec<usize> {
    let (mut rest, mut left): (u64, Vec<usize>) = (flow, (0..queues).collect());
    let mut dealt = Vec::with_capacity(hand_size);
    while dealt.len() < hand_size.max(1) && !left.is_empty() {
        let count = left.len() as u64;
        dealt.push(left.swap_remove(usize::try_from(rest % count).unwrap_or_default()));
        rest /= count;
    }
    dealt
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(shares: u32, lendable_percent: u32, queues: usize) -> LevelConfig {
        LevelConfig {
            limits: Some(Limits {
                shares,
                lendable_percent,
                borrowing_percent: None,
                queues,
                hand_size: 1,
                queue_length: 3,
            }),
        }
    }

    fn seats(total: u32, levels: &[(&str, LevelConfig)]) -> Seats<&'static str> {
        let mut seats = Seats::new(total);
        seats.configure(levels.iter().map(|(name, config)| (Arc::from(*name), config.clone())).collect());
        seats
    }

    fn alive(_: &&'static str) -> bool {
        true
    }

    #[test]
    fn free_seats_are_lent_and_come_back() {
        let (a, b) = (Arc::from("a"), Arc::from("b"));
        let mut seats = seats(
            10,
            &[("a", limits(1, 40, 1)), ("b", limits(1, 0, 1)), ("x", LevelConfig { limits: None })],
        );
        assert_eq!(seats.enter(&Arc::from("x"), 0, 1, "x", alive), Entry::Exempt);
        // b has five seats of its own and may borrow the two that a lends.
        let entries: Vec<_> = (0..8).map(|_| seats.enter(&b, 0, 1, "b", alive)).collect();
        assert_eq!(entries.iter().filter(|entry| **entry == Entry::Seated(1)).count(), 7);
        assert_eq!(entries[7], Entry::Queued);
        // a has the three that it never lends; then it must wait for its others to come back.
        let entries: Vec<_> = (0..4).map(|_| seats.enter(&a, 0, 1, "a", alive)).collect();
        assert_eq!(entries, [Entry::Seated(1), Entry::Seated(1), Entry::Seated(1), Entry::Queued]);
        assert_eq!(seats.leave(&b, 1, alive), [(a, 1, "a")]);
        assert_eq!(seats.leave(&b, 1, alive), [(b.clone(), 1, "b")]);
    }

    #[test]
    fn lent_seats_are_saved_up_for_a_heavy_request() {
        let (a, b) = (Arc::from("a"), Arc::from("b"));
        let mut seats = seats(36, &[("a", limits(1, 100, 1)), ("b", limits(1, 0, 1))]);
        seats.enter(&a, 0, 1, "a", alive);
        while seats.enter(&b, 0, 1, "b", alive) != Entry::Full {}
        assert_eq!(seats.enter(&a, 0, 3, "list", alive), Entry::Queued);
        let dispatched: Vec<_> = (0..4).flat_map(|_| seats.leave(&b, 1, alive)).collect();
        assert_eq!(dispatched, [(a, 3, "list"), (b, 1, "b")]);
    }

    #[test]
    fn a_busy_flow_does_not_hold_up_a_quiet_one() {
        let a = Arc::from("a");
        let mut seats = seats(1, &[("a", limits(1, 0, 2))]);
        assert_eq!(seats.enter(&a, 0, 1, "first", alive), Entry::Seated(1));
        for _ in 0..3 {
            assert_eq!(seats.enter(&a, 0, 1, "busy", alive), Entry::Queued);
        }
        assert_eq!(seats.enter(&a, 0, 1, "busy", alive), Entry::Full);
        assert_eq!(seats.enter(&a, 1, 1, "quiet", alive), Entry::Queued);
        let order: Vec<_> = (0..4).flat_map(|_| seats.leave(&a, 1, alive)).map(|(.., who)| who).collect();
        assert_eq!(order, ["busy", "quiet", "busy", "busy"]);
    }

    #[test]
    fn cancelled_waiters_are_skipped_and_free_their_slots() {
        let a = Arc::from("a");
        let mut seats = seats(1, &[("a", limits(1, 0, 1))]);
        for who in ["first", "gone", "gone", "stays"] {
            seats.enter(&a, 0, 1, who, alive);
        }
        let is_alive = |who: &&'static str| *who != "gone";
        assert_eq!(seats.enter(&a, 0, 1, "late", is_alive), Entry::Queued);
        assert_eq!(seats.leave(&a, 1, is_alive), [(a.clone(), 1, "stays")]);
    }

    #[test]
    fn without_queues_requests_are_rejected() {
        let a = Arc::from("a");
        let mut seats = seats(1, &[("a", limits(1, 0, 0))]);
        assert_eq!(seats.enter(&a, 0, 5, "first", alive), Entry::Seated(1));
        assert_eq!(seats.enter(&a, 0, 1, "second", alive), Entry::NoQueue);
    }
}
