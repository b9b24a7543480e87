//! Timestamps as object metadata writes them.

use jiff::Timestamp;

/// The present time as metadata writes it.
pub(crate) fn now() -> String {
    format(Timestamp::now())
}

/// A time as metadata writes it: whole seconds.
pub(crate) fn format(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
