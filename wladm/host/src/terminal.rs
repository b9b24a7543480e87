//! Notes on standard error, and excerpts of other parties' text. The print macros are in `process::terminal`.

use std::io::{IsTerminal, Write, stderr};

use process::terminal::{escape, escape_line};

const MAX_EXCERPT_CHARS: usize = 1024;
/// Returns to the start of the line, and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// Prints a line on standard error, in place of any progress line. A write error is ignored: a step must reach its
/// health check and rollback after its SSH connection has closed.
pub fn note(text: &str) {
    let erase = if stderr().is_terminal() { ERASE_LINE } else { "" };
    // Unescaped: the sequence that erases the line is ours.
    let _ = writeln!(stderr(), "{erase}{}", escape(text));
}

/// Replaces the progress line of a terminal. A write error is ignored, as by [`note`].
pub(crate) fn replace_line(text: &str) {
    // Unescaped: the sequence that erases the line is ours.
    let _ = write!(stderr(), "{ERASE_LINE}{}", escape_line(text));
}

/// The start of another party's text, as one line, with which it can forge no further lines.
pub fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(MAX_EXCERPT_CHARS)];
    escape_line(start).chars().take(MAX_EXCERPT_CHARS).collect()
}
