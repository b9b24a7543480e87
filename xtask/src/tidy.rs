//! Checks the project rules that the compiler does not: module docs, dependencies between crates, import cycles, features, links,
//! the changelog, the table of formats, and how commands are suggested and text is printed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::cycles::{self, Source};

const FORMATS: &str = "docs/reference/formats.md";
const WLADM_REFERENCE: &str = "docs/reference/wladm.md";

/// The workspace crates that each crate may depend on; see docs/develop/architecture.md. `deps` and `defaults` have no code.
const IMPORTS: &[(&str, &[&str])] = &[
    ("windlass-proto", &[]),
    ("windlass-unwind", &[]),
    ("windlass-allocator", &[]),
    ("windlass-annotations", &[]),
    ("windlass-input", &[]),
    ("windlass-netlink", &[]),
    ("windlass-release", &[]),
    ("windlass-api", &["windlass-release", "windlass-unwind"]),
    ("windlass-process", &["windlass-release", "windlass-unwind"]),
    ("windlass-telemetry", &[]),
    ("windlass-deps", &[]),
    ("windlass-defaults", &[]),
    ("windlass-client", &["windlass-api", "windlass-input", "windlass-process", "windlass-proto"]),
    ("windlass-store", &["windlass-proto", "windlass-process"]),
    (
        "windlass-apiserver",
        &[
            "windlass-allocator",
            "windlass-annotations",
            "windlass-api",
            "windlass-input",
            "windlass-process",
            "windlass-proto",
            "windlass-telemetry",
        ],
    ),
    ("windlass-kubelet-config", &["windlass-api", "windlass-process"]),
    ("windlass-cloud", &["windlass-api", "windlass-input", "windlass-process", "windlass-proto"]),
    (
        "windlass-scheduler",
        &[
            "windlass-allocator",
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "windlass-input",
            "windlass-process",
        ],
    ),
    (
        "windlass-controller-manager",
        &[
            "windlass-acme",
            "windlass-allocator",
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "windlass-federation",
            "windlass-process",
        ],
    ),
    ("windlass-acme", &["windlass-client", "windlass-input", "windlass-process"]),
    ("windlass-federation", &["windlass-api", "windlass-client", "windlass-process"]),
    (
        "windlass-ingress",
        &[
            "windlass-allocator",
            "windlass-annotations",
            "windlass-api",
            "windlass-client",
            "windlass-input",
            "windlass-process",
        ],
    ),
    (
        "windlass-kubelet",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-input",
            "windlass-kubelet-config",
            "windlass-process",
            "windlass-proto",
            "windlass-telemetry",
        ],
    ),
    (
        "windlass-proxy",
        &["windlass-api", "windlass-client", "windlass-input", "windlass-netlink", "windlass-process"],
    ),
    (
        "windlass-simulation",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-controller-manager",
            "windlass-federation",
            "windlass-process",
            "windlass-scheduler",
        ],
    ),
    ("wlctl", &["windlass-api", "windlass-client", "windlass-input", "windlass-process"]),
    (
        "wladm-host",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "windlass-input",
            "windlass-netlink",
            "windlass-process",
            "windlass-proto",
        ],
    ),
    (
        "wladm-data",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-input",
            "windlass-process",
            "windlass-proto",
            "wladm-host",
        ],
    ),
    (
        "wladm-agent",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-input",
            "windlass-netlink",
            "windlass-process",
            "wladm-data",
            "wladm-host",
        ],
    ),
    (
        "wladm-fleet",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "windlass-process",
            "windlass-proto",
            "wladm-agent",
            "wladm-data",
            "wladm-host",
        ],
    ),
    (
        "wladm-migrate",
        &[
            "windlass-annotations",
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "windlass-input",
            "windlass-kubelet-config",
            "windlass-process",
            "wladm-data",
            "wladm-host",
        ],
    ),
    (
        "wladm-cli",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-process",
            "windlass-proto",
            "wladm-agent",
            "wladm-data",
            "wladm-fleet",
            "wladm-host",
        ],
    ),
    (
        "windlass-lab",
        &[
            "windlass-api",
            "windlass-client",
            "windlass-cloud",
            "wladm-host",
            "wladm-fleet",
            "windlass-input",
            "windlass-process",
        ],
    ),
    (
        "wladm",
        &[
            "wladm-host",
            "wladm-data",
            "wladm-agent",
            "wladm-fleet",
            "wladm-migrate",
            "wladm-cli",
            "windlass-lab",
            "windlass-process",
        ],
    ),
    ("xtask", &["windlass-release"]),
];

/// Prints every violation, and fails if there is one.
pub(crate) fn check(root: &Path) -> Result<()> {
    let mut violations = imports(root)?;
    violations.extend(feature_mismatches(root)?);
    violations.extend(crate::links::check(root)?);
    violations.extend(crate::changelog::violations(&read(root, "CHANGELOG.md")?, env!("CARGO_PKG_VERSION")));

    let formats = read(root, FORMATS)?;
    let reference = read(root, WLADM_REFERENCE)?;
    let mut texts = Vec::new();
    for path in sources(root)? {
        let text = read(root, &path)?;
        violations.extend(unlisted_formats(&text, &formats));
        violations.extend(crate::terminal_text::violations(&path.to_string_lossy(), &text, &reference));
        if !text.starts_with("//!") {
            violations
                .push(format!("{}:1: missing `//!` comment that says what the file is for", path.display()));
        }
        texts.push((path, text));
    }
    violations.extend(import_cycles(&texts));

    for violation in &violations {
        println!("{violation}");
    }
    if violations.is_empty() { Ok(()) } else { bail!("{} violations of the project rules", violations.len()) }
}

/// Finds the import cycles of every crate outside `tests/`.
fn import_cycles(files: &[(PathBuf, String)]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Vec<Source<'_>>> = BTreeMap::new();
    for (path, text) in files.iter().filter(|(path, _)| !path.starts_with("tests")) {
        if let Some((directory, path)) = path.to_str().and_then(|path| path.split_once("/src/")) {
            crates.entry(directory).or_default().push(Source { path, text });
        }
    }
    let of = |(directory, sources): (&str, Vec<Source<'_>>)| {
        let found = cycles::find(&sources).into_iter();
        found.map(|cycle| format!("{directory}/src: import cycle: {cycle}")).collect::<Vec<_>>()
    };
    crates.into_iter().flat_map(of).collect()
}

/// Finds the libraries that get more features in the workspace than from `deps`, and so are compiled twice.
fn feature_mismatches(root: &Path) -> Result<Vec<String>> {
    let libraries = |packages: &str| -> Result<BTreeSet<String>> {
        let mut command = crate::cargo_command(root, &format!("tree --color never --prefix none {packages}"));
        // Without a target, a library that build scripts also use shows the dependencies of one side only.
        command.args(["--target", "host-tuple"]);
        let tree = crate::command::output(command.args(["--format", "{p} [{f}]"]))?;
        Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let (deps, workspace) = (libraries("--package windlass-deps")?, libraries("--workspace")?);
    let violation =
        |library| format!("lib/deps/Cargo.toml: {library} lacks features that other crates enable");
    Ok(deps.difference(&workspace).map(violation).collect())
}

/// Finds the `Format` constants of a source file that have no row in the manual's table.
fn unlisted_formats(source: &str, page: &str) -> Vec<String> {
    let constants = source.lines().filter(|line| line.contains("const "));
    let names = constants.filter_map(|line| line.split_once("= Format { name: \"")?.1.split('"').next());
    let unlisted = names.filter(|name| !page.contains(&format!("| {} |", name.trim_end_matches(" format"))));
    unlisted.map(|name| format!("{FORMATS}: the format `{name}` is not listed")).collect()
}

fn read(root: &Path, path: impl AsRef<Path>) -> Result<String> {
    let path = root.join(path);
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// The project's Rust files, without generated ones.
fn sources(root: &Path) -> Result<Vec<PathBuf>> {
    let mut files = crate::project_files::list(root)?;
    files.retain(|path| {
        path.to_str().is_some_and(|path| path.ends_with(".rs") && !path.contains("/generated/"))
    });
    Ok(files)
}

fn imports(root: &Path) -> Result<Vec<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root)
        .output()
        .context("cannot run cargo metadata")?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata gave no JSON")?;
    let packages = metadata["packages"].as_array().context("cargo metadata lists no packages")?;
    let rules: BTreeMap<_, _> = IMPORTS.iter().copied().collect();
    let mut violations = Vec::new();
    for package in packages {
        let name = package["name"].as_str().unwrap_or_default();
        let Some(allowed) = rules.get(name) else { continue };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let other = dependency["name"].as_str().unwrap_or_default();
            let is_workspace_crate =
                rules.contains_key(other) && !matches!(other, "windlass-deps" | "windlass-defaults");
            if is_workspace_crate && dependency["kind"].is_null() && !allowed.contains(&other) {
                violations.push(format!("{name}/Cargo.toml: {name} may not use {other}"));
            }
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_format_needs_a_row_of_its_own() {
        let source = "const FORMAT: Format = Format { name: \"journal\", version: 1 };";
        assert!(super::unlisted_formats(source, "| journal | 1 |").is_empty());
        assert_eq!(super::unlisted_formats(source, "| restore journal | 1 |").len(), 1);
    }
}
