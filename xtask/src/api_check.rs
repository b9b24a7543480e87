//! `cargo xtask api-check`: compares the public API of every library crate with the last release, using cargo-semver-checks.
//!
//! The tool gets ready-made rustdoc JSON. By itself, it would build each crate's dependencies anew, and ignore the lock file.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::command::output;

/// The commit of the last release.
const BASELINE: &str = "cee6e0e236b9b32fd701ea64f84a51684f66c038";
/// This version must read the rustdoc JSON of the workspace's `rust-version`.
const TOOL: &str = "cargo-semver-checks@0.52.0";
/// The tool's exit code for a breaking change.
const EXIT_INCOMPATIBLE: i32 = 100;
/// JSON output is unstable. Only rustdoc may see the variable: build scripts track it, so everything would be rebuilt.
const RUSTDOC_WRAPPER: &str = "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n";
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items \
                             --document-hidden-items --cap-lints=allow";

/// Flags of `cargo xtask api-check`.
#[derive(Debug, clap::Args)]
pub(crate) struct ApiCheckArgs {
    /// The packages to check, such as windlass-client [default: every released library].
    #[arg(value_name = "PACKAGE")]
    packages: Vec<String>,
}

/// The name of each package's library crate, by package.
type Libraries = BTreeMap<String, String>;

/// Fails if a library has a change that a minor release may not make. One failure does not stop the other checks.
pub(crate) fn run(root: &Path, args: &ApiCheckArgs) -> Result<()> {
    let target = crate::target_directory(root);
    let check = Check { root, cache: target.join("api-check"), target };
    fs::create_dir_all(&check.cache).with_context(|| format!("cannot create {}", check.cache.display()))?;
    let lock = File::create(check.cache.join("lock"))?;
    lock.try_lock().context("another api-check is running")?;

    if args.packages.is_empty() || args.packages.iter().any(|package| package == "windlass-client") {
        check.build_frozen_program()?;
    }

    let baseline = check.baseline()?;
    let released = serde_json::from_slice(&fs::read(baseline.join("libraries.json"))?)?;
    let selected = select(released, &libraries(root)?, &args.packages)?;
    let current = check.cache.join("current");
    check.document(crate::cargo_command(root, "doc"), &selected, &current)?;
    let tool = check.install_tool()?;

    let mut incompatible = Vec::new();
    for (package, library) in &selected {
        let mut compare = Command::new(&tool);
        // Judging by the numbers, the tool would let a step from 0.3 to 0.4 break anything.
        compare.args(["semver-checks", "--release-type=minor"]);
        compare.arg("--baseline-rustdoc").arg(json_file(&baseline, library));
        compare.arg("--current-rustdoc").arg(json_file(&current, library));

        eprintln!("== {package}");
        let status = compare.status().with_context(|| format!("cannot run {}", tool.display()))?;
        match status.code() {
            Some(0) => {}
            Some(EXIT_INCOMPATIBLE) => incompatible.push(package.as_str()),
            _ => bail!("{TOOL} could not check {package} ({status}); see docs/develop/releasing.md"),
        }
    }

    ensure!(incompatible.is_empty(), "incompatible with release {BASELINE:.8}: {}", incompatible.join(", "));
    println!("Libraries compatible with release {BASELINE:.8}: {}", selected.len());
    Ok(())
}

struct Check<'a> {
    root: &'a Path,
    target: PathBuf,
    cache: PathBuf,
}

impl Check<'_> {
    /// Checks the manual's program in a workspace of its own, where its features meet ours as a user's do.
    fn build_frozen_program(&self) -> Result<()> {
        let manual = fs::read_to_string(self.root.join("docs/develop/client.md"))?;
        let block = |language: &str| manual.split(&format!("```{language}\n")).nth(1)?.split("```").next();
        let (dependencies, source) = block("toml").zip(block("rust")).context("client.md has no program")?;
        let dependencies = dependencies.replace("../windlass", &self.root.to_string_lossy());

        let directory = self.cache.join("program");
        fs::create_dir_all(directory.join("src"))?;
        let package = "[workspace]\n[package]\nname = \"program\"\nedition = \"2024\"\n";
        fs::write(directory.join("Cargo.toml"), format!("{package}{dependencies}"))?;
        fs::write(directory.join("src/main.rs"), source)?;
        fs::copy(self.root.join("Cargo.lock"), directory.join("Cargo.lock"))?;

        let mut cargo = crate::cargo_command(&directory, "check");
        ensure!(
            cargo.arg("--target-dir").arg(&self.target).status()?.success(),
            "the manual's program does not build"
        );
        Ok(())
    }

    /// Returns the directory of the release's JSON files, which are made once for each version of Rust.
    fn baseline(&self) -> Result<PathBuf> {
        let directory = self.cache.join(format!("{BASELINE:.8}-rust-{}", crate::rustc_version(self.root)?));
        if directory.exists() {
            return Ok(directory);
        }

        let tree = tempfile::tempdir_in(&self.cache)?;
        let archive = tree.path().join("source.tar");
        output(Command::new("git").args(["archive", BASELINE, "-o"]).arg(&archive).current_dir(self.root))
            .context("cannot read the last release; a shallow clone needs `git fetch --unshallow`")?;
        // With the commit's old timestamps, cargo would reuse the build of an earlier baseline.
        output(Command::new("tar").args(["--touch", "-xf"]).arg(&archive).current_dir(&tree))?;

        // Cargo names a crate's files by its path within the workspace, so it would confuse the two trees. A workspace
        // wrapper changes those names for our crates only, and the dependencies stay shared.
        let mut cargo = crate::cargo_command(tree.path(), "doc");
        cargo.env("RUSTC_WORKSPACE_WRAPPER", "env");
        let released = libraries(tree.path())?;
        let partial = tree.path().join("rustdoc");
        self.document(cargo, &released, &partial)?;

        fs::write(partial.join("libraries.json"), serde_json::to_vec(&released)?)?;
        fs::rename(partial, &directory)?;
        Ok(directory)
    }

    /// Completes and runs a `cargo doc`, and moves the libraries' JSON files to `destination`.
    fn document(&self, mut cargo: Command, libraries: &Libraries, destination: &Path) -> Result<()> {
        let wrapper = self.cache.join("rustdoc");
        fs::write(&wrapper, RUSTDOC_WRAPPER)?;
        fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;

        cargo.args(["--locked", "--lib", "--no-deps", "--target-dir"]).arg(&self.target);
        cargo.args(libraries.keys().map(|package| format!("--package={package}")));
        cargo.env("RUSTDOC", wrapper).env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
        ensure!(cargo.status().context("cannot run cargo")?.success(), "`cargo doc` failed");

        fs::create_dir_all(destination)?;
        for library in libraries.values() {
            let file = json_file(&self.target.join("doc"), library);
            fs::rename(&file, json_file(destination, library))
                .with_context(|| format!("cannot move {}", file.display()))?;
        }
        Ok(())
    }

    /// Returns the tool's binary. Cargo does nothing if this version is installed.
    fn install_tool(&self) -> Result<PathBuf> {
        let mut cargo = crate::cargo_command(self.root, &format!("install --locked --debug {TOOL}"));
        // The tool's dev profile optimizes its dependencies, which takes longer than many runs of the check.
        cargo.args([r#"--config=profile.dev.package."*".opt-level=0"#, "--config=profile.dev.debug=false"]);
        cargo.arg("--root").arg(&self.cache).arg("--target-dir").arg(self.cache.join("build"));
        output(cargo.stderr(Stdio::inherit()))?;
        Ok(self.cache.join("bin/cargo-semver-checks"))
    }
}

fn json_file(directory: &Path, library: &str) -> PathBuf {
    directory.join(format!("{library}.json"))
}

fn libraries(workspace: &Path) -> Result<Libraries> {
    let metadata = output(&mut crate::cargo_command(workspace, "metadata --format-version=1 --no-deps"))?;
    let metadata: Value = serde_json::from_str(&metadata).context("cargo metadata gave no JSON")?;
    let packages = metadata["packages"].as_array().context("cargo metadata lists no packages")?;

    let library = |package: &Value| {
        let target = package["targets"].as_array()?.iter().find(|target| target["kind"][0] == "lib")?;
        Some((package["name"].as_str()?.to_owned(), target["name"].as_str()?.to_owned()))
    };
    Ok(packages.iter().filter_map(library).collect())
}

/// The released libraries that `only` names, or all. A new library has no API to keep.
fn select(mut released: Libraries, current: &Libraries, only: &[String]) -> Result<Libraries> {
    for package in only {
        ensure!(
            released.contains_key(package),
            "{package} is none of the released libraries {:?}",
            released.keys()
        );
    }
    released.retain(|package, _| only.is_empty() || only.contains(package));

    for (package, library) in &released {
        ensure!(
            current.get(package) == Some(library),
            "the released library of {package} was removed or renamed"
        );
    }
    Ok(released)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_may_be_added_but_not_removed_or_mistyped() {
        let named =
            |names: &[&str]| Libraries::from_iter(names.iter().map(|&name| (name.into(), name.into())));
        let released = named(&["a", "b"]);

        assert_eq!(select(released.clone(), &named(&["a", "b", "c"]), &[]).unwrap(), released);
        assert_eq!(select(released.clone(), &released, &["b".into()]).unwrap(), named(&["b"]));
        assert!(select(released.clone(), &named(&["a"]), &[]).is_err());
        assert!(select(released.clone(), &released, &["c".into()]).is_err());
    }
}
