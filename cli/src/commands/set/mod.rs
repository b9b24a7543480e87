//! `wlctl set`.

mod env;
mod pod;
pub(super) mod subject;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::create::generator::label_selector;
use crate::failures::Failures;
use crate::record;
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::writing::{self, WriteArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// Set container images with CONTAINER=IMAGE; the name * matches all containers.
    #[command(arg = record::flag())]
    Image(TargetArgs),
    /// Set environment variables with NAME=VALUE, or remove them with NAME-.
    Env(env::EnvArgs),
    /// Set the requests and limits of containers.
    #[command(arg = record::flag())]
    Resources(pod::ResourcesArgs),
    /// Set a Service's selector, given as the last argument.
    #[command(arg = record::flag())]
    Selector(SelectorArgs),
    /// Set the ServiceAccount of a pod template, given as the last argument.
    #[command(name = "serviceaccount", visible_alias = "sa")]
    #[command(arg = record::flag())]
    ServiceAccount(TargetArgs),
    /// Add users, groups or ServiceAccounts to a role binding.
    Subject(subject::SetSubjectArgs),
}

/// The objects to change, and how the change is written.
#[derive(Args, Debug)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select all objects of the given type in the namespace.
    #[arg(long)]
    all: bool,
    /// Change the objects from --filename locally, without contacting the server.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SelectorArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Change the Service only if it has this resourceVersion.
    #[arg(long, value_name = "VERSION")]
    resource_version: Option<String>,
}

/// One subcommand's change to an object.
struct Change<'a> {
    /// The success message, such as `image updated`.
    operation: &'a str,
    /// kubectl's prefix for the server's error; empty if it has none.
    failure: &'a str,
    /// Whether an object that stays as it is gets printed.
    reports_unchanged: bool,
    edit: &'a dyn Fn(&mut ResourceInfo) -> Result<()>,
}

impl SetCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Image(target) => pod::set_image(session, target).await,
            Self::Env(args) => args.run(session).await,
            Self::Resources(args) => args.run(session).await,
            Self::Selector(args) => args.run(session).await,
            Self::ServiceAccount(target) => pod::set_service_account(session, target).await,
            Self::Subject(args) => args.run(session).await,
        }
    }
}

impl TargetArgs {
    async fn find(&self, session: &Session, failures: &mut Failures) -> Result<Vec<ResourceInfo>> {
        self.write.check(self.local)?;
        let mut all = self.selection.find_to_change(session, (self.all, self.local), failures).await?;
        // After this, the fields that the changes reach into have the right types.
        all.iter_mut().filter(|_| self.local).try_for_each(writing::normalize)?;
        Ok(all)
    }

    async fn update(&self, session: &Session, change: Change<'_>) -> Result<()> {
        let mut failures = Failures::default();
        for found in self.find(session, &mut failures).await? {
            failures.record(self.update_one(session, &found, &change).await);
        }
        failures.into_result()
    }

    async fn update_one(&self, session: &Session, before: &ResourceInfo, change: &Change<'_>) -> Result<()> {
        let mut after = before.clone();
        (change.edit)(&mut after)?;
        session.recorder.record(&mut after.object);
        let sent = writing::three_way(&before.kind, &before.object, &after.object, &before.object);
        match sent {
            None if !change.reports_unchanged && !self.local => return Ok(()),
            Some((kind, patch)) if !self.local && !self.write.dry_run().is_client() => {
                let patched = self.write.patch(session, before, (kind, &patch), "kubectl-set").await;
                after = patched.map_err(|error| match change.failure {
                    "" => error,
                    prefix => anyhow!("{prefix} {error}"),
                })?;
            }
            _ => {}
        }
        self.write.report(&after, change.operation)
    }
}

impl SelectorArgs {
    async fn run(mut self, session: &Session) -> Result<()> {
        let text = self.target.selection.take_last().context("one selector is required")?;
        let selector = label_selector(&text)?;
        ensure!(
            selector["matchExpressions"] == json!([]),
            "a Service's selector takes only KEY=VALUE, not {text:?}"
        );
        let edit = |found: &mut ResourceInfo| {
            ensure!(found.kind.kind == "Service", "setting a selector is only supported for Services");
            found.object["spec"]["selector"] = selector["matchLabels"].clone();
            if let Some(version) = &self.resource_version {
                found.object["metadata"]["resourceVersion"] = version.as_str().into();
            }
            Ok(())
        };
        let change =
            Change { operation: "selector updated", failure: "", reports_unchanged: true, edit: &edit };
        self.target.update(session, change).await
    }
}

/// Sets a list, or removes the field if the list is empty.
fn set_list(holder: &mut Value, field: &str, items: Vec<Value>) {
    let Value::Object(fields) = holder else { return };
    if items.is_empty() {
        fields.remove(field);
    } else {
        fields.insert(field.to_owned(), items.into());
    }
}
