//! `wlctl apply`.

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{PatchKind, WriteOptions};
use serde_json::{Value, json};

use crate::failures::Failures;
use crate::manifests::{FileArgs, Manifest};
use crate::output::{Form, render, show};
use crate::selection::Found;
use crate::session::Session;

/// Where the configuration is kept that was applied last.
pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Attempts when somebody else changes the object at the same time.
const ATTEMPTS: u32 = 5;

#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    files: FileArgs,
    /// Let the server merge, and keep track of who owns which field.
    #[arg(long)]
    server_side: bool,
    /// With --server-side: take over fields that others own.
    #[arg(long)]
    force_conflicts: bool,
    /// Name under which --server-side keeps our fields.
    #[arg(long, default_value = "kubectl", value_name = "NAME")]
    field_manager: String,
    /// client: change nothing, only say what would be done; server: do everything but store it.
    #[arg(long, default_value = "none", value_parser = ["none", "client", "server"])]
    dry_run: String,
    /// What to do about unknown fields: strict, warn or ignore.
    #[arg(long, default_value = "strict", value_parser = ["true", "strict", "warn", "ignore", "false"])]
    validate: String,
    /// Output format: json, yaml, name ..
    #[arg(short, long, default_value = "", hide_default_value = true)]
    output: String,
}

impl ApplyArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(
            !self.server_side || self.dry_run != "client",
            "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)"
        );
        let form = Form::parse(&self.output)?;
        let mut failures = Failures::default();
        for manifest in self.files.read(session, &mut failures).await? {
            let applied = if self.server_side {
                self.on_server(session, &manifest).await.map(|object| ("serverside-applied", object))
            } else {
                self.by_patch(session, &manifest).await
            };
            let Some((done, object)) = failures.note(applied) else { continue };
            let found = Found { kind: manifest.kind, object };
            let note = match self.dry_run.as_str() {
                "none" => "",
                "server" => " (server dry run)",
                _ => " (dry run)",
            };
            match &form {
                Form::Table { .. } => show(format!("{} {done}{note}\n", found.title()))?,
                form => show(render(form, &[found], true)?)?,
            }
        }
        failures.outcome()
    }

    fn options(&self) -> WriteOptions<'_> {
        WriteOptions {
            field_manager: if self.server_side { &self.field_manager } else { "kubectl-client-side-apply" },
            dry_run: self.dry_run == "server",
            field_validation: match self.validate.as_str() {
                "warn" => "Warn",
                "ignore" | "false" => "Ignore",
                _ => "Strict",
            },
            force: self.force_conflicts,
        }
    }

    async fn on_server(&self, session: &Session, manifest: &Manifest) -> Result<Value> {
        let target = manifest.kind.target(&manifest.namespace).named(manifest.name());
        let body = manifest.object.to_string().into();
        let applied = session.client.patch(&target, PatchKind::Apply, body, &self.options()).await?;
        Ok(serde_json::from_slice(&applied)?)
    }

    async fn by_patch(&self, session: &Session, manifest: &Manifest) -> Result<(&'static str, Value)> {
        let wanted = annotated(&manifest.object);
        let collection = manifest.kind.target(&manifest.namespace);
        let target = collection.clone().named(manifest.name());
        let schema = api::schema::builtin(&manifest.kind.group, &manifest.kind.version, &manifest.kind.kind);
        // A refusal keeps its type below the context, so that it is told as the server's.
        let when = |doing: &str| format!("error when {doing} {:?}", manifest.source);
        let is_sent = self.dry_run != "client";
        let mut attempt = 0;
        loop {
            attempt += 1;
            let current: Value = match session.client.get(&target).await {
                Ok(json) => serde_json::from_slice(&json)?,
                Err(error) if error.is_not_found() && is_sent => {
                    let body = wanted.to_string().into();
                    let created = session.client.create(&collection, body, &self.options()).await;
                    return Ok((
                        "created",
                        serde_json::from_slice(&created.with_context(|| when("creating"))?)?,
                    ));
                }
                Err(error) if error.is_not_found() => return Ok(("created", wanted)),
                Err(error) => return Err(error).with_context(|| when("reading the present state of")),
            };
            let original = current["metadata"]["annotations"][LAST_APPLIED].as_str();
            let original = original.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
            let patch = api::patch::three_way(&original, &wanted, &current, schema.as_deref());
            if patch.as_object().is_none_or(serde_json::Map::is_empty) {
                return Ok(("unchanged", current));
            }
            if !is_sent {
                let patched = match &schema {
                    Some(schema) => api::patch::strategic(&current, &patch, schema)?,
                    None => api::patch::merge(&current, &patch),
                };
                return Ok(("configured", patched));
            }
            let kind = if schema.is_some() { PatchKind::Strategic } else { PatchKind::Merge };
            match session.client.patch(&target, kind, patch.to_string().into(), &self.options()).await {
                Ok(patched) => return Ok(("configured", serde_json::from_slice(&patched)?)),
                Err(error) if error.is_conflict() && attempt < ATTEMPTS => {}
                Err(error) => return Err(error).with_context(|| when("patching")),
            }
        }
    }
}

/// The object with itself as an annotation, for the next time.
fn annotated(object: &Value) -> Value {
    let mut plain = object.clone();
    let mut annotated = object.clone();
    let annotations = &mut plain["metadata"]["annotations"];
    match annotations.as_object_mut() {
        Some(given) => drop(given.remove(LAST_APPLIED)),
        None => *annotations = json!({}),
    }
    annotated["metadata"]["annotations"] = plain["metadata"]["annotations"].clone();
    annotated["metadata"]["annotations"][LAST_APPLIED] = format!("{plain}\n").into();
    annotated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_holds_the_manifest_without_itself() {
        let object = json!({"kind": "A", "metadata": {"name": "x"}});
        let once = annotated(&object);
        assert_eq!(
            once["metadata"]["annotations"][LAST_APPLIED],
            "{\"kind\":\"A\",\"metadata\":{\"annotations\":{},\"name\":\"x\"}}\n"
        );
        assert_eq!(annotated(&once), once);
    }
}
