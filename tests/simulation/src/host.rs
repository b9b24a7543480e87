//! What a seed gets from the operating system: a process of its own, a clock and entropy.
//!
//! This binary defines `clock_gettime` and `getrandom` in place of the C library's. So `Timestamp::now()`,
//! `Instant::now()`, `rand`, the order of a `HashMap` and the branch that `select!` polls first all follow from
//! the seed, in our code and in every library, and no controller can forget to ask for a simulated one.

#![allow(unsafe_code, reason = "forks, and replaces functions of the C library")]

use std::cell::Cell;
use std::io::{self, PipeReader, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};
use tokio::time::Instant;

/// What every clock shows when a seed begins.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// The CPU limit of a seed. One that reaches it is in a busy loop, and is killed.
const CPU_SECONDS: libc::rlim_t = 60;
const STACK_BYTES: usize = 16 << 20;

#[derive(Clone, Copy)]
enum Clock {
    Real,
    /// At the epoch, while the runtime is built.
    Stopped,
    /// Follows the paused runtime, which started at this instant.
    Since(Instant),
}

thread_local! {
    static CLOCK: Cell<Clock> = const { Cell::new(Clock::Real) };
    /// Seconds by which the wall clock of the running code is ahead.
    static OFFSET: Cell<i64> = const { Cell::new(0) };
}

/// The state of a SplitMix64 generator.
static ENTROPY: AtomicU64 = AtomicU64::new(0);

/// Simulated time since the seed began.
pub(crate) fn elapsed() -> Duration {
    // Should tokio ask the system's clock in turn, that must not come back here.
    let clock = CLOCK.replace(Clock::Stopped);
    let elapsed = if let Clock::Since(start) = clock { start.elapsed() } else { Duration::ZERO };
    CLOCK.set(clock);
    elapsed
}

/// Sets the wall clock `seconds` ahead of the true time. The monotonic clocks stay.
pub(crate) fn set_offset(seconds: i64) {
    OFFSET.set(seconds);
}

/// A seed that is running.
pub(crate) struct Child {
    pid: Pid,
    output: PipeReader,
}

impl Child {
    /// Runs `work` on paused time in a new process: libraries keep counters in statics, which one seed would
    /// otherwise leave to the next. Panics if this process has a second thread.
    pub(crate) fn spawn(seed: u64, work: impl AsyncFnOnce() -> Vec<u8> + Send + 'static) -> io::Result<Self> {
        assert_eq!(std::fs::read_dir("/proc/self/task")?.count(), 1, "only a single thread may fork");
        let (output, mut input) = io::pipe()?;
        // SAFETY: there is one thread, so the child inherits no lock that another holds.
        if let ForkResult::Parent { child } = unsafe { fork() }? {
            return Ok(Self { pid: child, output });
        }
        let limit = libc::rlimit { rlim_cur: CPU_SECONDS, rlim_max: CPU_SECONDS };
        // SAFETY: `limit` outlives the call. It fails only where the limit is lower already.
        unsafe { libc::setrlimit(libc::RLIMIT_CPU, &limit) };
        ENTROPY.store(seed, Ordering::Relaxed);
        // Tokio would catch a task's panic; it ends a daemon, so it fails a seed.
        std::panic::set_hook(Box::new(move |panic| {
            eprintln!("seed {seed}: {panic}");
            std::process::exit(1);
        }));
        // A new thread draws new keys for its hash maps.
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            CLOCK.set(Clock::Stopped);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.expect("a runtime without I/O needs no resources").block_on(async {
                CLOCK.set(Clock::Since(Instant::now()));
                let written = input.write_all(&work().await);
                std::process::exit(i32::from(written.is_err()));
            });
        });
        // The thread ends the process.
        let _ = thread.expect("a second thread can start").join();
        std::process::exit(1)
    }

    /// Waits for what the work returned; an error if the process died first.
    pub(crate) fn wait(mut self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        self.output.read_to_end(&mut output)?;
        match waitpid(self.pid, None)? {
            WaitStatus::Exited(_, 0) => Ok(output),
            status => Err(io::Error::other(format!("the process ended with {status:?}"))),
        }
    }
}

/// # Safety
/// `time` is valid for a write, as clock_gettime(2) demands.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if matches!(CLOCK.get(), Clock::Real) {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    }
    let now = EPOCH + elapsed();
    let offset =
        if matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE) { OFFSET.get() } else { 0 };
    let seconds = now.as_secs().saturating_add_signed(offset);
    // SAFETY: the caller's promise.
    unsafe { time.write(libc::timespec { tv_sec: seconds as _, tv_nsec: now.subsec_nanos().into() }) };
    0
}

/// # Safety
/// `buffer` is valid for writes of `length` bytes, as getrandom(2) demands.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: libc::c_uint) -> isize {
    for offset in 0..length {
        let mut bits = ENTROPY.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // SAFETY: the caller's promise, and `offset` is below `length`.
        unsafe { buffer.add(offset).write((bits ^ (bits >> 31)) as u8) };
    }
    length as isize
}
