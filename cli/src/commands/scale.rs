//! `wlctl scale`.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use client::{PatchKind, Target};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::selection::SelectionArgs;
use crate::session::Session;
use crate::time::duration;
use crate::writing::{self, DryRun, WriteArgs};

/// Maximum attempts when the object changes between the check of `--current-replicas` and the write.
const MAX_ATTEMPTS: u32 = 5;

#[derive(Args, Debug)]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select all objects of the given type in the namespace.
    #[arg(long)]
    all: bool,
    /// The desired number of replicas.
    #[arg(long, value_name = "N")]
    replicas: u32,
    /// Scale only if the current number of replicas is this one.
    #[arg(long, value_name = "N", default_value_t = -1, allow_hyphen_values = true, hide_default_value = true)]
    current_replicas: i64,
    /// Change the object only if it has this resourceVersion.
    #[arg(long, value_name = "VERSION")]
    resource_version: Option<String>,
    /// How long to wait for the desired number of replicas; 0 does not wait.
    #[arg(long, default_value = "0s", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    write: WriteArgs,
}

impl ScaleArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        self.write.check(false)?;
        self.selection.ensure_specific(self.all)?;
        let mut failures = Failures::default();
        let all = self.selection.find(session, &mut failures).await?;
        if all.is_empty() && failures.is_empty() {
            eprintln!("Warning: no objects passed to scale");
        }
        ensure!(
            self.resource_version.is_none() || all.len() < 2,
            "cannot use --resource-version with multiple resources"
        );
        for mut found in all {
            let target = found.target().sub("scale");
            if !self.write.dry_run().is_client() {
                self.scale(session, &target).await?;
                writing::record(session, &found.target(), &self.write.options("")).await?;
            }
            if self.write.dry_run() == DryRun::None && !self.timeout.is_zero() {
                self.wait(session, &target).await?;
            }
            found.object["spec"]["replicas"] = self.replicas.into();
            session.recorder.record(&mut found.object);
            self.write.report(&found, "scaled")?;
        }
        failures.into_result()
    }

    async fn scale(&self, session: &Session, target: &Target) -> Result<()> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let mut patch = json!({"spec": {"replicas": self.replicas}});
            if self.current_replicas >= 0 || self.resource_version.is_some() {
                let scale = writing::get(session, target).await?;
                let (expected, now) = (self.current_replicas, scale.number("spec.replicas"));
                ensure!(expected < 0 || now == expected, "Expected replicas to be {expected}, was {now}");
                let version = scale.text("metadata.resourceVersion");
                let expected = self.resource_version.as_deref().unwrap_or(version);
                ensure!(version == expected, "Expected resource version to be {expected}, was {version}");
                patch["metadata"] = json!({"resourceVersion": version});
            }
            match session
                .client
                .patch(target, PatchKind::Merge, patch.to_string().into(), &self.write.options(""))
                .await
            {
                Err(error) if error.is_conflict() && attempt < MAX_ATTEMPTS => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }

    async fn wait(&self, session: &Session, target: &Target) -> Result<()> {
        let started = Instant::now();
        while writing::get(session, target).await?["status"]["replicas"].as_u64().unwrap_or(0)
            != u64::from(self.replicas)
        {
            ensure!(started.elapsed() < self.timeout, "timed out waiting for {:?} to be synced", target.name);
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }
}
