//! Timestamps as object metadata writes them.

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
