//! Reads the types of each Kubernetes release from the source of k8s-openapi.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use release::Release;
use serde_json::Value;

/// The text of k8s-openapi's files for each of [`Release::ALL`].
pub(super) fn sources(root: &Path) -> Result<Vec<Vec<String>>> {
    let directory = source_directory(root)?;
    let read = |release: &Release| {
        let directory = directory.join(format!("v{}", release.numbers().join("_")));
        ensure!(directory.is_dir(), "{} is missing: update k8s-openapi", directory.display());
        let mut sources = Vec::new();
        read_sources(&directory, &mut sources)?;
        Ok(sources)
    };
    Release::ALL.iter().map(read).collect()
}

fn source_directory(root: &Path) -> Result<PathBuf> {
    let output = crate::cargo_command(root, "metadata --format-version 1 --locked").output()?;
    ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));

    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == "k8s-openapi");
    let manifest = package.and_then(|package| package["manifest_path"].as_str());
    Ok(Path::new(manifest.context("the workspace does not use k8s-openapi")?).with_file_name("src"))
}

fn read_sources(directory: &Path, sources: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            read_sources(&path, sources)?;
        } else {
            sources.push(fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

/// The struct that one file of k8s-openapi defines, if it is of a versioned package.
pub(super) fn of_source(source: &str) -> Option<(super::Name, Vec<String>)> {
    let mut definition = source.lines().next()?.strip_prefix("// Generated from definition ")?.rsplit('.');
    let (name, version, group) = (definition.next()?, definition.next()?, definition.next()?);
    if !version.starts_with('v') || version == "version" {
        return None;
    }
    let package = format!("{group}.{version}");
    let body = source.split_once(&format!("\npub struct {name} {{"))?.1.split_once("\n}")?.0;
    let json_name =
        |field: &str| source.split_once(&format!("\" => Field::Key_{field},"))?.0.rsplit('"').next();
    let mut lines = vec![name.to_owned()];
    if source.contains("impl crate::Resource for") {
        lines.extend(["kind", "apiVersion"].map(|field| format!(" {field} string in=TypeMeta")));
    }
    for (field, rust) in body.lines().filter_map(|line| line.strip_prefix("    pub ")?.split_once(": ")) {
        let rust = rust.trim_end_matches(',');
        let go = go_type(rust, &package);
        let (always, pointer) = match rust.starts_with("Option<") {
            true => ("", if go.starts_with("[]") || go.starts_with("map[") { "" } else { "*" }),
            false => ("!", ""),
        };
        let strategy = source.split("crate::merge_strategies::").skip(1).find(|call| {
            call.split_once("&mut self.").is_some_and(|(_, rest)| rest.starts_with(&format!("{field},")))
        });
        lines.push(format!(" {}{always} {pointer}{go}{}", json_name(field)?, strategy.map_or("", marks)));
    }
    Some(((package, name.to_owned()), lines))
}

fn go_type(rust: &str, package: &str) -> String {
    if let Some((outer, inner)) = rust.strip_suffix('>').and_then(|rust| rust.split_once('<')) {
        return match outer.rsplit("::").next() {
            Some("Vec") => format!("[]{}", go_type(inner, package)),
            Some("BTreeMap") => {
                format!("map[string]{}", go_type(inner.trim_start_matches("std::string::String, "), package))
            }
            _ => go_type(inner, package),
        };
    }
    match rust.rsplit("::").collect::<Vec<_>>()[..] {
        ["String", ..] => "string".to_owned(),
        ["ByteString", ..] => "[]byte".to_owned(),
        ["i32"] => "int32".to_owned(),
        ["i64"] => "int64".to_owned(),
        ["f64"] => "float64".to_owned(),
        [name, version, group, ..] if version.starts_with('v') && format!("{group}.{version}") != package => {
            format!("{group}.{version}.{name}")
        }
        _ => rust.rsplit("::").next().unwrap_or_default().to_owned(),
    }
}

/// The table's marker for a merge strategy. Keys stay `?`: k8s-openapi mixes those of apply and strategic merge.
fn marks(call: &str) -> &'static str {
    match call.split('(').next() {
        Some("list::atomic" | "map::atomic") => " atomic",
        Some("list::set") => " set",
        Some("list::map") => " map=? merge=?",
        _ => "",
    }
}
