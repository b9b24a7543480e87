//! Asks the user to confirm a change, or for a password.

use std::io::{BufRead, IsTerminal, stdin};

use anyhow::{Context, Result, ensure};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};

/// Prints `warning`, and fails unless the user types yes. Without a terminal, the error is `hint`.
pub fn confirm(warning: &str, hint: &str) -> Result<()> {
    ensure!(stdin().is_terminal(), "{hint}");
    eprint!("{warning}Type yes to go ahead: ");
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    ensure!(line.trim() == "yes", "nothing was changed");
    Ok(())
}

/// Reads a password from standard input. A terminal gets `prompt`, and does not echo.
pub fn password(prompt: &str) -> Result<String> {
    let line = match tcgetattr(stdin()) {
        Ok(terminal) => {
            // Ctrl-C ends the line instead of the process, which could then not restore the echo.
            let interrupt = terminal.control_chars[SpecialCharacterIndices::VINTR as usize];
            let mut silent = terminal.clone();
            silent.control_chars[SpecialCharacterIndices::VEOL as usize] = interrupt;
            silent.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
            tcsetattr(stdin(), SetArg::TCSANOW, &silent)?;
            eprint!("{prompt}");
            let last = stdin().lock().fill_buf().map(|typed| typed.last().copied());
            tcsetattr(stdin(), SetArg::TCSANOW, &terminal)?;
            eprintln!();
            match last? {
                Some(b'\n') => stdin().lines().next(),
                Some(key) if key == interrupt => std::process::exit(128 + nix::libc::SIGINT),
                _ => None,
            }
        }
        Err(_) => stdin().lines().next(),
    };
    line.transpose()?.filter(|line| !line.is_empty()).context("no password was given")
}
