//! `wlctl explain`: a kind's fields from the server's OpenAPI v3 document.

use std::collections::HashSet;
use std::fmt::Write;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use serde_json::Value;

use crate::discovery::{Kind, Kinds};
use crate::kubeconfig::fields;
use crate::lookup::Lookup;
use crate::output::show;
use crate::session::Session;

/// Maximum number of enum values shown in a list of fields.
const MAX_ENUM_VALUES: usize = 4;
/// Maximum number of nested schemas followed for one field: a document may refer to itself.
const MAX_NESTING: usize = 16;

#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// Resource type and optional field path, such as pods.spec.containers.
    #[arg(value_name = "TYPE[.FIELD]...")]
    path: String,
    /// List the fields of all levels, without descriptions.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// With --recursive, how many levels of fields to list; 0 for all.
    #[arg(long, default_value_t = 0, value_name = "LEVELS")]
    max_depth: usize,
    /// API version to describe, such as apps/v1 (default: the preferred one).
    #[arg(long, value_name = "VERSION")]
    api_version: Option<String>,
    /// Output format.
    #[arg(short, long, default_value = "plaintext", value_parser = ["plaintext"])]
    output: String,
}

impl ExplainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(self.recursive || self.max_depth == 0, "--max-depth requires --recursive");

        let kinds = session.kinds().await?;
        let words: Vec<_> = self.path.trim_end_matches('.').split('.').collect();
        let (kind, path) = self.kind(kinds, &words)?;
        let prefix = if kind.group.is_empty() { "api" } else { "apis" };
        let document = session
            .document(&format!("/openapi/v3/{prefix}/{}", kind.api_version()), "application/json")
            .await?;
        let is_kind = |gvk: &Value| {
            gvk["group"] == kind.group && gvk["version"] == kind.version && gvk["kind"] == kind.kind
        };
        let schemas = Schemas(&document["components"]["schemas"]);
        let mut all = fields(schemas.0).map(|(_, schema)| schema);
        let mut schema = all
            .find(|schema| schema.items("x-kubernetes-group-version-kind").iter().any(is_kind))
            .with_context(|| format!("{} is not in the server's OpenAPI schema", kind.full_plural()))?;
        let mut text =
            if kind.group.is_empty() { String::new() } else { format!("GROUP:      {}\n", kind.group) };
        write!(text, "KIND:       {}\nVERSION:    {}\n\n", kind.kind, kind.version)?;
        for name in path {
            let found = schemas.parts(schema).into_iter().find_map(|part| part["properties"].get(name));
            let Some(found) = found else {
                show(&text)?;
                bail!("field {name:?} does not exist");
            };
            schema = found;
        }
        if let Some(name) = path.last() {
            writeln!(text, "FIELD: {name} <{}>", schemas.type_name(schema))?;
            if let Some(values) = enum_values(schema) {
                write!(text, "ENUM:\n    {}", values.join("\n    "))?;
            }
            text.push_str("\n\n");
        }
        let parts = schemas.parts(schema);
        let description: String = parts
            .iter()
            .filter_map(|part| part["description"].as_str())
            .map(|text| format!("{text}\n"))
            .collect();
        writeln!(
            text,
            "DESCRIPTION:\n{}",
            paragraph(if description.is_empty() { "<empty>" } else { &description }, 4)
        )?;
        let list = schemas.list(schema, 1, self.layout(), &[])?;
        show(format!("{text}{}{list}\n", if list.is_empty() { "" } else { "FIELDS:\n" }))
    }

    fn layout(&self) -> Layout {
        match (self.recursive, self.max_depth) {
            (false, _) => Layout::Described,
            (true, 0) => Layout::Tree { max_depth: usize::MAX },
            (true, max_depth) => Layout::Tree { max_depth },
        }
    }

    /// Splits a dotted path into the kind that it starts with, such as `deployments.apps`, and the field names.
    fn kind<'a>(&self, kinds: &'a Kinds, words: &'a [&'a str]) -> Result<(&'a Kind, &'a [&'a str])> {
        let mut longest = (2..=words.len())
            .rev()
            .filter_map(|count| Some((vec![kinds.find_exact(&words[..count].join("."))?], count)));
        let (found, count) =
            longest.next().map_or_else(|| kinds.resolve(words[0]).map(|found| (found, 1)), Ok)?;
        ensure!(found.len() == 1, "the server doesn't have a resource type {:?}", words[0]);
        let Some(version) = &self.api_version else { return Ok((found[0], &words[count..])) };
        let kind =
            kinds.0.iter().find(|kind| kind.plural == found[0].plural && kind.api_version() == *version);
        let missing = || format!("couldn't find resource for \"{version}, Resource={}\"", found[0].plural);
        Ok((kind.with_context(missing)?, &words[count..]))
    }
}

/// How fields are listed.
#[derive(Clone, Copy)]
enum Layout {
    /// One level, with descriptions.
    Described,
    /// Nested fields, without descriptions.
    Tree { max_depth: usize },
}

/// A document's schemas by name.
#[derive(Clone, Copy)]
struct Schemas<'a>(&'a Value);

impl<'a> Schemas<'a> {
    fn target(self, schema: &Value) -> Option<&'a Value> {
        self.0.get(schema["$ref"].as_str()?.rsplit('/').next()?)
    }

    /// A schema and those that it is made of: its `allOf`, and the elements of a list or map.
    fn parts(self, schema: &'a Value) -> Vec<&'a Value> {
        let (mut parts, mut pending) = (Vec::new(), vec![schema]);
        while let Some(schema) = pending.pop().filter(|_| parts.len() < MAX_NESTING) {
            let schema = self.target(schema).unwrap_or(schema);
            parts.push(schema);
            let inner =
                schema.items("allOf").iter().chain([&schema["items"], &schema["additionalProperties"]]);
            pending.extend(inner.filter(|inner| inner.is_object()).rev());
        }
        parts
    }

    fn type_name(self, schema: &Value) -> String {
        let named =
            |schema: &'_ Value| schema["type"].as_str().filter(|name| *name != "object").map(str::to_owned);
        match (schema["allOf"].as_array().map(Vec::as_slice), schema["$ref"].as_str()) {
            _ if schema["items"].is_object() => format!("[]{}", self.type_name(&schema["items"])),
            _ if schema["additionalProperties"].is_object() => {
                format!("map[string]{}", self.type_name(&schema["additionalProperties"]))
            }
            (Some([only]), _) if schema["properties"].is_null() => self.type_name(only),
            (_, Some(path)) => self
                .target(schema)
                .and_then(named)
                .unwrap_or_else(|| path.rsplit(['/', '.']).next().unwrap_or(path).to_owned()),
            _ => named(schema).unwrap_or_else(|| "Object".to_owned()),
        }
    }

    /// Renders the fields of a schema. Schemas in `above` are being rendered already, and are skipped to end cycles.
    fn list(self, schema: &'a Value, level: usize, layout: Layout, above: &[&'a Value]) -> Result<String> {
        let (mut text, margin) = (String::new(), "  ".repeat(level));
        for part in
            self.parts(schema).into_iter().filter(|part| !above.iter().any(|seen| std::ptr::eq(*seen, *part)))
        {
            let required: HashSet<_> = part.texts("required").into_iter().collect();
            for (name, field) in part.entries("properties") {
                let mark = if required.contains(name) { " -required-" } else { "" };
                writeln!(text, "{margin}{name}\t<{}>{mark}", self.type_name(field))?;
                if let Some(mut values) = enum_values(field) {
                    if values.len() > MAX_ENUM_VALUES {
                        values.splice(MAX_ENUM_VALUES.., ["....".to_owned()]);
                    }
                    writeln!(text, "{margin}enum: {}", values.join(", "))?;
                }
                match layout {
                    Layout::Tree { max_depth } if level >= max_depth => {}
                    Layout::Tree { .. } => {
                        // The kind itself was not reached by a reference, so it may appear once more.
                        let entered = part["x-kubernetes-group-version-kind"].is_null() || level > 1;
                        let above = [above, entered.then_some(part).as_slice()].concat();
                        text += &self.list(field, level + 1, layout, &above)?;
                    }
                    Layout::Described => {
                        let description = field["description"].as_str().filter(|text| !text.is_empty());
                        let description = description.unwrap_or("<no description>");
                        writeln!(text, "{}\n", paragraph(description, margin.len() + 2))?;
                    }
                }
            }
        }
        Ok(text)
    }
}

fn enum_values(schema: &Value) -> Option<Vec<String>> {
    let values = schema["enum"].as_array().filter(|values| !values.is_empty())?;
    Some(values.iter().map(|value| if value == "" { "\"\"".to_owned() } else { plain(value) }).collect())
}

/// Indents a text and breaks its lines at column 80. A word that fits on no line stays where it is.
fn paragraph(text: &str, indent: usize) -> String {
    let (width, mut lines) = (80 - indent, Vec::new());
    for mut rest in text.split('\n') {
        let mut line = String::new();
        while !rest.is_empty() {
            let (space, after) = rest.split_at(rest.len() - rest.trim_start().len());
            let (word, after) = after.split_at(after.find(char::is_whitespace).unwrap_or(after.len()));
            let length = line.chars().count() + space.chars().count() + word.chars().count().min(width - 1);
            if length <= width {
                line.push_str(space);
            } else if !word.is_empty() {
                lines.push(std::mem::take(&mut line));
            }
            line.push_str(word);
            rest = after;
        }
        lines.push(line);
    }
    lines.iter().map(|line| format!("{:indent$}{line}", "")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_tree_of_fields_ends_at_the_maximum_depth() {
        let schema =
            json!({"properties": {"a": {"properties": {"b": {"properties": {"c": {"type": "string"}}}}}}});
        let lines = ["  a\t<Object>\n", "    b\t<Object>\n", "      c\t<string>\n"];
        for (depth, shown) in [("0", 3), ("1", 1), ("2", 2), ("9", 3)] {
            let command = ExplainArgs::augment_args(Command::new("explain"));
            let matches = command.get_matches_from(["explain", "pods", "--recursive", "--max-depth", depth]);
            let layout = ExplainArgs::from_arg_matches(&matches).unwrap().layout();

            let list = Schemas(&Value::Null).list(&schema, 1, layout, &[]).unwrap();

            assert_eq!(list, lines[..shown].concat(), "{depth}");
        }
    }
}
