//! `cargo xtask client-example`: checks that the program in docs/develop/client.md builds as an outside crate.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// Checks the program in a workspace of its own, where its features meet ours as a user's do.
pub(crate) fn run(root: &Path) -> Result<()> {
    let manual = fs::read_to_string(root.join("docs/develop/client.md"))?;
    let block = |language: &str| manual.split(&format!("```{language}\n")).nth(1)?.split("```").next();
    let (dependencies, source) = block("toml").zip(block("rust")).context("client.md has no program")?;
    let dependencies = dependencies.replace("../windlass", &root.to_string_lossy());

    let target = crate::target_directory(root);
    let directory = target.join("client-example");
    fs::create_dir_all(directory.join("src"))?;
    let package = "[workspace]\n[package]\nname = \"program\"\nedition = \"2024\"\n";
    fs::write(directory.join("Cargo.toml"), format!("{package}{dependencies}"))?;
    fs::write(directory.join("src/main.rs"), source)?;
    fs::copy(root.join("Cargo.lock"), directory.join("Cargo.lock"))?;

    let mut cargo = crate::cargo_command(&directory, "check");
    let status = cargo.arg("--target-dir").arg(target).status().context("cannot run cargo")?;
    ensure!(status.success(), "the program in docs/develop/client.md does not build");
    Ok(())
}
