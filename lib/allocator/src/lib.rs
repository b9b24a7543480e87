//! mimalloc for the daemons that use it, and the hook that makes it release freed memory.

use std::cell::Cell;
use std::time::{Duration, Instant};

pub use mimalloc::MiMalloc;

const COLLECT_INTERVAL: Duration = Duration::from_secs(2);

thread_local! {
    static NEXT_COLLECTION: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The `on_thread_park` hook of a runtime. Frees this thread's empty pages, and returns the free pages of all threads to
/// the kernel once mimalloc's purge delay has passed.
///
/// mimalloc does so only after 10,000 slow-path allocations on one thread, so a quiet process would stay at its peak.
pub fn collect_if_due() {
    let now = Instant::now();
    if NEXT_COLLECTION.get().is_none_or(|next| now >= next) {
        NEXT_COLLECTION.set(Some(now + COLLECT_INTERVAL));
        mimalloc::collect(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: MiMalloc = MiMalloc;

    fn anonymous_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = |field| status.split_once(field)?.1.split_whitespace().next()?.parse::<usize>().ok();
        (kib("RssAnon:").unwrap() + kib("VmSwap:").unwrap()) >> 10
    }

    #[test]
    fn a_quiet_process_releases_what_another_thread_freed() {
        let burst = std::thread::spawn(|| {
            let _blocks = std::hint::black_box(vec![vec![1_u8; 4 << 10]; 16 << 10]);
            anonymous_mib()
        });
        let peak = burst.join().unwrap();
        let is_released = (0..60).any(|_| {
            std::thread::sleep(Duration::from_secs(1));
            collect_if_due();
            anonymous_mib() + 48 < peak
        });
        assert!(is_released, "{} MiB after a peak of {peak}", anonymous_mib());
    }
}
