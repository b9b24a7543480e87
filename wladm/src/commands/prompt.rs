//! Asks the user to confirm a change.

use std::io::{IsTerminal, stdin};

use anyhow::{Result, ensure};

/// Prints `warning`, and fails unless the user types yes. Without a terminal, the error is `hint`.
pub(super) fn confirm(warning: &str, hint: &str) -> Result<()> {
    ensure!(stdin().is_terminal(), "{hint}");
    eprint!("{warning}Type yes to go ahead: ");
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    ensure!(line.trim() == "yes", "nothing was changed");
    Ok(())
}
