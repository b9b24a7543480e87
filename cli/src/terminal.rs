//! Keeps text from the cluster from controlling the user's terminal.

use std::io::IsTerminal;

pub(crate) use process::terminal::{escape, escape_json, escape_line};

/// Shadows the standard macro in the whole crate, so that no error or warning can forget to [`escape`].
macro_rules! eprint {
    ($($argument:tt)*) => {
        ::std::eprint!("{}", $crate::terminal::escape(&format!($($argument)*)))
    };
}

/// Shadows the standard macro in the whole crate, and escapes as `eprint!` does.
macro_rules! eprintln {
    () => {
        ::std::eprintln!()
    };
    ($($argument:tt)*) => {
        eprint!("{}\n", format!($($argument)*))
    };
}

/// Whether to color what goes to this stream. See <https://no-color.org>.
pub(crate) fn has_color(stream: &dyn IsTerminal) -> bool {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default();
    stream.is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb"
}
