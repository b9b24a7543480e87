//! `wlctl set env`.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::{Template, plain};
use api::quantity::Quantity;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use client::Target;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Value, json};

use super::pod::containers;
use super::{Change, TargetArgs, set_list};
use crate::failures::Failures;
use crate::flags::OnByDefault;
use crate::lookup::Lookup;
use crate::manifests::{FileArgs, env_file};
use crate::output::{show, show_values};
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::text;
use crate::writing;

#[derive(Args, Debug)]
pub(crate) struct EnvArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Names of the containers to change; * matches any text.
    #[arg(short, long, default_value = "*", value_name = "PATTERN")]
    containers: String,
    /// Environment variable to set; - reads NAME=VALUE lines from standard input.
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// ConfigMap or Secret to import: each key becomes a variable that refers to it.
    #[arg(long, value_name = "TYPE/NAME")]
    from: Option<String>,
    /// With --from, import only these keys.
    #[arg(long, value_delimiter = ',', requires = "from")]
    keys: Vec<String>,
    /// Prefix for the name of each variable that is set.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Allow replacing the value of an existing variable.
    #[arg(long, on_by_default = ())]
    overwrite: bool,
    /// Print the variables instead of changing the objects.
    #[arg(long)]
    list: bool,
    /// With --list, print the values of variables that are references.
    #[arg(long)]
    resolve: bool,
}

/// Variables to set, and the names of those to remove.
#[derive(Default)]
struct Changes {
    set: Vec<Value>,
    removed: HashSet<String>,
}

impl EnvArgs {
    pub(super) async fn run(mut self, session: &Session) -> Result<()> {
        ensure!(
            !self.list || !self.target.write.print.is_given(),
            "--list and --output may not be specified together"
        );
        let words = [self.env.clone(), self.target.selection.take_changes("environment")?].concat();
        ensure!(
            self.list || self.from.is_some() || !words.is_empty(),
            "at least one environment variable must be provided"
        );
        let mut changes = Changes::parse(&words)?;
        if let Some(from) = &self.from {
            changes.set.extend(self.references(session, from).await?);
        }
        for variable in &mut changes.set {
            variable["name"] = format!("{}{}", self.prefix, plain(&variable["name"])).into();
        }
        let edit = |found: &mut ResourceInfo| {
            let title = format!("{}/{}", found.kind.kind, found.name());
            let matching = containers(found, &self.containers)?;
            if matching.is_empty() {
                eprintln!("Warning: {title} does not have any containers matching {:?}", self.containers);
            }
            matching.into_iter().try_for_each(|container| changes.apply(container, self.overwrite))
        };
        if !self.list {
            let failure = "failed to patch env update to pod template:";
            let change = Change { operation: "env updated", failure, reports_unchanged: false, edit: &edit };
            return self.target.update(session, change).await;
        }
        let mut failures = Failures::default();
        for mut found in self.target.find(session, &mut failures).await? {
            if failures.record(edit(&mut found)).is_some() {
                self.print(session, &found, &mut failures).await?;
            }
        }
        failures.into_result()
    }

    async fn references(&self, session: &Session, from: &str) -> Result<Vec<Value>> {
        let (selection, mut failures) =
            (SelectionArgs::new(vec![from.to_owned()], FileArgs::default()), Failures::default());
        let mut variables = Vec::new();
        for source in selection.find_to_change(session, (false, false), &mut failures).await? {
            let field = match source.kind.kind.as_str() {
                "ConfigMap" => "configMapKeyRef",
                "Secret" => "secretKeyRef",
                _ => bail!("unsupported resource specified in --from"),
            };
            if let Some(key) = self.keys.iter().find(|key| source.object["data"][key].is_null()) {
                bail!("{} has no key {key:?}", source.title());
            }
            let keys = source.object["data"].as_object().into_iter().flat_map(|data| data.keys());
            let selected: HashSet<_> = self.keys.iter().collect();
            for key in keys.filter(|key| selected.is_empty() || selected.contains(key)) {
                let name =
                    key.replace(|character: char| !character.is_ascii_alphanumeric(), "_").to_uppercase();
                if name != *key {
                    eprintln!("Warning: key {key} transferred to {name}");
                }
                variables
                    .push(json!({"name": name, "valueFrom": {field: {"name": source.name(), "key": key}}}));
            }
        }
        failures.into_result().map(|()| variables)
    }

    async fn print(&self, session: &Session, found: &ResourceInfo, failures: &mut Failures) -> Result<()> {
        let mut sources = HashMap::new();
        for container in containers(&mut found.clone(), &self.containers)? {
            show(format!(
                "# {} {}, container {}\n",
                found.kind.kind,
                found.name(),
                plain(&container["name"])
            ))?;
            for variable in container.items("env") {
                let (name, from) = (plain(&variable["name"]), &variable["valueFrom"]);
                let value = match (from.is_null(), self.resolve) {
                    (true, _) => Some(plain(&variable["value"])),
                    (false, true) => {
                        let resolved = resolve(session, found, container, from, &mut sources).await;
                        failures.record(
                            resolved.with_context(|| format!("error retrieving reference for {name}")),
                        )
                    }
                    (false, false) => None,
                };
                show_values(value.map_or_else(
                    || format!("# {name} from {}\n", origin(from)),
                    |value| format!("{name}={value}\n"),
                ))?;
            }
        }
        Ok(())
    }
}

impl Changes {
    fn parse(words: &[String]) -> Result<Self> {
        let mut changes = Self::default();
        let variable = |name: &str, value: &str| match value {
            "" => json!({"name": name}),
            _ => json!({"name": name, "value": value}),
        };
        for word in words {
            match (word.split_once('='), word.strip_suffix('-')) {
                (Some((name, value)), _) if !name.is_empty() => changes.set.push(variable(name, value)),
                (None, Some("")) => {
                    for (name, value) in env_file::parse(&text::read(Path::new("-"))?, "STDIN")? {
                        let value =
                            value.with_context(|| format!("error parsing STDIN: {name} has no value"))?;
                        changes.set.push(variable(&name, &value));
                    }
                }
                (None, Some(name)) => drop(changes.removed.insert(name.to_owned())),
                _ => bail!("environment variables must be of the form key=value, but is {word:?}"),
            }
        }
        let is_both = changes.set.iter().any(|variable| changes.removed.contains(&plain(&variable["name"])));
        ensure!(!is_both, "can not both modify and remove the same environment variable in the same command");
        Ok(changes)
    }

    fn apply(&self, container: &mut Value, overwrite: bool) -> Result<()> {
        let mut variables = container.items("env").to_vec();
        variables.retain(|variable| !self.removed.contains(&plain(&variable["name"])));
        // Reversed, so that the first of equal names is the one that changes.
        let mut positions: HashMap<_, _> =
            variables.iter().enumerate().rev().map(|(at, old)| (plain(&old["name"]), at)).collect();
        for new in &self.set {
            let at = *positions.entry(plain(&new["name"])).or_insert(variables.len());
            match variables.get_mut(at) {
                Some(old) if overwrite || old == new => old.clone_from(new),
                Some(old) => {
                    bail!(
                        "'{}' already has a value ({}), and --overwrite is false",
                        plain(&old["name"]),
                        plain(&old["value"])
                    )
                }
                None => variables.push(new.clone()),
            }
        }
        set_list(container, "env", variables);
        Ok(())
    }
}

fn origin(from: &Value) -> String {
    let Some((kind, reference)) = from.as_object().and_then(|fields| fields.iter().next()) else {
        return String::new();
    };
    let field = |name: &str| plain(&reference[name]);
    match kind.as_str() {
        "configMapKeyRef" => format!("configmap {}, key {}", field("name"), field("key")),
        "secretKeyRef" => format!("secret {}, key {}", field("name"), field("key")),
        "fieldRef" => format!("field path {}", field("fieldPath")),
        "resourceFieldRef" => format!("resource field {}{}", field("containerName"), field("resource")),
        _ => format!("file {}, key {}", field("path"), field("key")),
    }
}

/// Resolves a `valueFrom`, as far as it is known before a pod runs.
/// `sources` caches the ConfigMaps and Secrets by path, since each of their keys may have a variable.
async fn resolve(
    session: &Session,
    found: &ResourceInfo,
    container: &Value,
    from: &Value,
    sources: &mut HashMap<String, Value>,
) -> Result<String> {
    let namespace = Some(found.namespace()).filter(|own| !own.is_empty()).unwrap_or(&session.namespace);
    for (field, collection) in
        [("configMapKeyRef", Target::of::<ConfigMap>()), ("secretKeyRef", Target::of::<Secret>())]
    {
        let Some(reference) = from.get(field) else { continue };
        let target = collection.in_namespace(namespace).named(&plain(&reference["name"]));
        let source: &Value = match sources.entry(target.path()) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(new) => new.insert(writing::get(session, &target).await?),
        };
        let value = source["data"][plain(&reference["key"])]
            .as_str()
            .with_context(|| format!("{} not found", origin(from)))?;
        let bytes = if field == "secretKeyRef" { BASE64_STANDARD.decode(value)? } else { value.into() };
        return Ok(String::from_utf8_lossy(&bytes).into_owned());
    }
    if let Some(path) = from["fieldRef"]["fieldPath"].as_str().filter(|path| path.starts_with("metadata.")) {
        return Ok(Template::parse(path)?.render(&found.object)?);
    }
    let reference = &from["resourceFieldRef"];
    let Some((field, name)) = reference["resource"].as_str().and_then(|resource| resource.split_once('.'))
    else {
        bail!("{} is known only in a running pod", origin(from));
    };
    let milli =
        |amount: &Value| Quantity::parse(&plain(amount)).map_or(0, |amount| amount.milli().unsigned_abs());
    let divisor = Some(milli(&reference["divisor"])).filter(|divisor| *divisor > 0).unwrap_or(1000);
    Ok(milli(&container["resources"][field][name]).div_ceil(divisor).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_in_place_at_linear_cost() {
        let variable = |name: &str, value: &str| json!({"name": name, "value": value});
        let mut container = json!({"env": [variable("A", "1"), variable("B", "1"), variable("C", "1")]});
        let changes = Changes::parse(&["D=2", "C=2", "A-", "D=3"].map(str::to_owned)).unwrap();
        assert!(changes.apply(&mut container.clone(), false).is_err());
        changes.apply(&mut container, true).unwrap();
        assert_eq!(container["env"], json!([variable("B", "1"), variable("C", "2"), variable("D", "3")]));
        let input =
            |size| (0..size).flat_map(|at| [format!("A{at}=1"), format!("B{at}-")]).collect::<Vec<_>>();
        extremes::assert_linear("set env", 300, input, |words| {
            let (changes, mut container) = (Changes::parse(words).unwrap(), json!({}));
            (0..2).for_each(|_| changes.apply(&mut container, false).unwrap());
        });
    }
}
