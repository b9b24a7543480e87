//! The wall clock of each host, which faults step back and forth.
//!
//! A daemon's tasks are spawned by its own code, each in a `tracing` span. The subscriber here gives a span the clock
//! that was current at its creation, so every task inherits its host's.

use std::cell::{Cell, RefCell};

use jiff::Timestamp;
use serde_json::Value;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::host;
use crate::object::time_in;
use crate::random::{chance, pick};
use crate::report::Report;

/// In seconds: none, one within most timeouts, one beyond the time to converge, and one of a time zone.
const OFFSETS: [i64; 7] = [0, -3, 3, -35 * 60, 35 * 60, -10 * 3600, 10 * 3600];

thread_local! {
    /// The name and the offset of each host's clock.
    static HOSTS: RefCell<Vec<(String, i64)>> = const { RefCell::new(Vec::new()) };
    /// The clocks that were entered, the current one last.
    static ENTERED: RefCell<Vec<Clock>> = const { RefCell::new(Vec::new()) };
    static WAS_WRONG: Cell<bool> = const { Cell::new(false) };
}

/// A host's wall clock, as its position in [`HOSTS`]. The default is the true time, which users and invariants have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clock(Option<usize>);

impl Clock {
    /// The clock of the host with this name. A new host's is right.
    pub(crate) fn of(name: String) -> Self {
        HOSTS.with_borrow_mut(|hosts| {
            let position = hosts.iter().position(|(known, _)| *known == name);
            Self(Some(position.unwrap_or_else(|| {
                hosts.push((name, 0));
                hosts.len() - 1
            })))
        })
    }

    pub(crate) fn current() -> Self {
        ENTERED.with_borrow(|entered| entered.last().copied().unwrap_or_default())
    }

    /// Runs `work`, and the tasks that it spawns through a `Drain`, on this clock.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        self.enter();
        let result = work();
        Self::exit();
        result
    }

    pub(crate) fn now(self) -> Timestamp {
        self.run(Timestamp::now)
    }

    /// The time in `seconds` by this clock, in the format of object metadata.
    pub(crate) fn time_in(self, seconds: i64) -> Value {
        self.run(|| time_in(seconds))
    }

    fn enter(self) {
        ENTERED.with_borrow_mut(|entered| entered.push(self));
        host::set_offset(self.offset());
    }

    fn exit() {
        ENTERED.with_borrow_mut(Vec::pop);
        host::set_offset(Self::current().offset());
    }

    fn offset(self) -> i64 {
        self.0.map_or(0, |position| HOSTS.with_borrow(|hosts| hosts[position].1))
    }
}

/// Makes tasks inherit their clocks, for the rest of the process.
pub(crate) fn install() {
    tracing::subscriber::set_global_default(Inheritance).expect("a seed has a process of its own");
}

/// Gives `percent` of the hosts a new offset.
pub(crate) fn step(percent: u32, report: &mut Report) {
    HOSTS.with_borrow_mut(|hosts| {
        for (name, offset) in hosts.iter_mut().filter(|_| chance(percent)) {
            let before = std::mem::replace(offset, pick(&OFFSETS));
            if *offset != before {
                let fault = if *offset < before { "clock step back" } else { "clock step forward" };
                report.fault(fault, format_args!("{name} is off by {offset} s"));
                WAS_WRONG.set(true);
            }
        }
    });
}

/// Sets every clock right.
pub(crate) fn correct() {
    HOSTS.with_borrow_mut(|hosts| hosts.iter_mut().for_each(|(_, offset)| *offset = 0));
}

/// Whether any clock has been wrong, so that stored times may be.
pub(crate) fn was_wrong() -> bool {
    WAS_WRONG.get()
}

/// A span's ID is 1 for the true time, and counts the hosts from 2.
struct Inheritance;

impl Subscriber for Inheritance {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span()
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(Clock::current().0.map_or(1, |position| position as u64 + 2))
    }

    fn enter(&self, span: &Id) {
        Clock((span.into_u64() as usize).checked_sub(2)).enter();
    }

    fn exit(&self, _: &Id) {
        Clock::exit();
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}
}
