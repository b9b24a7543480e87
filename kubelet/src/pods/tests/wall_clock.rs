//! A wall clock for the current thread that follows paused time, and that a test can step.
//!
//! The test binary defines `clock_gettime` in place of the C library's, so every `Timestamp::now()` reads this clock.

#![allow(unsafe_code, reason = "replaces a function of the C library")]

use std::cell::Cell;

use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

/// The true time when a clock starts.
const EPOCH: Timestamp = Timestamp::constant(1_800_000_000, 0);

thread_local! {
    /// When the clock started, and its offset from the true time.
    static CLOCK: Cell<Option<(Instant, SignedDuration)>> = const { Cell::new(None) };
}

/// The simulated clock. The real one returns on drop.
pub(super) struct WallClock(Instant);

impl WallClock {
    pub(super) fn start() -> Self {
        let clock = Self(Instant::now());
        clock.set_offset(SignedDuration::ZERO);
        clock
    }

    pub(super) fn set_offset(&self, offset: SignedDuration) {
        CLOCK.set(Some((self.0, offset)));
    }
}

impl Drop for WallClock {
    fn drop(&mut self) {
        CLOCK.set(None);
    }
}

/// The time without the offset.
pub(super) fn true_time() -> Timestamp {
    let (start, _) = CLOCK.get().expect("the test has started a clock");
    EPOCH + start.elapsed()
}

/// # Safety
/// `time` is valid for a write, as clock_gettime(2) demands.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let Some((_, offset)) = CLOCK.get().filter(|_| clock == libc::CLOCK_REALTIME) else {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    };

    let now = true_time() + offset;
    // SAFETY: the caller's promise.
    unsafe {
        time.write(libc::timespec { tv_sec: now.as_second(), tv_nsec: now.subsec_nanosecond().into() })
    };
    0
}
