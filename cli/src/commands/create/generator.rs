//! Flags and parsers shared by the commands that generate an object: `create`, `run`, `expose` and `autoscale`.

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::PatchKind;
use serde_json::{Map, Value, json};

use crate::manifests::{documents, local_kind};
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::writing::{self, ValidateArgs, WriteArgs};

#[derive(Args, Debug)]
pub(crate) struct GeneratorArgs {
    /// Store the object in the last-applied-configuration annotation, for a later apply.
    #[arg(long)]
    save_config: bool,
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

impl GeneratorArgs {
    /// Creates a built-in object; a client-side dry run needs no server. Null and empty fields are left out.
    pub(crate) async fn create(
        &self,
        session: &Session,
        object: Value,
        manager: &str,
    ) -> Result<ResourceInfo> {
        self.write.check(false)?;
        let mut found = ResourceInfo { kind: local_kind(&object), object };
        if found.kind.is_namespaced && session.is_namespace_given && found.namespace().is_empty() {
            found.object["metadata"]["namespace"] = session.namespace.as_str().into();
        }
        writing::normalize(&mut found)?;
        session.recorder.record(&mut found.object);
        writing::save_config(&mut found.object, self.save_config);
        if !self.write.dry_run().is_client() {
            let namespace =
                Some(found.namespace()).filter(|own| !own.is_empty()).unwrap_or(&session.namespace);
            let options = self.validate.add_to(self.write.options(manager));
            found.object =
                writing::create(session, &found.kind.target(namespace), &found.object, &options).await?;
        }
        Ok(found)
    }
}

/// `--overrides`.
#[derive(Args, Debug)]
pub(crate) struct OverrideArgs {
    /// JSON patch to apply to the generated object before it is created.
    #[arg(long, value_name = "PATCH")]
    overrides: Option<String>,
    /// Patch type of --overrides.
    #[arg(long, default_value = "merge", value_parser = ["json", "merge", "strategic"], value_name = "TYPE")]
    override_type: String,
}

impl OverrideArgs {
    pub(crate) fn apply(&self, object: Value) -> Result<Value> {
        let Some(text) = self.overrides.as_deref().filter(|text| !text.is_empty()) else { return Ok(object) };
        let kind = match self.override_type.as_str() {
            "json" => PatchKind::Json,
            "strategic" => PatchKind::Strategic,
            _ => PatchKind::Merge,
        };
        let mut found = ResourceInfo { kind: local_kind(&object), object };
        writing::normalize(&mut found)?;
        let patched = writing::patch_locally(&found, (kind, &documents::single(text, "--overrides")?))?;
        let is_same_kind = patched.is_object() && local_kind(&patched) == found.kind;
        ensure!(
            is_same_kind && patched["metadata"].is_object(),
            "the result of --overrides must be a {}",
            found.kind.kind
        );
        Ok(patched)
    }
}

/// An object of a kind, with a name and further fields.
pub(crate) fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// Parses an IntOrString, such as a port number or name.
pub(crate) fn int_or_string(text: &str) -> Value {
    text.parse::<i32>().map_or_else(|_| text.into(), Value::from)
}

/// Parses labels written as `a=b,c=d`.
pub(crate) fn labels(text: &str) -> Result<Value> {
    let label = |pair: &str| match pair.split('=').collect::<Vec<_>>()[..] {
        ["", _] => bail!("unexpected empty label key"),
        [key, value] => Ok((key.to_owned(), value.into())),
        _ => bail!("unexpected label spec: {pair}"),
    };
    text.split(',').map(label).collect::<Result<Map<_, _>>>().map(Value::Object)
}

/// Parses the values of `--annotation key=value`.
pub(crate) fn annotations(pairs: &[String]) -> Result<Value> {
    let annotation = |pair: &String| match pair.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), value.into())),
        None => bail!("annotation {pair} is invalid and should be in format key=[value]"),
    };
    pairs.iter().map(annotation).collect::<Result<Map<_, _>>>().map(Value::Object)
}

/// Parses a resource list such as `cpu=100m,memory=1Gi`.
pub(crate) fn quantities(text: &str) -> Result<Map<String, Value>> {
    let quantity = |pair: &str| {
        let (name, amount) = pair
            .split_once('=')
            .with_context(|| format!("Invalid argument syntax {pair}, expected <resource>=<value>"))?;
        Ok((name.to_owned(), api::quantity::canonical(amount)?.into()))
    };
    text.split(',').filter(|_| !text.is_empty()).map(quantity).collect()
}

/// A selector such as `app=web,tier in (a,b)` as a `LabelSelector`.
pub(crate) fn label_selector(text: &str) -> Result<Value> {
    use api::selector::{Labels, Operator};
    let (mut labels, mut expressions) = (Map::new(), Vec::new());
    for requirement in Labels::parse(text)?.requirements() {
        let (key, values) = (&requirement.key, &requirement.values);
        let operator = match (&requirement.operator, values.as_slice()) {
            (Operator::In, [only]) if !labels.contains_key(key) => {
                labels.insert(key.clone(), only.as_str().into());
                continue;
            }
            (Operator::In, _) => "In",
            (Operator::NotIn, _) => "NotIn",
            (Operator::Exists, _) => "Exists",
            (Operator::DoesNotExist, _) => "DoesNotExist",
            (Operator::Greater | Operator::Less, _) => bail!("< and > are not supported in label selectors"),
        };
        expressions.push(json!({"key": key, "operator": operator, "values": values}));
    }
    Ok(json!({"matchLabels": labels, "matchExpressions": expressions}))
}
