//! The flags and requests that all writing commands share.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use api::Schema;
use clap::Args;
use client::{DeleteRequest, PatchKind, Target, WriteOptions};
use serde_json::{Map, Value, json};

use crate::discovery::Kind;
use crate::manifests::{FileArgs, Manifest};
use crate::output::{PrintArgs, compact, show_raw};
use crate::selection::ResourceInfo;
use crate::session::Session;

/// The annotation with the configuration that was applied last.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The value of `--dry-run` (kubectl's `DryRunStrategy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DryRun {
    #[default]
    None,
    /// Nothing is sent.
    Client,
    /// The server validates the request but stores nothing.
    Server,
}

impl DryRun {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "none" | "false" => Ok(Self::None),
            "client" | "true" => Ok(Self::Client),
            "server" => Ok(Self::Server),
            _ => Err("must be \"none\", \"server\", or \"client\""),
        }
    }

    pub(crate) fn is_client(self) -> bool {
        self == Self::Client
    }

    pub(crate) fn is_server(self) -> bool {
        self == Self::Server
    }

    /// The suffix of a message such as `pod/web created`.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Client => " (dry run)",
            Self::Server => " (server dry run)",
        }
    }
}

/// `--dry-run`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct DryRunArgs {
    /// Change nothing: client only prints the result, server also sends the request for validation and admission.
    #[arg(long, default_value = "none", value_parser = DryRun::parse, value_name = "none|client|server")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    pub(crate) dry_run: DryRun,
}

/// `--dry-run`, `--field-manager` and the printing flags.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct WriteArgs {
    #[command(flatten)]
    dry_run: DryRunArgs,
    /// Field manager to record in managedFields (default: the one that kubectl uses for this command).
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    #[command(flatten)]
    pub(crate) print: PrintArgs,
}

impl WriteArgs {
    pub(crate) fn dry_run(&self) -> DryRun {
        self.dry_run.dry_run
    }

    /// Rejects flags that would otherwise fail only after the write.
    pub(crate) fn check(&self, local: bool) -> Result<()> {
        ensure!(
            !local || !self.dry_run().is_server(),
            "cannot specify --local and --dry-run=server - did you mean --dry-run=client?"
        );
        self.print.format().map(drop)
    }

    /// The options of a request, with the verb's default field manager.
    pub(crate) fn options<'a>(&'a self, manager: &'a str) -> WriteOptions<'a> {
        let field_manager = self.field_manager.as_deref().unwrap_or(manager);
        WriteOptions { field_manager, dry_run: self.dry_run().is_server(), ..WriteOptions::default() }
    }

    /// Patches an object and returns the result. A client-side dry run patches it locally.
    pub(crate) async fn patch(
        &self,
        session: &Session,
        found: &ResourceInfo,
        change: (PatchKind, &Value),
        manager: &str,
    ) -> Result<ResourceInfo> {
        let object = match self.dry_run() {
            DryRun::Client => patch_locally(found, change)?,
            _ => patch(session, &found.target(), change, &self.options(manager)).await?,
        };
        Ok(ResourceInfo { kind: found.kind.clone(), object })
    }

    /// Prints `pod/web labeled (dry run)`, or the object if `-o` asks for it.
    pub(crate) fn report(&self, found: &ResourceInfo, operation: &str) -> Result<()> {
        self.print.report(found, &format!("{operation}{}", self.dry_run().suffix()))
    }
}

/// `--validate`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ValidateArgs {
    /// Field validation: strict (or true) rejects unknown and duplicate fields, warn reports them, ignore (or false) drops
    /// them.
    #[arg(long, default_value = "strict", value_parser = ["strict", "true", "warn", "ignore", "false"])]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "strict")]
    validate: String,
}

impl ValidateArgs {
    pub(crate) fn add_to<'a>(&self, options: WriteOptions<'a>) -> WriteOptions<'a> {
        let field_validation = match self.validate.as_str() {
            "warn" => "Warn",
            "ignore" | "false" => "Ignore",
            _ => "Strict",
        };
        WriteOptions { field_validation, ..options }
    }
}

/// Reads one object.
pub(crate) async fn get(session: &Session, target: &Target) -> Result<Value> {
    Ok(serde_json::from_slice(&session.client.get(target).await?)?)
}

/// Reads an object that may not exist.
pub(crate) async fn get_optional(session: &Session, target: &Target) -> Result<Option<Value>> {
    match get(session, target).await {
        Err(error) if crate::failures::is_not_found(&error) => Ok(None),
        found => found.map(Some),
    }
}

/// Creates an object, which may be an export with a resource version.
pub(crate) async fn create(
    session: &Session,
    collection: &Target,
    object: &Value,
    options: &WriteOptions<'_>,
) -> Result<Value> {
    let mut object = object.clone();
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("resourceVersion");
    }
    Ok(serde_json::from_slice(&session.client.create(collection, object.to_string().into(), options).await?)?)
}

/// Creates a manifest's object in its namespace.
pub(crate) async fn create_manifest(
    session: &Session,
    manifest: &Manifest,
    options: &WriteOptions<'_>,
) -> Result<Value> {
    create(session, &manifest.kind.target(&manifest.namespace), &manifest.object, options).await
}

/// Replaces an object and returns the result.
pub(crate) async fn update(
    session: &Session,
    target: &Target,
    object: &Value,
    options: &WriteOptions<'_>,
) -> Result<Value> {
    Ok(serde_json::from_slice(&session.client.update(target, object.to_string().into(), options).await?)?)
}

/// Sends a patch and returns the result.
pub(crate) async fn patch(
    session: &Session,
    target: &Target,
    (kind, patch): (PatchKind, &Value),
    options: &WriteOptions<'_>,
) -> Result<Value> {
    Ok(serde_json::from_slice(&session.client.patch(target, kind, patch.to_string().into(), options).await?)?)
}

/// Deletes an object, with `DeleteOptions` given as JSON.
pub(crate) async fn delete(session: &Session, target: &Target, options: Value) -> Result<()> {
    let request = DeleteRequest { options: Some(serde_json::from_value(options)?) };
    Ok(session.client.delete(target, &request).await.map(drop)?)
}

/// Implements `--record` after a write that could not carry the annotation. Returns the object if it was patched.
pub(crate) async fn record(
    session: &Session,
    target: &Target,
    options: &WriteOptions<'_>,
) -> Result<Option<Value>> {
    let Some(annotation) = session.recorder.patch() else { return Ok(None) };
    let recorded = patch(session, target, (PatchKind::Merge, &annotation), options).await;
    recorded.map(Some).context("the change was made, but --record failed")
}

/// `--raw`: sends the file, if any, to a path and prints the response.
pub(crate) async fn raw(session: &Session, method: http::Method, path: &str, files: &FileArgs) -> Result<()> {
    ensure!(path.starts_with('/'), "--raw must be a valid URL path: {path:?} does not start with /");
    let body = match files.raw_body()? {
        None if method != http::Method::DELETE => bail!("must specify one of -f and -k"),
        body => body.unwrap_or_default(),
    };
    show_raw(session.request(method, path, "application/json", body).await?)
}

/// The schema of a built-in kind.
pub(crate) fn schema(kind: &Kind) -> Option<Arc<Schema>> {
    api::schema::builtin(&kind.group, &kind.version, &kind.kind)
}

/// Computes the three-way patch from `current` to `modified`, which deletes only what `original` had. `None` if it is
/// empty.
pub(crate) fn three_way(
    kind: &Kind,
    original: &Value,
    modified: &Value,
    current: &Value,
) -> Option<(PatchKind, Value)> {
    let schema = schema(kind);
    let patch = api::patch::three_way(original, modified, current, schema.as_deref());
    let patch_kind = if schema.is_some() { PatchKind::Strategic } else { PatchKind::Merge };
    patch.as_object().is_some_and(|patch| !patch.is_empty()).then_some((patch_kind, patch))
}

/// Applies a patch without the server.
pub(crate) fn patch_locally(found: &ResourceInfo, (kind, patch): (PatchKind, &Value)) -> Result<Value> {
    let ResourceInfo { kind: of, object } = found;
    if kind == PatchKind::Json {
        return Ok(api::patch::json(object, patch.to_string().as_bytes())?);
    }
    api::patch::check_merge(patch)?;
    match schema(of) {
        _ if kind == PatchKind::Merge => Ok(api::patch::merge(object, patch)),
        Some(schema) => Ok(api::patch::strategic(object, patch, &schema)?),
        None => bail!(
            "strategic merge patch is not supported for {}/{}, Kind={} locally, try --type merge",
            of.group,
            of.version,
            of.kind
        ),
    }
}

/// Gives a built-in object the form that the server writes: canonical quantities, no empty fields.
pub(crate) fn normalize(found: &mut ResourceInfo) -> Result<()> {
    let Some(schema) = schema(&found.kind) else { return Ok(()) };
    let (unknown, _) = api::decode::prune(&mut found.object, &schema)?;
    for warning in unknown {
        eprintln!("Warning: {warning}");
    }
    Ok(())
}

/// Returns the object with its own JSON in the last-applied annotation.
pub(crate) fn with_last_applied(object: &Value) -> Value {
    let mut annotated = without_last_applied(object);
    let text = compact(&annotated) + "\n";
    annotated["metadata"]["annotations"][LAST_APPLIED] = text.into();
    annotated
}

/// Returns the object as the last-applied annotation records it: with an annotations map, but without that annotation.
pub(crate) fn without_last_applied(object: &Value) -> Value {
    let mut plain = object.clone();
    let given = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let kept = given.filter(|(key, _)| *key != LAST_APPLIED);
    let annotations: Map<_, _> =
        kept.map(|(key, value)| (key.clone(), json!(value.as_str().unwrap_or_default()))).collect();
    plain["metadata"]["annotations"] = annotations.into();
    plain
}

/// Implements `--save-config`. An existing last-applied annotation is updated even without the flag.
pub(crate) fn save_config(object: &mut Value, is_asked: bool) {
    if is_asked || object["metadata"]["annotations"][LAST_APPLIED].is_string() {
        *object = with_last_applied(object);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_holds_the_manifest_without_itself() {
        let object = json!({"kind": "A", "metadata": {"name": "x"}});
        let once = with_last_applied(&object);
        assert_eq!(
            once["metadata"]["annotations"][LAST_APPLIED],
            "{\"kind\":\"A\",\"metadata\":{\"annotations\":{},\"name\":\"x\"}}\n"
        );
        assert_eq!(with_last_applied(&once), once);
    }
}
