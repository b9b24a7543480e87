//! Updates `lib/api/src/schema/types.txt` and `descriptions.txt` from the source of k8s-openapi.
//!
//! That crate has types, fields and merge strategies, but not Go's names, `omitempty` or protobuf numbers. So
//! existing lines stay, and every difference gets a mark for a person to resolve: see docs/develop/kubernetes-release.md.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

const TABLE: &str = "lib/api/src/schema/types.txt";
const DESCRIPTIONS: &str = "lib/api/src/descriptions.txt";
const NEW: &str = " ?new";
const REMOVED: &str = " ?removed";

/// Flags of `cargo xtask types`.
#[derive(Debug, clap::Args)]
pub(crate) struct TypesArgs {
    /// Write nothing, and fail if the table would change or still has marks.
    #[arg(long)]
    check: bool,
    /// The Kubernetes release, such as `1.37` [default: the one that the workspace builds].
    #[arg(long)]
    release: Option<String>,
}

/// The lines of each type, by package and name. The first line names the type.
type Table = BTreeMap<(String, String), Vec<String>>;

/// Updates the type table, or with `--check` verifies it.
pub(crate) fn run(root: &Path, args: &TypesArgs) -> Result<()> {
    let old = fs::read_to_string(root.join(TABLE)).with_context(|| format!("cannot read {TABLE}"))?;
    let mut sources = Vec::new();
    read_sources(&source_directory(root, args.release.as_deref())?, &mut sources)?;
    let generated: Table = sources.iter().filter_map(|source| of_source(source)).collect();
    let descriptions = crate::descriptions::extract(&sources)?;
    ensure!(!generated.is_empty(), "no type was found: the layout of k8s-openapi has changed");
    let new = show(&merge(parse(&old), generated));
    let marks = new.lines().filter(|line| line.ends_with(NEW) || line.ends_with(REMOVED)).count();
    if args.check {
        ensure!(new == old && marks == 0, "{TABLE} differs from k8s-openapi: run `cargo xtask types`");
        let is_current = fs::read_to_string(root.join(DESCRIPTIONS))? == descriptions;
        ensure!(is_current, "{DESCRIPTIONS} differs from k8s-openapi: run `cargo xtask types`");
    } else {
        fs::write(root.join(DESCRIPTIONS), descriptions)?;
        fs::write(root.join(TABLE), new).with_context(|| format!("cannot write {TABLE}"))?;
        println!("{marks} lines of {TABLE} are marked{NEW} or{REMOVED}");
    }
    Ok(())
}

fn source_directory(root: &Path, release: Option<&str>) -> Result<PathBuf> {
    let output = crate::cargo_command(root, "metadata --format-version 1 --locked").output()?;
    ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let all = |list: &Value| list.as_array().cloned().unwrap_or_default().into_iter();
    let package = all(&metadata["packages"]).find(|package| package["name"] == "k8s-openapi");
    let package = package.context("the workspace does not use k8s-openapi")?;
    let node =
        all(&metadata["resolve"]["nodes"]).find(|node| node["id"] == package["id"]).unwrap_or_default();
    let built =
        all(&node["features"]).find_map(|name| name.as_str()?.strip_prefix("v1_")?.parse::<u32>().ok());
    let release = release.map(str::to_owned).or(built.map(|minor| format!("1.{minor}"))).unwrap_or_default();
    let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
    let directory = manifest.with_file_name("src").join(format!("v{}", release.replace('.', "_")));
    ensure!(directory.is_dir(), "k8s-openapi {} has no Kubernetes {release:?}", package["version"]);
    Ok(directory)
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
fn of_source(source: &str) -> Option<((String, String), Vec<String>)> {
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

fn parse(text: &str) -> Table {
    let (mut table, mut package, mut name) = (Table::new(), "", "");
    for line in text.lines() {
        if let Some(next) = line.strip_prefix("package ") {
            package = next;
            continue;
        }
        if !line.starts_with(' ') {
            name = first_word(line);
        }
        table.entry((package.to_owned(), name.to_owned())).or_default().push(line.to_owned());
    }
    table
}

fn first_word(line: &str) -> &str {
    line.split_whitespace().next().unwrap_or_default().trim_end_matches('!')
}

/// Merges generated types into the table. New fields go last, since a protobuf number follows from the line before.
/// Nothing is dropped: stored objects may still have it.
fn merge(mut table: Table, generated: Table) -> Table {
    for (key, new) in generated {
        let lines = table.entry(key).or_insert_with(|| vec![format!("{}{NEW}", new[0])]);
        if lines[0].contains(" = ") {
            continue;
        }
        let is_in =
            |lines: &[String], line: &str| lines[1..].iter().any(|it| first_word(it) == first_word(line));
        for line in &mut lines[1..] {
            if !is_in(&new, line) && !line.ends_with(REMOVED) && !line.contains("in=TypeMeta") {
                line.push_str(REMOVED);
            }
        }
        let added: Vec<_> = new[1..].iter().filter(|line| !is_in(lines, line)).collect();
        lines.extend(added.into_iter().map(|line| format!("{line}{NEW}")));
    }
    table
}

fn show(table: &Table) -> String {
    let (mut text, mut current) = (String::new(), "");
    for ((package, _), lines) in table {
        if std::mem::replace(&mut current, package) != package {
            text.extend(["package ", package, "\n"]);
        }
        text.extend(lines.iter().flat_map(|line| [line, "\n"]));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_marked_and_existing_lines_stay() {
        let source = "// Generated from definition io.k8s.api.apps.v1.Thing\n\npub struct Thing {\n    \
            pub host_ips: Option<std::vec::Vec<crate::api::core::v1::HostIP>>,\n    pub size: i32,\n    \
            pub type_: Option<std::string::String>,\n}\n\
            crate::merge_strategies::list::set(&mut self.host_ips, other.host_ips);\n\
            \"hostIPs\" => Field::Key_host_ips,\n\"size\" => Field::Key_size,\n\"type\" => Field::Key_type_,\n";
        let old = "package apps.v1\nKind = string\nThing atomic\n type! Kind @3\n color string\n";
        let expected = "package apps.v1\nKind = string\nThing atomic\n type! Kind @3\n color string ?removed\n \
            hostIPs []core.v1.HostIP set ?new\n size! int32 ?new\n";
        let update = |text: &str| show(&merge(parse(text), of_source(source).into_iter().collect()));
        assert_eq!(update(old), expected);
        assert_eq!(update(expected), expected);
    }
}
