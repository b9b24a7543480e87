//! The columns of built-in kinds, read from `columns.txt`.

use std::collections::HashMap;

use release::Release;
use serde_json::Value;

use super::age::Clock;
use super::{Cell, Column, cells};
use crate::descriptions;
use crate::releases::{PerRelease, is_in};

/// The source of a built-in column's cells: a function of the value at a path.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    function: cells::Function,
    /// Dot-separated field names and indices; empty for the whole object.
    path: &'static str,
    /// The cell's text if the function returns null.
    fallback: &'static str,
}

const TABLE: &str = include_str!("columns.txt");
const NAME: &str = "meta.v1.ObjectMeta.name";
const CREATED: &str = "meta.v1.ObjectMeta.creationTimestamp";

static DESCRIPTIONS: PerRelease<HashMap<&str, String>> = PerRelease::new(|release| {
    let fields = TABLE.lines().filter_map(|line| line.split(" | ").nth(2));
    descriptions::for_fields(release, fields.chain([NAME, CREATED]))
});

static BUILTIN: PerRelease<HashMap<&str, Vec<Column>>> = PerRelease::new(|release| {
    let mut kinds: HashMap<&str, Vec<Column>> = HashMap::new();
    let mut heading = "";
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let kind = heading.split(' ').next().unwrap_or_default();
        match line.strip_prefix("  ") {
            None => heading = line,
            Some(line) if is_in(release, heading) => {
                kinds.entry(kind).or_default().push(parse_column(release, line))
            }
            Some(_) => {}
        }
    }
    kinds
});

static DEFAULT: PerRelease<[Column; 2]> = PerRelease::new(|release| {
    let created =
        new_column(release, "Created At", parse_source("value(metadata.creationTimestamp)"), CREATED);
    [name_column(release), Column { kind: "date".into(), ..created }]
});

/// The columns of a built-in kind.
pub(crate) fn for_kind(release: Release, kind: &str) -> &'static [Column] {
    BUILTIN.get(release).get(kind).map(Vec::as_slice).unwrap_or_default()
}

/// The default columns, for kinds that define none.
pub(crate) fn default_columns() -> &'static [Column] {
    DEFAULT.get(Release::served())
}

pub(super) fn name_column(release: Release) -> Column {
    Column { format: "name".into(), ..new_column(release, "Name", parse_source("text(metadata.name)"), NAME) }
}

fn description(release: Release, field: &str) -> &'static str {
    DESCRIPTIONS.get(release).get(field).map_or("", String::as_str)
}

fn new_column(release: Release, name: &'static str, source: Source, field: &'static str) -> Column {
    Column {
        name: name.into(),
        kind: "string".into(),
        format: "".into(),
        description: description(release, field).into(),
        priority: 0,
        cell: Cell::Computed(source),
    }
}

/// Parses a line of `columns.txt`: `+Heading:type | function(path) or text | group.version.Type.field`.
fn parse_column(release: Release, line: &'static str) -> Column {
    let mut parts = line.splitn(3, " | ");
    let heading = parts.next().unwrap_or_default();
    let source = parts.next().map(parse_source);
    let field = parts.next().unwrap_or_default();
    let (wide, heading) = heading.strip_prefix('+').map_or((false, heading), |rest| (true, rest));
    let (heading, kind) = heading.split_once(':').unwrap_or((heading, "string"));
    let age = || parse_source("age(metadata.creationTimestamp) or <unknown>");
    let mut column = match heading {
        "Name" => name_column(release),
        "Age" => new_column(release, "Age", age(), CREATED),
        // Upstream gives the age of an IPAddress, but no column for it.
        "-Age" => new_column(release, "", age(), ""),
        _ => new_column(release, heading, age(), ""),
    };
    if let Some(source) = source {
        column.cell = Cell::Computed(source);
    }
    if !field.is_empty() {
        column.description = description(release, field).into();
    }
    match kind {
        "name" => column.format = "name".into(),
        "text" => column.format = "".into(),
        _ => column.kind = kind.into(),
    }
    column.priority = i32::from(wide);
    column
}

fn parse_source(text: &'static str) -> Source {
    let (call, fallback) = text.split_once(") or ").unwrap_or((text.trim_end_matches(')'), ""));
    let (function, path) = call.split_once('(').unwrap_or((call, ""));
    Source { function: cells::lookup(function), path, fallback }
}

impl Source {
    pub(super) fn cell(&self, object: &Value, now: Clock) -> Value {
        let steps = self.path.split('.').filter(|step| !step.is_empty());
        let found = steps.fold(object, |value, step| match step.parse::<usize>() {
            Ok(index) => &value[index],
            Err(_) => &value[step],
        });
        match (self.function)(found, now) {
            Value::Null => match self.fallback {
                "true" => true.into(),
                text => text.into(),
            },
            cell => cell,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_column_has_the_description_of_its_field() {
        for (kind, columns) in Release::ALL.iter().flat_map(|release| BUILTIN.get(*release)) {
            for column in columns {
                assert_eq!(column.name.is_empty(), column.description.is_empty(), "{kind}: {}", column.name);
            }
        }
        let node = for_kind(Release::LATEST, "Pod").iter().find(|column| column.name == "Node").unwrap();
        assert!(node.description.starts_with("NodeName indicates"), "{}", node.description);
    }

    #[test]
    fn every_source_is_a_function() {
        let unknown = cells::lookup("");
        for (kind, columns) in Release::ALL.iter().flat_map(|release| BUILTIN.get(*release)) {
            let is_known = *kind == "Scale"
                || crate::resource::builtin_in(Release::LATEST).iter().any(|known| known.kind == *kind);
            assert!(is_known, "no kind {kind}");
            for column in columns {
                let Cell::Computed(source) = &column.cell else { continue };
                assert!(!std::ptr::fn_addr_eq(source.function, unknown), "{kind}: {}", column.name);
            }
        }
    }
}
