//! Extracts descriptions and required fields from the source of k8s-openapi's `JsonSchema` implementations, which are
//! slow to compile.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use release::Release;
use serde_json::{Value, json};

/// A line for each type of a stable API: its name, and its schema without types. Where a later release changes the
/// schema, the earlier one precedes it, with `until=RELEASE` in front. `releases` has the sources of each release.
pub(super) fn extract(releases: &[Vec<String>]) -> Result<String> {
    let mut types = BTreeMap::<_, Vec<_>>::new();
    for (release, sources) in Release::ALL.iter().zip(releases) {
        for source in sources {
            let Some((_, body)) = source.split_once("JsonSchema for ") else { continue };
            let name = body.split('"').nth(1).context("a schema has no name")?;
            // k8s-openapi's WatchEvent is an enum of its own design.
            if !["alpha", "beta", "WatchEvent"].iter().any(|part| name.contains(part)) {
                let schema = schema(body).with_context(|| format!("cannot read {name}"))?;
                types.entry(name).or_default().push((release, schema));
            }
        }
    }

    let mut text = String::new();
    for (name, versions) in types {
        for (index, (release, schema)) in versions.iter().enumerate() {
            match versions.get(index + 1) {
                Some((_, next)) if next == schema => {}
                Some(_) => text += &format!("until={release} {name} {schema}\n"),
                None => text += &format!("{name} {schema}\n"),
            }
        }
    }
    Ok(text)
}

/// The indentation of a line says what it belongs to.
fn schema(body: &str) -> Result<Value> {
    let mut schema = json!({});
    let mut required = Vec::new();
    let mut field = "";
    for line in body.lines() {
        let text = line.trim_start();
        let description = text
            .split_once("\"description\"")
            .and_then(|(_, rest)| rest.get(rest.find('"')?..=rest.rfind('"')?));
        match (line.len() - text.len(), description, text.split('"').nth(1)) {
            (12, Some(literal), _) => schema["description"] = serde_json::from_str(literal)?,
            (16, _, Some(name)) if text.ends_with("\",") => required.push(name),
            (16, _, Some(name)) => {
                field = name;
                schema["properties"][field] = json!({});
            }
            (20, Some(literal), _) => {
                schema["properties"][field]["description"] = serde_json::from_str(literal)?
            }
            _ => {}
        }
    }
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    Ok(schema)
}
