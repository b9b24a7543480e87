//! Writes the lines of `-v` in klog's text format.

/// Logs a message to standard error, with the time in UTC and the caller's location.
#[track_caller]
pub(crate) fn info(message: &str) {
    let (caller, now) = (std::panic::Location::caller(), jiff::Timestamp::now());
    let file = caller.file().rsplit('/').next().unwrap_or_default();
    eprintln!(
        "I{} {:7} {file}:{}] {message}",
        now.strftime("%m%d %H:%M:%S%.6f"),
        std::process::id(),
        caller.line()
    );
}
