//! Replays golden scenarios: requests with the responses they must get. docs/develop/testing.md has the file format.

mod expectation;
mod request;
mod selection;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::lab::eventually;
use crate::server::ApiServer;
use expectation::Matcher;
use selection::select;

const NAMESPACE: &str = "ns-golden";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scenario {
    name: String,
    why: String,
    /// Each a [`Step`] once its variables are substituted.
    steps: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    #[serde(rename = "as")]
    user: Option<String>,
    method: String,
    path: String,
    #[serde(default)]
    query: BTreeMap<String, String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<Value>,
    raw: Option<String>,
    until: Option<Until>,
    #[serde(default)]
    capture: BTreeMap<String, String>,
    project: Option<BTreeMap<String, String>>,
    expect: Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Until {
    status: u16,
}

/// The JSON files below a directory, sorted. Finding none is an error.
pub fn scenarios(root: &Path) -> Result<Vec<PathBuf>> {
    let (mut directories, mut files) = (vec![root.to_owned()], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in
            fs::read_dir(&directory).with_context(|| format!("cannot list {}", directory.display()))?
        {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "json") {
                files.push(path);
            }
        }
    }
    ensure!(!files.is_empty(), "no scenario in {}", root.display());
    files.sort();
    Ok(files)
}

/// Plays a scenario on a fresh server, and fails at the first difference.
pub fn replay(server: &ApiServer, file: &Path) -> Result<()> {
    let Scenario { name, why, steps } = serde_json::from_slice(&fs::read(file)?)
        .with_context(|| format!("cannot read {}", file.display()))?;
    ensure!(!steps.is_empty(), "{name} has no step");
    server.request("admin", "POST /api/v1/namespaces", &json!({"metadata": {"name": NAMESPACE}}), 201)?;
    let accounts = format!("POST /api/v1/namespaces/{NAMESPACE}/serviceaccounts");
    server.request("admin", &accounts, &json!({"metadata": {"name": "default"}}), 201)?;
    let variables = [("NS", NAMESPACE), ("ID", "x7x7x7x7"), ("token.alice", "alice-token")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let mut player = Player { server, variables, matcher: Matcher::default() };
    for (number, step) in (1..).zip(&steps) {
        player.play(step).with_context(|| format!("{name} ({why}), step {number}"))?;
    }
    Ok(())
}

struct Player<'a> {
    server: &'a ApiServer,
    variables: BTreeMap<String, String>,
    matcher: Matcher,
}

impl Player<'_> {
    fn play(&mut self, step: &Value) -> Result<()> {
        let substitute =
            |text: String, (name, value): (&String, &String)| text.replace(&format!("${{{name}}}"), value);
        let step: Step = serde_json::from_str(&self.variables.iter().fold(step.to_string(), substitute))?;
        let mut response = match step.until {
            None => request::send(self.server, &step)?,
            Some(Until { status }) => eventually(&format!("status {status}"), || {
                let response = request::send(self.server, &step)?;
                ensure!(response["status"] == status, "{response}");
                Ok(response)
            })?,
        };
        ensure!(
            response["status"] == step.expect["status"],
            "expected {}, got {response}",
            step.expect["status"]
        );
        let body = &mut response["body"];
        sort_managed_fields(body);
        for (name, path) in &step.capture {
            let value = select(body, path);
            let text =
                value.as_ref().and_then(Value::as_str).with_context(|| format!("no string at {path}"))?;
            self.variables.insert(name.clone(), text.to_owned());
        }
        if let Some(paths) = step.project {
            let selected = |path: &str| select(body, path).unwrap_or_else(|| "<absent>".into());
            *body = paths.iter().map(|(label, path)| (label.clone(), selected(path))).collect();
        }
        self.matcher.compare("response", &step.expect, &response)
    }
}

/// Sorts `managedFields`: the server orders them by timestamp, which varies between runs.
fn sort_managed_fields(object: &mut Value) {
    if let Some(Value::Array(entries)) = object.pointer_mut("/metadata/managedFields") {
        entries.sort_by_key(|entry| {
            ["operation", "manager", "apiVersion", "subresource"]
                .map(|key| entry[key].as_str().map(str::to_owned))
        });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_directory_without_scenarios_is_an_error() {
        let error = super::scenarios(tempfile::tempdir().unwrap().path()).unwrap_err();
        assert!(error.to_string().starts_with("no scenario"), "{error}");
    }
}
