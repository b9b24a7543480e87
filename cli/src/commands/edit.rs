//! `wlctl edit`, and the editor loop that `create --edit` and `apply edit-last-applied` share with it.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Error, Result, bail, ensure};
use clap::Args;
use client::{PatchKind, WriteOptions};
use serde_json::{Value, json};

use crate::failures::{Failures, format_error, status_code};
use crate::manifests::{documents, local_kind, resolve_manifest};
use crate::output::{OutputFormat, PrintArgs, compact, drop_managed_fields, render, show_progress};
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::text;
use crate::writing::{self, LAST_APPLIED, ValidateArgs};

const HEADER: &str = "\
# Change what you need, then save and close. An empty file cancels the edit.
# If the result is not valid, this file opens again with the reasons.
#
";

#[derive(Args, Debug)]
pub(crate) struct EditArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Edit this subresource, such as status.
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Print the patch that is sent.
    #[arg(long)]
    output_patch: bool,
    /// Store the result in the last-applied-configuration annotation, for a later apply.
    #[arg(long)]
    save_config: bool,
    #[command(flatten)]
    editor: EditorArgs,
}

/// Flags of the verbs that open $KUBE_EDITOR, $EDITOR or vi.
#[derive(Args, Debug)]
pub(crate) struct EditorArgs {
    /// End the lines of the edited file with CRLF.
    #[arg(long)]
    windows_line_endings: bool,
    /// Field manager to record in managedFields (default: the one that kubectl uses for this command).
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    print: PrintArgs,
}

/// How an edited object is saved.
pub(super) enum EditMode<'a> {
    Patch(&'a EditArgs),
    LastApplied,
    Create { save_config: bool },
}

/// The objects as they were before the edit, by [`identity`].
type Originals<'a> = HashMap<[Option<Value>; 4], &'a ResourceInfo>;

/// One session in the user's editor.
pub(super) struct Editor<'a> {
    pub(super) save: EditMode<'a>,
    pub(super) options: WriteOptions<'a>,
    pub(super) print: &'a PrintArgs,
    pub(super) windows_line_endings: bool,
}

impl EditArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let editor = self.editor.editor(EditMode::Patch(&self), "kubectl-edit")?;
        let mut all = self.selection.find_all(session).await?;
        if let Some(subresource) = &self.subresource {
            for found in &mut all {
                found.object = writing::get(session, &found.target().sub(subresource)).await?;
            }
        }
        editor.run(session, &all).await
    }
}

impl EditorArgs {
    pub(super) fn editor<'a>(&'a self, save: EditMode<'a>, manager: &'a str) -> Result<Editor<'a>> {
        self.print.format()?;
        let field_manager = self.field_manager.as_deref().unwrap_or(manager);
        let options = self.validate.add_to(WriteOptions { field_manager, ..WriteOptions::default() });
        Ok(Editor { save, options, print: &self.print, windows_line_endings: self.windows_line_endings })
    }
}

impl Editor<'_> {
    /// Opens the editor until the result is saved or the user gives up. Changes that fail stay in a file.
    pub(super) async fn run(&self, session: &Session, originals: &[ResourceInfo]) -> Result<()> {
        ensure!(!originals.is_empty(), "edit cancelled, no objects found");
        let mut originals = originals.to_vec();
        originals.iter_mut().for_each(|found| drop_managed_fields(&mut found.object));
        let is_json = self.print.format()? == OutputFormat::Json;
        let format = if is_json { OutputFormat::Json } else { OutputFormat::Yaml };
        let text = render(&format, &originals, originals.len() == 1)?;
        let suffix = if is_json { ".json" } else { ".yaml" };
        let file = tempfile::Builder::new().prefix("wlctl-edit-").suffix(suffix).tempfile()?.into_temp_path();
        let Err(error) = self.edit(session, &by_identity(&originals), &file, text, is_json).await else {
            return Ok(());
        };
        eprintln!("A copy of your changes has been stored to {:?}", file.keep()?);
        Err(error)
    }

    async fn edit(
        &self,
        session: &Session,
        originals: &Originals<'_>,
        file: &Path,
        mut text: String,
        is_json: bool,
    ) -> Result<()> {
        let (mut reasons, mut saved) = (String::new(), HashSet::new());
        loop {
            let header = if is_json { String::new() } else { format!("{HEADER}{reasons}") };
            let whole = format!("{header}{text}");
            std::fs::write(
                file,
                if self.windows_line_endings { whole.replace('\n', "\r\n") } else { whole },
            )?;
            launch(file)?;
            let edited = text::read(file)?.replace("\r\n", "\n");
            let body: String =
                edited.split_inclusive('\n').skip_while(|line| line.starts_with('#')).collect();
            if body.trim().is_empty() {
                eprintln!("Edit cancelled, saved file was empty.");
                return Ok(());
            }
            if body == text {
                ensure!(reasons.is_empty(), "Edit cancelled, no valid changes were saved.");
                eprintln!("Edit cancelled, no changes made.");
                return Ok(());
            }
            let errors = match documents::objects(&edited, "the edited file") {
                Ok(objects) => self.save_all(session, originals, objects, &mut saved).await?,
                Err(error) => vec![error],
            };
            let Err(error) = Failures(errors).into_result() else { return Ok(()) };
            let message = format_error(&error, &session.server);
            eprintln!("{message}");
            reasons = message.lines().map(|line| format!("# {line}\n")).collect::<String>() + "#\n";
            text = body;
        }
    }

    /// Saves the objects, and returns the errors that another edit can fix. `saved` holds what earlier rounds have sent.
    async fn save_all(
        &self,
        session: &Session,
        originals: &Originals<'_>,
        objects: Vec<Value>,
        saved: &mut HashSet<Value>,
    ) -> Result<Vec<Error>> {
        let mut errors = Vec::new();
        for object in objects {
            if saved.contains(&object) {
                continue;
            }
            match self.save(session, originals, object.clone()).await {
                Ok((found, operation)) => {
                    self.print.report(&found, operation)?;
                    saved.insert(object);
                }
                Err(error) if matches!(status_code(&error), Some(400 | 422)) => errors.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(errors)
    }

    async fn save(
        &self,
        session: &Session,
        originals: &Originals<'_>,
        mut object: Value,
    ) -> Result<(ResourceInfo, &'static str)> {
        if let EditMode::Create { save_config } = self.save {
            let mut manifest = resolve_manifest(session, session.kinds().await?, object, "the edited file")?;
            writing::save_config(&mut manifest.object, save_config);
            session.recorder.record(&mut manifest.object);
            return Ok((
                manifest.with(writing::create_manifest(session, &manifest, &self.options).await?),
                "created",
            ));
        }
        let Some(&original) = originals.get(&identity(&object)) else {
            bail!("At least one of apiVersion, kind and name was changed");
        };
        if matches!(self.save, EditMode::Patch(args) if args.save_config) {
            object = writing::with_last_applied(&object);
        }
        session.recorder.record(&mut object);
        // A subresource may have a kind of its own.
        let kind = local_kind(&object);
        let Some((patch_kind, patch)) =
            writing::three_way(&kind, &original.object, &object, &original.object)
        else {
            return Ok((original.clone(), "skipped"));
        };
        let object = if let EditMode::Patch(args) = self.save {
            if args.output_patch {
                show_progress(format!("Patch: {}\n", compact(&patch)))?;
            }
            let target = original.target().sub(args.subresource.as_deref().unwrap_or_default());
            writing::patch(session, &target, (patch_kind, &patch), &self.options).await?
        } else {
            let patch = json!({"metadata": {"annotations": {LAST_APPLIED: compact(&object) + "\n"}}});
            writing::patch(session, &original.target(), (PatchKind::Merge, &patch), &self.options).await?
        };
        Ok((ResourceInfo { kind: original.kind.clone(), object }, "edited"))
    }
}

/// The fields that an edit must not change.
fn identity(object: &Value) -> [Option<Value>; 4] {
    ["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace"]
        .map(|path| object.pointer(path).cloned())
}

/// Indexes objects. Of duplicates the first wins.
fn by_identity(objects: &[ResourceInfo]) -> Originals<'_> {
    objects.iter().rev().map(|found| (identity(&found.object), found)).collect()
}

fn launch(file: &Path) -> Result<()> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = variable("KUBE_EDITOR").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    let status = Command::new("sh").arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(file).status();
    let status = status.with_context(|| format!("unable to launch the editor {editor:?}"))?;
    ensure!(status.success(), "there was a problem with the editor {editor:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::flags::tests::parse_args;
    use crate::session::ConnectionArgs;
    use crate::tests::extreme::found;

    #[test]
    fn saving_many_objects_takes_linear_time() {
        // Unchanged objects are not sent, so the session needs no server.
        let kubeconfig = tempfile::NamedTempFile::new().unwrap();
        let mut connection = ConnectionArgs::default();
        (connection.kubeconfig, connection.server) =
            (Some(kubeconfig.path().into()), Some("http://127.0.0.1:0".into()));
        let session = Session::open(&connection).unwrap();
        let args: EditorArgs = parse_args("--output jsonpath={.none}");
        let editor = args.editor(EditMode::LastApplied, "").unwrap();
        let object = |index| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("a{index}")}});
        let save = |all: &Vec<ResourceInfo>| {
            let (originals, mut saved) = (by_identity(all), HashSet::new());
            let objects = all.iter().map(|found| found.object.clone()).collect();
            let errors = editor.save_all(&session, &originals, objects, &mut saved).now_or_never();
            assert!(errors.unwrap().unwrap().is_empty());
            assert_eq!(saved.len(), all.len());
        };
        extremes::assert_linear(
            "edit",
            100,
            |count| (0..count).map(|index| found(&object(index))).collect(),
            save,
        );
    }
}
