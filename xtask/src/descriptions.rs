//! Extracts descriptions and required fields from the source of k8s-openapi's `JsonSchema` implementations, which are
//! slow to compile.

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// A line for each type of a stable API: its name, and its schema without types.
pub(crate) fn extract(sources: &[String]) -> Result<String> {
    let mut lines = Vec::new();
    for source in sources {
        let Some((_, body)) = source.split_once("JsonSchema for ") else { continue };
        let name = body.split('"').nth(1).context("a schema has no name")?;
        // k8s-openapi's WatchEvent is an enum of its own design.
        if !["alpha", "beta", "WatchEvent"].iter().any(|part| name.contains(part)) {
            lines.push(format!("{name} {}\n", schema(body).with_context(|| format!("cannot read {name}"))?));
        }
    }
    lines.sort();
    Ok(lines.concat())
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
