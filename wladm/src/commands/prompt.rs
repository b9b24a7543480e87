//! Asks the user to confirm a change, or for a password.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, Result, ensure};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// Prints `warning`, and fails unless the user types yes. Without a terminal, the error is `hint`.
pub(super) fn confirm(warning: &str, hint: &str) -> Result<()> {
    ensure!(stdin().is_terminal(), "{hint}");
    eprint!("{warning}Type yes to go ahead: ");
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    ensure!(line.trim() == "yes", "nothing was changed");
    Ok(())
}

/// Reads a password from standard input. A terminal gets `prompt`, and does not echo.
pub(super) fn password(prompt: &str) -> Result<String> {
    let terminal = tcgetattr(stdin()).ok();
    if let Some(mut silent) = terminal.clone() {
        silent.local_flags.remove(LocalFlags::ECHO);
        silent.local_flags.insert(LocalFlags::ECHONL);
        tcsetattr(stdin(), SetArg::TCSANOW, &silent)?;
        eprint!("{prompt}");
    }
    let line = stdin().lines().next();
    if let Some(terminal) = &terminal {
        tcsetattr(stdin(), SetArg::TCSANOW, terminal)?;
    }
    line.transpose()?.filter(|line| !line.is_empty()).context("no password was given")
}
