//! Cleanup that also runs when xtask is interrupted or killed.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A shell that runs a script once its stdin closes: on drop, or when this process ends in any way.
pub(crate) struct Cleanup(Child);

impl Cleanup {
    /// Defers a bash script, which gets `arguments` as `$1` and so on.
    pub(crate) fn defer(script: &str, arguments: &[&OsStr]) -> Result<Self> {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("read -r; {script}"), "cleanup"]).args(arguments);
        // In its own process group, Ctrl-C does not reach it.
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
        shell.spawn().map(Self).context("cannot run bash")
    }

    /// Runs the script now, and fails if it does.
    pub(crate) fn run(mut self) -> Result<()> {
        let status = self.0.wait()?;
        ensure!(status.success(), "the cleanup failed ({status})");
        Ok(())
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // `wait` closes stdin first. The script reports its own errors on stderr.
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_runs_on_drop_while_a_later_one_is_pending() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a file");
        let first = Cleanup::defer(r#"touch "$1""#, &[file.as_ref()]).unwrap();
        let failing = Cleanup::defer("false", &[]).unwrap();
        assert!(!file.exists());
        drop(first);
        assert!(file.exists());
        assert!(failing.run().is_err());
    }
}
