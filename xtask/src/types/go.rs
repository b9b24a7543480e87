//! Turns the declarations of upstream's `types.go` into lines of the type table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::Table;

/// The structs outside `k8s.io/api` that Go writes in spite of `omitempty`. Those of `meta.v1` are among them.
const FOREIGN_STRUCTS: [&str; 3] = ["resource.Quantity", "intstr.IntOrString", "runtime.RawExtension"];

/// Reads `GROUP/VERSION/types.go` of every package in a checkout of kubernetes/api.
pub(super) fn read(checkout: &Path) -> Result<Table> {
    let mut files = BTreeMap::new();
    for group in fs::read_dir(checkout).with_context(|| format!("cannot read {}", checkout.display()))? {
        let group = group?;
        for version in fs::read_dir(group.path()).into_iter().flatten() {
            let version = version?;
            if let Ok(text) = fs::read_to_string(version.path().join("types.go")) {
                files.insert(
                    format!("{}.{}", group.file_name().display(), version.file_name().display()),
                    text,
                );
            }
        }
    }
    ensure!(files.contains_key("core.v1"), "{} is not a checkout of kubernetes/api", checkout.display());
    Ok(convert(&files))
}

/// Converts the source of each package.
fn convert(files: &BTreeMap<String, String>) -> Table {
    let mut structs = BTreeSet::new();
    for (package, text) in files {
        let names = text.lines().filter_map(|line| line.strip_prefix("type ")?.split_once(" struct"));
        structs.extend(names.map(|(name, _)| format!("{package}.{name}")));
    }

    let mut table = Table::new();
    for (package, text) in files {
        let file = File { package, text, structs: &structs };
        table.extend(
            file.types().into_iter().map(|(name, lines)| ((package.clone(), name.to_owned()), lines)),
        );
    }
    table
}

struct File<'a> {
    package: &'a str,
    text: &'a str,
    /// The structs of all packages, as `core.v1.PodSpec`.
    structs: &'a BTreeSet<String>,
}

impl<'a> File<'a> {
    fn types(&self) -> Vec<(&'a str, Vec<String>)> {
        let mut types: Vec<(&str, Vec<String>)> = Vec::new();
        // The `+key=value` comments since the last declaration.
        let mut markers = Vec::new();

        for line in self.text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if let Some(comment) = line.strip_prefix("//") {
                markers.extend(comment.trim().strip_prefix('+'));
                continue;
            }
            if let Some((name, definition)) = line.strip_prefix("type ").and_then(|rest| rest.split_once(' '))
            {
                types.push((name, vec![self.head(name, definition, &markers)]));
            } else if let Some((_, lines)) = types.last_mut() {
                lines.extend(self.field(line, &markers));
            }
            markers.clear();
        }
        types
    }

    fn head(&self, name: &str, definition: &str, markers: &[&str]) -> String {
        if definition.starts_with("struct") {
            return format!("{name}{}", if markers.contains(&"structType=atomic") { " atomic" } else { "" });
        }

        let alias = format!("{name} = {}", self.qualify(definition.trim_start_matches("= ")));
        if !markers.contains(&"enum") && !markers.contains(&"k8s:enum") {
            return alias;
        }
        let constant = format!(" {name} = \"");
        let values: BTreeSet<_> =
            self.text.split(&constant).skip(1).filter_map(|rest| rest.split('"').next()).collect();
        format!("{alias}: {}", Vec::from_iter(values).join(" | "))
    }

    /// The lines for a struct's member; none for other code, and for embedded structs that need a person.
    fn field(&self, line: &str, markers: &[&str]) -> Vec<String> {
        let Some((declaration, tags)) = line.split_once('`') else { return Vec::new() };
        let tag = |key: &str| tags.split_once(&format!("{key}:\""))?.1.split('"').next();
        let marker =
            |key: &'static str| markers.iter().filter_map(move |it| it.strip_prefix(key)?.strip_prefix('='));
        let go = self.qualify(declaration.split_whitespace().last().unwrap_or_default());
        if go == "meta.v1.TypeMeta" {
            return ["kind", "apiVersion"].map(|name| format!(" {name} string in=TypeMeta")).into();
        }

        let mut options = tag("json").unwrap_or_default().split(',');
        let name = options.next().filter(|name| !name.is_empty());
        let number = tag("protobuf").and_then(|protobuf| protobuf.split(',').nth(1));
        let Some((name, number)) = name.zip(number) else { return Vec::new() };
        let is_omitted =
            options.any(|option| option == "omitzero" || option == "omitempty" && !self.is_struct(&go));

        let mut words = vec![format!(" {name}{}", if is_omitted { "" } else { "!" }), go];
        match marker("listType").chain(marker("mapType")).chain(marker("structType")).next() {
            Some("map") => words.push(format!("map={}", Vec::from_iter(marker("listMapKey")).join(","))),
            other => words.extend(other.map(str::to_owned)),
        }
        for strategy in tag("patchStrategy").into_iter().flat_map(|strategies| strategies.split(',')) {
            words.push(match (strategy, tag("patchMergeKey")) {
                ("merge", Some(key)) => format!("merge={key}"),
                _ => strategy.trim_end_matches("Keys").to_owned(),
            });
        }
        vec![format!("{} @{number}", words.join(" "))]
    }

    fn is_struct(&self, name: &str) -> bool {
        name.starts_with("meta.v1.")
            || FOREIGN_STRUCTS.contains(&name)
            || self.structs.contains(name)
            || self.structs.contains(&format!("{}.{name}", self.package))
    }

    /// Replaces the file's names for versioned packages with the table's: `[]metav1.Condition` is `[]meta.v1.Condition`.
    fn qualify(&self, go: &str) -> String {
        let rename = |part: &str| {
            let (alias, name) = part.split_once('.')?;
            let path = self.text.split_once(&format!("\t{alias} \""))?.1.split('"').next()?;
            let [version, group, ..] = path.rsplit('/').collect::<Vec<_>>()[..] else { return None };
            Some(if version.starts_with("v1") {
                format!("{group}.{version}.{name}")
            } else {
                format!("{version}.{name}")
            })
        };
        go.split_inclusive(['[', ']', '*'])
            .map(|part| rename(part).unwrap_or_else(|| part.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_markers_become_words() {
        let source = r#"import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)
type Kite struct {
	metav1.TypeMeta `json:",inline"`
	Line Line `json:"line,omitempty" protobuf:"bytes,2,opt,name=line"`
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty" patchStrategy:"merge" patchMergeKey:"type" protobuf:"bytes,5,rep"`
	Color *Color `json:"color" protobuf:"bytes,3,opt"`
}
// +structType=atomic
type Line struct{}
// +enum
type Color string
const (
	ColorRed  Color = "Red"
	ColorBlue Color = "Blue"
)"#;
        let table = convert(&[("toys.v1".to_owned(), source.to_owned())].into());
        assert_eq!(
            super::super::show(&table),
            "package toys.v1\nColor = string: Blue | Red\nKite\n kind string in=TypeMeta\n apiVersion string in=TypeMeta\n \
             line! Line @2\n conditions []meta.v1.Condition map=type merge=type @5\n color! *Color @3\nLine atomic\n"
        );
    }
}
