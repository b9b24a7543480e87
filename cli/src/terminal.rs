//! Keeps text from the cluster from controlling the user's terminal.

use std::io::IsTerminal;

pub(crate) use process::terminal::{escape, escape_json, escape_line};

/// Whether to color what goes to this stream. See <https://no-color.org>.
pub(crate) fn has_color(stream: &dyn IsTerminal) -> bool {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default();
    stream.is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb"
}
