//! Returns the memory that relists, full syncs and DNS snapshots have freed to the kernel.

use std::time::Duration;

use process::Drain;

const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// glibc's default.
const MMAP_THRESHOLD_BYTES: i32 = 128 << 10;

/// Configures glibc's allocator. Call it before any thread starts.
pub(crate) fn configure() {
    process::configure_heap(MMAP_THRESHOLD_BYTES);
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
