//! A `catch_unwind` that a panic hook can detect. The daemons' hook aborts on any panic that [`catch`] will not stop.
//!
//! This is a crate of its own because `api` catches the YAML library's panics and does not depend on `process`.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, and returns the payload of its panic as an error.
pub fn catch<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
    let outer = CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CATCHING.set(outer);
    result
}

/// Whether this thread is inside [`catch`].
pub fn is_catching() -> bool {
    CATCHING.get()
}
