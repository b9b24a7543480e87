//! Installs a scenario's pinned packages from conda-forge, PyPI, npm and Hugging Face into one prefix.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::command::output;
use crate::conda::Environment;

/// What every lab needs.
pub(super) const DEBIAN: [&str; 8] =
    ["containerd", "containernetworking-plugins", "curl", "git", "iproute2", "kmod", "nftables", "runc"];
const KUBECTL: &str = "kubernetes-client=1.34.3";
const PYTHON_INSTALLERS: [&str; 2] = ["pip=26.2.1", "setuptools=84.0.0"];

/// Installs what `conda.txt`, `requirements.txt`, `huggingface.txt` and `package-lock.json` in `source` list.
/// Only the first must exist.
pub(super) fn install(source: &Path, prefix: &Path) -> Result<()> {
    let conda = read(&source.join("conda.txt"))?;
    let requirements = source.join("requirements.txt");
    let installers = PYTHON_INSTALLERS.into_iter().filter(|_| requirements.exists());
    let packages = conda.lines().chain([KUBECTL]).chain(installers).map(str::to_owned).collect();
    Environment { prefix: prefix.to_owned(), packages }.install()?;

    install_if_changed(&requirements, &prefix.join(".installed-pypi"), || {
        let mut pip = Command::new(prefix.join("bin/python"));
        pip.args(["-I", "-m", "pip", "install", "--no-deps", "--no-cache-dir", "--require-hashes"]);
        // An isolated build of a source package would download the newest setuptools.
        output(pip.args(["--no-build-isolation", "--requirement"]).arg(&requirements)).map(drop)
    })?;
    let model = source.join("huggingface.txt");
    install_if_changed(&model, &prefix.join(".installed-model"), || {
        let mut hf = Command::new(prefix.join("bin/hf"));
        hf.arg("download").args(read(&model)?.split_whitespace());
        output(hf.arg("--local-dir").arg(prefix.join("model"))).map(drop)
    })?;
    install_if_changed(&source.join("package-lock.json"), &prefix.join(".installed-npm"), || {
        for file in ["package.json", "package-lock.json"] {
            fs::write(prefix.join(file), read(&source.join(file))?)?;
        }
        let mut npm = Command::new(prefix.join("bin/node"));
        npm.arg(prefix.join("bin/npm")).current_dir(prefix);
        output(npm.args(["ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund"])).map(drop)
    })
}

/// Calls `install` if the lock file exists and differs from `marker`, its copy from the last complete installation.
fn install_if_changed(lock_file: &Path, marker: &Path, install: impl FnOnce() -> Result<()>) -> Result<()> {
    if !lock_file.exists() {
        return Ok(());
    }
    let pins = read(lock_file)?;
    if fs::read_to_string(marker).is_ok_and(|installed| installed == pins) {
        return Ok(());
    }
    eprintln!("Installing {}", lock_file.display());
    let record = |text| fs::write(marker, text).with_context(|| format!("cannot write {}", marker.display()));
    record("")?;
    install()?;
    record(&pins)
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_pins_or_a_failure_repeat_an_installation() {
        let directory = tempfile::tempdir().unwrap();
        let (lock_file, marker) = (directory.path().join("lock"), directory.path().join("marker"));
        let steps =
            [("a==1", true, true), ("a==1", true, false), ("a==2", false, true), ("a==1", true, true)];
        for (step, (pins, succeeds, expected)) in steps.into_iter().enumerate() {
            fs::write(&lock_file, pins).unwrap();
            let mut called = false;
            let result = install_if_changed(&lock_file, &marker, || {
                called = true;
                succeeds.then_some(()).context("interrupted")
            });
            assert_eq!((result.is_ok(), called), (succeeds, expected), "step {step}");
        }
    }
}
