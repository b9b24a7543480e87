//! `wlctl patch`.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::PatchKind;
use serde_json::Value;

use crate::failures::{Failures, status_code};
use crate::manifests::{documents, local_kind};
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::text;
use crate::writing::{self, DryRun, WriteArgs};

const MANAGER: &str = "kubectl-patch";

#[derive(Args, Debug)]
pub(crate) struct PatchArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// The patch, in JSON or YAML.
    #[arg(short, long, allow_hyphen_values = true)]
    patch: Option<String>,
    /// File that contains the patch.
    #[arg(long, value_name = "FILE")]
    patch_file: Option<PathBuf>,
    /// The type of the patch: strategic, merge or json.
    #[arg(long = "type", default_value = "strategic", value_name = "TYPE")]
    patch_type: String,
    /// Patch this subresource, such as status or scale.
    #[arg(long, value_name = "NAME", conflicts_with = "local")]
    subresource: Option<String>,
    /// Patch the objects from --filename locally, without contacting the server.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    write: WriteArgs,
}

impl PatchArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        self.write.check(self.local)?;
        let patch = match (&self.patch, &self.patch_file) {
            (Some(_), Some(_)) => bail!("cannot specify --patch and --patch-file together"),
            (Some(text), None) => documents::single(text, "the patch")?,
            (None, Some(path)) => documents::single(&text::read(path)?, &path.to_string_lossy())?,
            (None, None) => {
                bail!("must specify --patch or --patch-file containing the contents of the patch")
            }
        };
        let kind = match self.patch_type.to_lowercase().as_str() {
            "strategic" => PatchKind::Strategic,
            "merge" => PatchKind::Merge,
            "json" => PatchKind::Json,
            other => bail!("--type must be one of [json merge strategic], not {other:?}"),
        };
        let mut failures = Failures::default();
        let all = self.selection.find_to_change(session, (false, self.local), &mut failures).await?;
        ensure!(!all.is_empty() || !failures.is_empty(), "no objects passed to patch");
        for found in all {
            failures.record(self.patch_one(session, found, (kind, &patch)).await);
        }
        failures.into_result()
    }

    async fn patch_one(
        &self,
        session: &Session,
        mut found: ResourceInfo,
        patch: (PatchKind, &Value),
    ) -> Result<()> {
        let parent = found.target();
        let target = found.target().sub(self.subresource.as_deref().unwrap_or_default());
        if self.subresource.is_some() {
            let object = writing::get(session, &target).await?;
            found = ResourceInfo { kind: local_kind(&object), object };
        }
        let mut object = if self.local || self.write.dry_run().is_client() {
            writing::patch_locally(&found, patch)?
        } else {
            match writing::patch(session, &target, patch, &self.write.options(MANAGER)).await {
                Err(error) if status_code(&error) == Some(415) => {
                    return Err(error)
                        .context("custom resources take no strategic merge patch, try --type merge");
                }
                patched => patched?,
            }
        };
        ensure!(object.is_object(), "the result of the patch is not an object");
        let operation = if object == found.object { "patched (no change)" } else { "patched" };
        if self.local || self.write.dry_run() != DryRun::None {
            session.recorder.record(&mut object);
        } else if let Some(recorded) = writing::record(session, &parent, &self.write.options(MANAGER)).await?
            && self.subresource.is_none()
        {
            object = recorded;
        }
        self.write.report(&ResourceInfo { object, ..found }, operation)
    }
}
