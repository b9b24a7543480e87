//! Gives freed memory back to the kernel.

/// glibc keeps what a burst of pod starts has freed, unless it is asked.
pub(crate) fn trim() {
    // SAFETY: malloc_trim has no preconditions, and takes the allocator's own locks.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
