//! Escapes the control characters in all that wladm prints. Much of it comes from objects and from other hosts.
//!
//! The macros shadow the standard ones in the whole crate. Output for programs, such as JSON and kubeconfigs, uses
//! `std::print!` and `std::println!`.

use std::io::{IsTerminal, Write, stderr};

use process::terminal::{escape, escape_line};

const MAX_EXCERPT_CHARS: usize = 1024;
/// Returns to the start of the line, and erases it.
pub(crate) const ERASE_LINE: &str = "\r\x1b[K";

macro_rules! print {
    ($($argument:tt)*) => {
        ::std::print!("{}", ::process::terminal::escape(&format!($($argument)*)))
    };
}

macro_rules! println {
    () => {
        ::std::println!()
    };
    ($($argument:tt)*) => {
        ::std::println!("{}", ::process::terminal::escape(&format!($($argument)*)))
    };
}

macro_rules! eprint {
    ($($argument:tt)*) => {
        ::std::eprint!("{}", ::process::terminal::escape(&format!($($argument)*)))
    };
}

macro_rules! eprintln {
    () => {
        ::std::eprintln!()
    };
    ($($argument:tt)*) => {
        ::std::eprintln!("{}", ::process::terminal::escape(&format!($($argument)*)))
    };
}

/// Prints a line on standard error, in place of any progress line. A write error is ignored: a step must reach its
/// health check and rollback after its SSH connection has closed.
pub(crate) fn note(text: &str) {
    let erase = if stderr().is_terminal() { ERASE_LINE } else { "" };
    let _ = writeln!(stderr(), "{erase}{}", escape(text));
}

/// The start of another party's text, as one line, with which it can forge no further lines.
pub(crate) fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(MAX_EXCERPT_CHARS)];
    escape_line(start).chars().take(MAX_EXCERPT_CHARS).collect()
}
