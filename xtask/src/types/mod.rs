//! Updates `lib/api/src/schema/types.txt` and `descriptions.txt` for all releases that Windlass serves.
//!
//! k8s-openapi says which release has which field. Go's names, `omitempty` and protobuf numbers come from upstream's
//! `types.go`; a line that is not found there gets a mark for a person to resolve. Existing lines stay.
//! See docs/develop/kubernetes-release.md.

mod descriptions;
mod go;
mod openapi;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use release::Release;

const TABLE: &str = "lib/api/src/schema/types.txt";
const DESCRIPTIONS: &str = "lib/api/src/descriptions.txt";
const NEW: &str = " ?new";

/// Flags of `cargo xtask types`.
#[derive(Debug, clap::Args)]
pub(crate) struct TypesArgs {
    /// Write nothing, and fail if the table would change or still has marks.
    #[arg(long)]
    check: bool,
    /// A checkout of github.com/kubernetes/api at the latest release, which completes the new lines.
    #[arg(long, value_name = "DIRECTORY")]
    go: Option<PathBuf>,
    /// Fail unless this Kubernetes release, such as `1.37`, is among those that the table is made for.
    #[arg(long)]
    release: Option<Release>,
}

/// A type's package and name.
type Name = (String, String);
/// The lines of each type. The first line names the type.
type Table = BTreeMap<Name, Vec<String>>;

/// Updates the type table, or with `--check` verifies it.
pub(crate) fn run(root: &Path, args: &TypesArgs) -> Result<()> {
    let old = fs::read_to_string(root.join(TABLE)).with_context(|| format!("cannot read {TABLE}"))?;
    let sources = openapi::sources(root)?;
    let types =
        |sources: &Vec<String>| sources.iter().filter_map(|source| openapi::of_source(source)).collect();
    let releases: Vec<Table> = sources.iter().map(types).collect();
    ensure!(
        !releases.iter().any(Table::is_empty),
        "no type was found: the layout of k8s-openapi has changed"
    );
    let upstream = args.go.as_deref().map(go::read).transpose()?.unwrap_or_default();

    let descriptions = descriptions::extract(&sources)?;
    let new = show(&merge(parse(&old), &releases, &upstream));
    let marks = new.lines().filter(|line| line.ends_with(NEW)).count();

    if args.check {
        ensure!(new == old && marks == 0, "{TABLE} differs from k8s-openapi: run `cargo xtask types`");
        let is_current = fs::read_to_string(root.join(DESCRIPTIONS))? == descriptions;
        ensure!(is_current, "{DESCRIPTIONS} differs from k8s-openapi: run `cargo xtask types`");
    } else {
        fs::write(root.join(DESCRIPTIONS), descriptions)?;
        fs::write(root.join(TABLE), new).with_context(|| format!("cannot write {TABLE}"))?;
        println!("{marks} lines of {TABLE} are marked{NEW}");
    }
    Ok(())
}

/// Adds the stable types of `releases`, oldest first, and the types that they name.
fn merge(mut table: Table, releases: &[Table], upstream: &Table) -> Table {
    let is_stable = |(package, _): &&Name| !package.contains("alpha") && !package.contains("beta");
    let mut pending: Vec<Name> = releases.iter().flat_map(Table::keys).filter(is_stable).cloned().collect();

    while let Some(name) = pending.pop() {
        let known = table.get(&name).or(upstream.get(&name)).cloned();
        let mut lines = known.unwrap_or_else(|| vec![format!("{}{NEW}", name.1)]);
        if !lines[0].contains(" = ") {
            merge_fields(&mut lines, &name, releases, upstream.get(&name));
        }

        let is_defined =
            |named: &Name| upstream.contains_key(named) || releases.iter().any(|it| it.contains_key(named));
        let named: Vec<_> =
            lines.iter().filter_map(|line| named_type(&name.0, line)).filter(is_defined).collect();
        table.insert(name, lines);
        pending.extend(named.into_iter().filter(|named| !table.contains_key(named)));
    }
    table
}

/// Adds a type's new fields, and notes in which releases each field exists. New fields go last, since a protobuf
/// number follows from the line before. Nothing is dropped: stored objects may still have it.
fn merge_fields(lines: &mut Vec<String>, name: &Name, releases: &[Table], upstream: Option<&Vec<String>>) {
    let versions =
        Release::ALL.iter().zip(releases).filter_map(|(release, types)| Some((release, types.get(name)?)));
    let versions: Vec<_> = versions.collect();

    for line in versions.iter().flat_map(|(_, lines)| &lines[1..]) {
        if find_field(lines, line).is_none() {
            let complete = upstream.and_then(|lines| find_field(lines, line)).cloned();
            lines.push(complete.unwrap_or_else(|| format!("{line}{NEW}")));
        }
    }

    for line in &mut lines[1..] {
        let has_field = |(_, lines): &(_, &Vec<String>)| find_field(lines, line).is_some();
        let Some((first, last)) =
            versions.iter().position(has_field).zip(versions.iter().rposition(has_field))
        else {
            continue;
        };
        if first > 0 {
            add_word(line, &format!(" since={}", versions[first].0));
        }
        if last + 1 < versions.len() {
            add_word(line, &format!(" until={}", versions[last].0));
        }
    }
}

/// The line of a type that describes the same field as `line`.
fn find_field<'a>(lines: &'a [String], line: &str) -> Option<&'a String> {
    lines[1..].iter().find(|other| first_word(other) == first_word(line))
}

/// Adds a word to a field's line, before its number or mark.
fn add_word(line: &mut String, word: &str) {
    if !line.contains(word) {
        let end = line.find(" @").or(line.find(NEW)).unwrap_or(line.len());
        line.insert_str(end, word);
    }
}

/// The type of a field or an alias, without pointers, lists and maps.
fn named_type(package: &str, line: &str) -> Option<Name> {
    let text = line.split_whitespace().filter(|word| *word != "=").nth(1)?;
    let text = text.trim_end_matches(':').rsplit([']', '*']).next()?;
    let (package, name) = text.rsplit_once('.').unwrap_or((package, text));
    Some((package.to_owned(), name.to_owned()))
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

    fn source(fields: &[(&str, &str)]) -> Table {
        let members: String =
            fields.iter().map(|(name, rust)| format!("    pub {name}: {rust},\n")).collect();
        let keys: String =
            fields.iter().map(|(name, _)| format!("\"{name}\" => Field::Key_{name},\n")).collect();
        let text = format!(
            "// Generated from definition io.k8s.api.apps.v1.Thing\n\npub struct Thing {{\n{members}}}\n\
             crate::merge_strategies::list::set(&mut self.hosts, other.hosts);\n{keys}"
        );
        openapi::of_source(&text).into_iter().collect()
    }

    #[test]
    fn lines_stay_and_new_ones_come_from_go_or_are_marked() {
        let text = "Option<std::string::String>";
        let hosts = "Option<std::vec::Vec<crate::api::core::v1::HostIP>>";
        let releases = [
            source(&[("mode", text), ("color", text)]),
            source(&[("mode", text), ("hosts", hosts), ("size", text)]),
        ];
        let upstream =
            parse("package apps.v1\nSize = string: L | S\nThing\n size *Size @7\nUnused = string\n");
        let update = |text: &str| show(&merge(parse(text), &releases, &upstream));

        let old = "package apps.v1\nMode = string\nThing atomic\n mode! Mode @3\n color string\n";
        let expected = "package apps.v1\nMode = string\nSize = string: L | S\nThing atomic\n mode! Mode @3\n \
            color string until=1.36\n hosts []core.v1.HostIP set since=1.37 ?new\n size *Size since=1.37 @7\n";
        assert_eq!(update(old), expected);
        assert_eq!(update(expected), expected);
    }
}
