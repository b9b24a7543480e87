//! The results of one commit: a file with the outcome of each step that has started, and one with its log.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result};

use super::steps::Step;

const PASSED: &str = "passed";

pub(super) struct Results(pub PathBuf);

impl Results {
    pub(super) fn file(&self, step: &Step, extension: &str) -> PathBuf {
        self.0.join(step.name.replace('/', "-")).with_extension(extension)
    }

    pub(super) fn outcome(&self, step: &Step) -> Result<String> {
        let path = self.file(step, "result");
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok("not run".into()),
            text => Ok(text.with_context(|| format!("cannot read {}", path.display()))?.trim().into()),
        }
    }

    /// The steps that have not passed.
    pub(super) fn remaining<'a>(&self, steps: &'a [Step]) -> Result<Vec<&'a Step>> {
        let mut remaining = Vec::new();
        for step in steps {
            if !self.outcome(step)?.starts_with(PASSED) {
                remaining.push(step);
            }
        }
        Ok(remaining)
    }

    /// Runs `work`, which returns whether the step passed. An error or a kill leaves the step unfinished.
    pub(super) fn record(&self, step: &Step, work: impl FnOnce() -> Result<bool>) -> Result<bool> {
        let (path, started) = (self.file(step, "result"), Instant::now());
        fs::write(&path, "unfinished\n")?;
        let has_passed = work()?;
        let verdict = if has_passed { PASSED } else { "FAILED" };
        fs::write(&path, format!("{verdict} in {} s\n", started.elapsed().as_secs()))?;
        Ok(has_passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_step_whose_last_run_passed_is_done() {
        let (directory, steps) = (tempfile::tempdir().unwrap(), super::super::steps::all());
        let results = Results(directory.path().into());
        for step in &steps[..3] {
            results.record(step, || Ok(true)).unwrap();
        }
        results.record(&steps[1], || Ok(false)).unwrap();
        results.record(&steps[2], || anyhow::bail!("interrupted")).unwrap_err();
        let remaining = results.remaining(&steps[..4]).unwrap();
        assert_eq!(remaining.len(), 3);
        for (step, expected) in remaining.iter().zip(["FAILED", "unfinished", "not run"]) {
            assert!(results.outcome(step).unwrap().starts_with(expected), "{}", step.name);
        }
    }
}
