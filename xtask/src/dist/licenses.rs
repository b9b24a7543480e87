//! Collects the license texts of the crates that are linked into the binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{Architecture, BINARIES, tree};
use crate::command::output;

/// The text of THIRD-PARTY-LICENSES: the list of crates, then each distinct license file once.
pub(super) fn collect(root: &Path, architecture: Architecture) -> Result<String> {
    let arguments =
        format!("metadata --format-version 1 --locked --filter-platform {}", architecture.rust_target());
    let metadata = output(&mut crate::cargo_command(root, &arguments))?;
    let metadata: Value = serde_json::from_str(&metadata).context("cargo metadata gave no JSON")?;
    let mut document =
        "Windlass is built with these crates. Their source is on https://crates.io.\n\n".to_owned();
    let mut texts: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for package in dependencies(&metadata) {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        document += &format!("{} {}: {}\n", field("name"), field("version"), field("license"));
        let directory = Path::new(field("manifest_path")).parent().context("a crate has no manifest path")?;
        for path in tree::entries(directory)?.into_iter().filter(|path| is_license(path)) {
            let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            texts.entry(String::from_utf8_lossy(&text).into_owned()).or_default().insert(field("name"));
        }
    }
    for (text, crates) in texts {
        document += &format!("\n==== {} ====\n\n{text}", Vec::from_iter(crates).join(", "));
    }
    Ok(document)
}

/// The external crates that the binaries reach through normal dependencies.
fn dependencies(metadata: &Value) -> Vec<&Value> {
    let is_binary = |package: &&Value| BINARIES.iter().any(|name| package["name"] == *name);
    let mut reached: Vec<_> =
        items(&metadata["packages"]).filter(is_binary).map(|package| &package["id"]).collect();
    let mut visited = 0;
    while let Some(&id) = reached.get(visited) {
        visited += 1;
        let node = items(&metadata["resolve"]["nodes"]).filter(|node| node["id"] == *id);
        for dependency in node.flat_map(|node| items(&node["deps"])) {
            let is_normal = items(&dependency["dep_kinds"]).any(|kind| kind["kind"].is_null());
            if is_normal && !reached.contains(&&dependency["pkg"]) {
                reached.push(&dependency["pkg"]);
            }
        }
    }
    items(&metadata["packages"])
        .filter(|package| !package["source"].is_null() && reached.contains(&&package["id"]))
        .collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_license(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    path.is_file() && ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_indirect_dependencies_but_not_our_crates_or_those_of_tests() {
        let package = |name: &str, source: Option<&str>| json!({"id": name, "name": name, "source": source});
        let edge = |name: &str, kind: Option<&str>| json!({"pkg": name, "dep_kinds": [{"kind": kind}]});
        let metadata = json!({
            "packages": [
                package("wlctl", None), package("windlass-api", None), package("xtask", None),
                package("serde", Some("registry")), package("tempfile", Some("registry")), package("protox", Some("registry")),
            ],
            "resolve": {"nodes": [
                {"id": "wlctl", "deps": [edge("windlass-api", None), edge("tempfile", Some("dev"))]},
                {"id": "windlass-api", "deps": [edge("serde", None)]},
                {"id": "xtask", "deps": [edge("protox", None)]},
            ]},
        });
        let names: Vec<_> = dependencies(&metadata).iter().map(|package| &package["name"]).collect();
        assert_eq!(names, ["serde"]);
    }
}
