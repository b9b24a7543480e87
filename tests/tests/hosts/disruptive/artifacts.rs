//! What a failed test keeps of its own lab.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use windlass_tests::lab::Lab;
use windlass_tests::namespace::Namespace;

/// Tells the copy of the test that runs as a child process how to end.
const OUTCOME: &str = "WINDLASS_TEST_OUTCOME";
const FLAGS: &str = "--workers 0 --isolated --subnet 10.230.3.0/24";

#[test]
fn only_a_failed_test_saves_its_lab_and_says_where() -> Result<()> {
    if let Ok(outcome) = std::env::var(OUTCOME) {
        return end_with(&outcome);
    }

    let host = [("cp1/addresses.txt", "10.230.3.11"), ("cp1/routes.txt", "default via")];
    let cluster = [
        ("objects.yaml", "name: evidence"),
        ("cp1/rules.txt", "chain"),
        ("cp1/log/windlass/proxy.log", "INFO"),
    ];
    for (outcome, expected) in [("success", &[][..]), ("panic", &host), ("error", &cluster)] {
        let artifacts = tempfile::tempdir()?;
        let mut test = Command::new(std::env::current_exe()?);
        test.args(["--nocapture", "disruptive::artifacts::"]).env(OUTCOME, outcome);
        let output = test.env("WINDLASS_TEST_ARTIFACTS", artifacts.path()).output()?;
        let stderr = String::from_utf8(output.stderr)?;

        let saved = fs::read_dir(&artifacts)?.next();
        if outcome == "success" {
            ensure!(output.status.success() && saved.is_none(), "{stderr}");
            continue;
        }
        let saved = saved.with_context(|| format!("nothing was saved: {stderr}"))??.path().canonicalize()?;
        ensure!(stderr.contains("on purpose") && stderr.contains(&*saved.to_string_lossy()), "{stderr}");
        for (file, text) in expected {
            let content = fs::read_to_string(saved.join(file)).context(*file)?;
            ensure!(content.contains(text), "{file} lacks {text:?}: {content}");
            ensure!(!content.contains("\n  kind: Secret\n"), "{file} has a Secret");
        }
    }
    Ok(())
}

fn end_with(outcome: &str) -> Result<()> {
    if outcome == "error" {
        let guard = Lab::create("artifacts", FLAGS)?;
        let namespace = Namespace::new(guard.lab.clone(), "failing")?;
        namespace.kubectl("create configmap evidence")?;
        bail!("failing on purpose");
    }

    let guard = Lab::empty("artifacts", FLAGS)?;
    assert_eq!(outcome, "success", "failing on purpose");
    guard.finish(Ok(()))
}
