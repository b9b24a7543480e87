//! `wlctl apply view-last-applied`, `set-last-applied` and `edit-last-applied`.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use client::{PatchKind, WriteOptions};
use serde_json::{Value, json};

use super::CLIENT_SIDE_MANAGER;
use super::client_side::last_applied;
use crate::commands::edit::{EditMode, EditorArgs};
use crate::failures::Failures;
use crate::manifests::FileArgs;
use crate::output::{compact, show_raw};
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::terminal::escape_json;
use crate::writing::{self, LAST_APPLIED, WriteArgs};

#[derive(Debug, Subcommand)]
pub(super) enum LastAppliedCommand {
    /// Print the last-applied-configuration annotation of objects.
    #[command(name = "view-last-applied")]
    View(ViewArgs),
    /// Set the last-applied-configuration annotation from manifests, without applying them.
    #[command(name = "set-last-applied")]
    Set(SetArgs),
    /// Edit the last-applied-configuration annotation of objects.
    #[command(name = "edit-last-applied", arg = crate::record::flag())]
    Edit(EditArgs),
}

#[derive(Args, Debug)]
pub(super) struct ViewArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select all objects of the given type in the namespace.
    #[arg(long)]
    all: bool,
    /// Output format.
    #[arg(short, long, default_value = "yaml", value_parser = ["yaml", "json"])]
    output: String,
}

#[derive(Args, Debug)]
pub(super) struct SetArgs {
    #[command(flatten)]
    files: FileArgs,
    /// Create the last-applied-configuration annotation on objects that lack it.
    #[arg(long)]
    create_annotation: bool,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Args, Debug)]
pub(super) struct EditArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    editor: EditorArgs,
}

impl LastAppliedCommand {
    pub(super) async fn run(self, session: &Session) -> Result<()> {
        let mut failures = Failures::default();
        match self {
            Self::View(args) => {
                for found in args.selection.find_to_change(session, (args.all, false), &mut failures).await? {
                    let applied = recorded(&found)?.object;
                    let is_json = args.output == "json";
                    show_raw(if is_json {
                        escape_json(&format!("{applied:#}\n"))
                    } else {
                        api::yaml::print(&applied)
                    })?;
                }
            }
            Self::Set(args) => args.run(session, &mut failures).await?,
            Self::Edit(args) => {
                let found = args.selection.find_all(session).await?;
                let recorded = found.iter().map(recorded).collect::<Result<Vec<_>>>()?;
                args.editor
                    .editor(EditMode::LastApplied, CLIENT_SIDE_MANAGER)?
                    .run(session, &recorded)
                    .await?;
            }
        }
        failures.into_result()
    }
}

impl SetArgs {
    async fn run(&self, session: &Session, failures: &mut Failures) -> Result<()> {
        self.write.check(false)?;
        for manifest in self.files.read(session, failures).await? {
            manifest.ensure_named()?;
            let mut found = manifest.with(writing::get(session, &manifest.target()).await?);
            ensure!(
                self.create_annotation || found.object["metadata"]["annotations"][LAST_APPLIED].is_string(),
                "no last-applied-configuration annotation found on resource: {}, to create the annotation, run the command with --create-annotation",
                found.name()
            );
            let patch =
                json!({"metadata": {"annotations": {LAST_APPLIED: compact(&manifest.object) + "\n"}}});
            found.object = if self.write.dry_run().is_client() {
                manifest.object
            } else {
                let options: WriteOptions<'_> = self.write.options("");
                writing::patch(session, &found.target(), (PatchKind::Merge, &patch), &options).await?
            };
            self.write.report(&found, "configured")?;
        }
        Ok(())
    }
}

fn recorded(found: &ResourceInfo) -> Result<ResourceInfo> {
    let object: Value = last_applied(&found.object)?;
    ensure!(
        object.is_object(),
        "no last-applied-configuration annotation found on resource: {}",
        found.name()
    );
    Ok(ResourceInfo { kind: found.kind.clone(), object })
}
