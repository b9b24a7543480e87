//! `wlctl completion`: shell completion scripts.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;

use crate::Arguments;

/// Prints the script for `shell`. A reader that stops early is not an error.
pub(crate) fn print(shell: Shell) -> Result<()> {
    match std::io::stdout().write_all(&script(shell)) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot write the completion script"),
    }
}

fn script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "wlctl", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn bash_completes_verbs_and_flags() {
        let script = String::from_utf8(script(Shell::Bash)).unwrap();
        for (previous, word, completed) in
            [("rollout", "sta", "status\n"), ("get", "--kubec", "--kubeconfig\n")]
        {
            let complete = format!(
                "COMP_WORDS=(wlctl {previous} {word}); COMP_CWORD=2; _wlctl wlctl {word} {previous}; echo \"${{COMPREPLY[@]}}\""
            );
            let output =
                Command::new("bash").args(["-c", &format!("{script}\n{complete}")]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), completed);
        }
    }
}
