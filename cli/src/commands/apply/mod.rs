//! `wlctl apply`.

pub(super) mod client_side;
mod last_applied;
pub(super) mod prune;
mod server_side;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use client::WriteOptions;
use serde_json::Value;

use self::client_side::Plan;
use self::prune::PruneArgs;
use super::delete::DeletionArgs;
use super::replace;
use crate::failures::Failures;
use crate::flags::OnByDefault;
use crate::manifests::{FileArgs, Manifest};
use crate::output::OutputFormat;
use crate::progress;
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::time::duration;
use crate::writing::{LAST_APPLIED, ValidateArgs, WriteArgs, get_optional, with_last_applied};

/// The field manager of client-side apply.
pub(super) const CLIENT_SIDE_MANAGER: &str = "kubectl-client-side-apply";
/// The field manager of server-side apply.
pub(super) const SERVER_SIDE_MANAGER: &str = "kubectl";
/// Maximum attempts when a concurrent write causes a conflict.
const MAX_ATTEMPTS: u32 = 5;

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ApplyArgs {
    #[command(subcommand)]
    last_applied: Option<last_applied::LastAppliedCommand>,
    #[command(flatten)]
    files: FileArgs,
    /// Label selector for the manifests to apply; also limits --prune.
    #[arg(short = 'l', long, default_value = "", value_name = "LABELS", hide_default_value = true)]
    selector: String,
    /// Use server-side apply: the API server merges, and tracks the manager of each field.
    #[arg(long)]
    server_side: bool,
    /// With --server-side, take ownership of fields that other managers own.
    #[arg(long)]
    force_conflicts: bool,
    /// With --server-side, apply to this subresource, such as status.
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Overwrite fields that were changed since the last apply.
    #[arg(long, on_by_default = ())]
    overwrite: bool,
    /// Delete and recreate an object that cannot be patched, as when an immutable field changes.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    prune: PruneArgs,
    /// Let --prune consider all objects, whatever their labels.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    deletion: DeletionArgs,
    /// Wait until the objects are ready, showing progress, and diagnose those that fail.
    #[arg(long)]
    wait: bool,
    /// Timeout for --wait and --force.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    write: WriteArgs,
}

impl ApplyArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        if let Some(command) = self.last_applied {
            return command.run(session).await;
        }
        self.check()?;
        let prints_objects =
            !matches!(self.write.print.format()?, OutputFormat::Table { .. } | OutputFormat::Name);
        let (mut failures, mut applied) = (Failures::default(), Vec::new());
        let mut manifests = self.files.read_selected(session, &self.selector, &mut failures).await?;
        ensure!(!manifests.is_empty() || !failures.is_empty(), "no objects passed to apply");
        manifests.iter_mut().for_each(|manifest| session.recorder.record(&mut manifest.object));
        let prunable = self.prune.kinds(session).await?;
        for manifest in &manifests {
            let Some((operation, object)) = failures.record(self.apply(session, manifest).await) else {
                continue;
            };
            if !object["metadata"]["deletionTimestamp"].is_null() {
                let name = manifest.name();
                eprintln!("Warning: Detected changes to resource {name} which is currently being deleted.");
            }
            let found = manifest.with(object);
            if !prints_objects {
                self.write.report(&found, operation)?;
            }
            applied.push(found);
        }
        if prints_objects && !applied.is_empty() {
            self.write.print.report_all(&applied, manifests.len() == 1)?;
        }
        // An object that failed would count as one to prune.
        failures.into_result()?;
        for found in prune::stale(session, &prunable, &self.selector, &applied).await? {
            self.delete(session, &found).await?;
        }
        if self.wait {
            Box::pin(progress::wait(session, &applied, self.timeout)).await?;
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let (dry_run, prunes) = (self.write.dry_run(), self.prune.prune);
        for (is_wrong, message) in [
            (
                self.server_side && dry_run.is_client(),
                "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)",
            ),
            (
                self.wait && (dry_run.is_client() || dry_run.is_server()),
                "--wait cannot be used with --dry-run",
            ),
            (self.server_side && self.force, "--force cannot be used with --server-side"),
            (dry_run.is_server() && self.force, "--dry-run=server cannot be used with --force"),
            (self.all && !self.selector.is_empty(), "cannot set --all and --selector at the same time"),
            (prunes && self.force, "--force cannot be used with --prune"),
            (
                prunes && !self.all && self.selector.trim().is_empty(),
                "all resources selected for prune without explicitly passing --all. To prune all resources, pass the --all flag. If you did not mean to prune all resources, specify a label selector",
            ),
            (
                prunes && self.server_side,
                "--prune is in alpha and doesn't currently work on objects created by server-side apply",
            ),
            (
                self.subresource.is_some() && !self.server_side,
                "--subresource can only be specified for --server-side",
            ),
        ] {
            ensure!(!is_wrong, message);
        }
        if self.force_conflicts && !self.server_side {
            eprintln!("Warning: --force-conflicts has no effect without --server-side");
        }
        Ok(())
    }

    fn options(&self) -> WriteOptions<'_> {
        let options =
            self.write.options(if self.server_side { SERVER_SIDE_MANAGER } else { CLIENT_SIDE_MANAGER });
        WriteOptions { force: self.force_conflicts && self.server_side, ..self.validate.add_to(options) }
    }

    async fn apply(&self, session: &Session, manifest: &Manifest) -> Result<(&'static str, Value)> {
        if let Some(prefix) = manifest.object["metadata"]["generateName"].as_str()
            && manifest.name().is_empty()
        {
            bail!("from {prefix}: cannot use generate name with apply");
        }
        manifest.ensure_named()?;
        if self.server_side {
            let subresource = self.subresource.as_deref().unwrap_or_default();
            return Ok((
                "serverside-applied",
                server_side::apply(session, manifest, subresource, &self.options()).await?,
            ));
        }
        let mut attempt = 0;
        loop {
            attempt += 1;
            let result = self.apply_client_side(session, manifest, attempt == 1).await;
            let reason =
                result.as_ref().err().and_then(|error| error.downcast_ref()).map(client::Error::reason);
            match reason {
                Some("Conflict" | "AlreadyExists") if attempt < MAX_ATTEMPTS => {}
                Some("Conflict" | "Invalid") if self.force => {
                    let manifest =
                        Manifest { object: with_last_applied(&manifest.object), ..manifest.clone() };
                    replace::ensure_creatable(session, &manifest, &self.options()).await?;
                    replace::remove(session, &manifest, &self.deletion, self.timeout).await?;
                    return Ok(("configured", replace::recreate(session, &manifest, &self.options()).await?));
                }
                _ => return result,
            }
        }
    }

    async fn apply_client_side(
        &self,
        session: &Session,
        manifest: &Manifest,
        is_first: bool,
    ) -> Result<(&'static str, Value)> {
        let reading =
            |error: anyhow::Error| error.context(manifest.when("retrieving current configuration of"));
        let current = get_optional(session, &manifest.target()).await.map_err(reading)?;
        if let Some(current) = &current {
            if is_first && current["metadata"]["annotations"][LAST_APPLIED].is_null() {
                eprintln!(
                    "Warning: resource {}/{} is missing the {LAST_APPLIED} annotation which is required by wlctl apply. wlctl apply should only be used on resources created declaratively by either wlctl create --save-config or wlctl apply. The missing annotation will be patched automatically.",
                    manifest.kind.plural,
                    manifest.name()
                );
            }
            if !self.overwrite {
                client_side::ensure_no_conflict(manifest, current)?;
            }
        }
        let plan = Plan::new(manifest, &with_last_applied(&manifest.object), current)?;
        let operation = plan.operation();
        let options = (!self.write.dry_run().is_client()).then(|| self.options());
        Ok((operation, plan.execute(session, manifest, options).await?))
    }

    async fn delete(&self, session: &Session, found: &ResourceInfo) -> Result<()> {
        if !self.write.dry_run().is_client() {
            let request = self.deletion.request_for(found, self.write.dry_run());
            match session.client.delete(&found.target(), &request).await {
                // The object was deleted meanwhile, or recreated with another UID.
                Err(error) if error.is_not_found() || error.is_conflict() => return Ok(()),
                deleted => drop(deleted?),
            }
        }
        self.write.report(found, "pruned")
    }
}
