//! `wlctl replace`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::WriteOptions;
use serde_json::Value;

use super::delete::{self, DeletionArgs};
use crate::failures::Failures;
use crate::flags::OnByDefault;
use crate::manifests::{FileArgs, Manifest};
use crate::output::show_progress;
use crate::session::Session;
use crate::time::duration;
use crate::writing::{self, DryRun, ValidateArgs, WriteArgs};

/// Default for how long `--force` waits for the old object's deletion.
const DELETION_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    files: FileArgs,
    /// Delete the object and create it again.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    deletion: DeletionArgs,
    /// With --force, timeout for the old object's deletion (default: 5m).
    #[arg(long, value_parser = duration)]
    timeout: Option<Duration>,
    /// With --force, wait for the old object's deletion. It cannot be turned off.
    #[arg(long, on_by_default = ())]
    wait: bool,
    /// Replace this subresource, such as status.
    #[arg(long, value_name = "NAME", conflicts_with = "force")]
    subresource: Option<String>,
    /// Store the manifest in the last-applied-configuration annotation, for a later apply.
    #[arg(long)]
    save_config: bool,
    /// PUT the file given with --filename to this API path.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["output", "dry_run", "force"])]
    raw: Option<String>,
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    write: WriteArgs,
}

impl ReplaceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        if let Some(path) = &self.raw {
            return writing::raw(session, http::Method::PUT, path, &self.files).await;
        }
        self.write.check(false)?;
        ensure!(self.force || self.deletion.grace_period < 0, "--grace-period must have --force specified");
        ensure!(self.force || self.timeout.is_none(), "--timeout must have --force specified");
        ensure!(
            !self.force || self.write.dry_run() == DryRun::None,
            "--dry-run can not be used when --force is set"
        );
        ensure!(!self.force || self.wait, "--force cannot be used with --wait=false");
        let mut failures = Failures::default();
        let mut manifests = self.files.read(session, &mut failures).await?;
        ensure!(!manifests.is_empty() || !failures.is_empty(), "no objects passed to replace");
        for manifest in &mut manifests {
            manifest.ensure_named()?;
            writing::save_config(&mut manifest.object, self.save_config);
            session.recorder.record(&mut manifest.object);
        }
        let options = self.validate.add_to(self.write.options("kubectl-replace"));
        if self.force {
            std::mem::take(&mut failures).into_result()?;
            self.remove_all(session, &mut manifests, &options, &mut failures).await?;
        }
        for manifest in &manifests {
            let replaced = match self.write.dry_run() {
                DryRun::Client => Ok(manifest.object.clone()),
                _ if self.force => recreate(session, manifest, &options).await,
                _ => {
                    self.update(session, manifest, &options).await.with_context(|| manifest.when("replacing"))
                }
            };
            if let Some(object) = failures.record(replaced) {
                failures.record(self.write.report(&manifest.with(object), "replaced"));
            }
        }
        failures.into_result()
    }

    /// Deletes the objects and keeps only their manifests, so that a failure does not stop those from being recreated.
    async fn remove_all(
        &self,
        session: &Session,
        manifests: &mut Vec<Manifest>,
        options: &WriteOptions<'_>,
        failures: &mut Failures,
    ) -> Result<()> {
        for manifest in manifests.iter() {
            ensure_creatable(session, manifest, options).await?;
        }
        let timeout = self.timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(DELETION_TIMEOUT);
        for manifest in std::mem::take(manifests) {
            let removed = remove(session, &manifest, &self.deletion, timeout).await;
            let Some(existed) = failures.record(removed) else { continue };
            if existed && !self.write.print.is_given() {
                failures.record(show_progress(
                    delete::message(&manifest.kind, &manifest.target(), "deleted") + "\n",
                ));
            }
            manifests.push(manifest);
        }
        Ok(())
    }

    async fn update(
        &self,
        session: &Session,
        manifest: &Manifest,
        options: &WriteOptions<'_>,
    ) -> Result<Value> {
        let target = manifest.target().sub(self.subresource.as_deref().unwrap_or_default());
        let mut object = manifest.object.clone();
        if object["metadata"]["resourceVersion"].as_str().is_none_or(str::is_empty)
            // A user who may update is not necessarily allowed to get; the update reports any real problem.
            && let Ok(current) = writing::get(session, &target).await
        {
            object["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
        }
        writing::update(session, &target, &object, options).await
    }
}

/// Validates the manifest by a dry run, so that no object is deleted for one that cannot replace it.
pub(super) async fn ensure_creatable(
    session: &Session,
    manifest: &Manifest,
    options: &WriteOptions<'_>,
) -> Result<()> {
    let Err(error) = recreate(session, manifest, &WriteOptions { dry_run: true, ..*options }).await else {
        return Ok(());
    };
    // The old object still holds its name, addresses, ports and quota, and a namespace may be among the manifests.
    let is_temporary = error.downcast_ref::<client::Error>().is_some_and(|rejection| {
        let is_taken =
            ["already allocated", "exceeded quota"].iter().any(|words| rejection.to_string().contains(words));
        is_taken || rejection.is_already_exists() || rejection.is_not_found()
    });
    if is_temporary { Ok(()) } else { Err(error) }
}

/// Deletes the object and waits until it is gone. Returns whether it existed.
pub(super) async fn remove(
    session: &Session,
    manifest: &Manifest,
    deletion: &DeletionArgs,
    timeout: Duration,
) -> Result<bool> {
    let target = manifest.target();
    let response = match session.client.delete(&target, &deletion.request(DryRun::None)).await {
        Err(error) if error.is_not_found() => return Ok(false),
        response => response?,
    };
    delete::wait_for_deletion(session, &[(target, delete::uid(&response))], timeout).await?;
    Ok(true)
}

pub(super) async fn recreate(
    session: &Session,
    manifest: &Manifest,
    options: &WriteOptions<'_>,
) -> Result<Value> {
    writing::create_manifest(session, manifest, options).await.with_context(|| manifest.when("creating"))
}
