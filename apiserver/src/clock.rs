//! Timestamps as object metadata writes them.

use std::sync::atomic::{AtomicI64, Ordering};

use jiff::Timestamp;

/// The current time in RFC 3339, in whole seconds.
pub(crate) fn now() -> String {
    format(Timestamp::now())
}

/// Formats a time in RFC 3339, in whole seconds.
pub(crate) fn format(at: Timestamp) -> String {
    format!("{at:.0}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn fractions_are_truncated() {
        assert_eq!(super::format("2026-01-02T03:04:05.999Z".parse().unwrap()), "2026-01-02T03:04:05Z");
    }
}

/// Limits a log line that any client can cause.
#[derive(Default)]
pub(crate) struct OncePerSecond(AtomicI64);

impl OncePerSecond {
    /// Whether this is the first call in the current second.
    pub(crate) fn is_due(&self) -> bool {
        let second = Timestamp::now().as_second();
        self.0.swap(second, Ordering::Relaxed) != second
    }
}
