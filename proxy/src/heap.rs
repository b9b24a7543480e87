//! Returns the memory that relists, full syncs and DNS snapshots have freed to the kernel.

#![allow(unsafe_code, reason = "mallopt has no safe wrapper")]

use std::time::Duration;

use process::Drain;

const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Configures glibc's allocator. Call it before any thread starts.
pub(crate) fn configure() {
    // `malloc_trim` leaves the free top of a thread's arena alone. `free` releases it, but not for a block in a fast bin,
    // and only above a threshold that grows up to 64 MiB unless it is set.
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [(libc::M_MXFAST, 0), (libc::M_TRIM_THRESHOLD, 512 << 10)] {
        // SAFETY: it takes no pointer, and no other thread allocates yet.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Trims the heap periodically until the drain.
pub(crate) fn keep_trimmed(drain: &Drain) {
    drain.spawn_until_drain("heap-trim", async {
        loop {
            tokio::time::sleep(TRIM_INTERVAL).await;
            let _ = tokio::task::spawn_blocking(process::trim_heap).await;
        }
    });
}
