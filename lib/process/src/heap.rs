//! Returns freed memory to the kernel.

#![allow(unsafe_code, reason = "mallopt and malloc_trim have no safe wrapper")]

/// Makes glibc release the free top of each thread's arena, which [`trim_heap`] leaves alone. Call it before any thread
/// starts. Does nothing with another C library.
///
/// It also stops glibc from adjusting the size above which a block gets its own mapping, so the caller chooses that:
/// at most 32 MiB.
pub fn configure_heap(mmap_threshold_bytes: i32) {
    // `free` releases the top, but not for a block in a fast bin, and only above a threshold that grows up to 64 MiB
    // unless it is set.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, bytes) in [
        (nix::libc::M_MXFAST, 0),
        (nix::libc::M_TRIM_THRESHOLD, 512 << 10),
        (nix::libc::M_MMAP_THRESHOLD, mmap_threshold_bytes),
    ] {
        // SAFETY: it takes no pointer, and no other thread allocates yet.
        unsafe { nix::libc::mallopt(parameter, bytes) };
    }
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    let _ = mmap_threshold_bytes;
}

/// Releases the free pages that glibc keeps between blocks still in use. Does nothing with another C library.
pub fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call takes no pointer, locks each arena, and touches free blocks only.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
