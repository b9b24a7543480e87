//! `wlctl label` and `wlctl annotate`.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::PatchKind;
use serde_json::json;

use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::output::{show, show_progress, show_values};
use crate::record::CHANGE_CAUSE;
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::writing::WriteArgs;

/// Which map of the metadata a verb changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataField {
    Labels,
    Annotations,
}

/// New values by key; none removes the key.
type Changes = BTreeMap<String, Option<String>>;

#[derive(Args, Debug)]
pub(crate) struct LabelArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select all objects of the given type in the namespace.
    #[arg(long)]
    all: bool,
    /// Allow replacing the value of an existing key.
    #[arg(long)]
    overwrite: bool,
    /// Print the keys and values instead of changing the objects.
    #[arg(long)]
    list: bool,
    /// Change the objects from --filename locally, without contacting the server.
    #[arg(long)]
    local: bool,
    /// Change the object only if it has this resourceVersion.
    #[arg(long, value_name = "VERSION")]
    resource_version: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

impl MetadataField {
    fn noun(self) -> &'static str {
        if self == Self::Labels { "label" } else { "annotation" }
    }

    fn field(self) -> &'static str {
        if self == Self::Labels { "labels" } else { "annotations" }
    }

    fn parse(self, words: &[String]) -> Result<Changes> {
        let mut changes = Changes::new();
        for word in words {
            let (key, value) = match word.split_once('=') {
                Some((key, value)) => (key, Some(value)),
                None => (word.strip_suffix('-').unwrap_or(word), None),
            };
            ensure!(!key.is_empty(), "invalid {} format: {word}", self.noun());
            if let (Self::Labels, Some(value)) = (self, value) {
                ensure!(!value.contains('='), "invalid label spec: {word}");
                let errors = api::validation::label_value(value);
                ensure!(errors.is_empty(), "invalid label value: {word:?}: {}", errors.join(";"));
            }
            let earlier = changes.insert(key.to_owned(), value.map(str::to_owned));
            if earlier.is_some_and(|earlier| earlier.is_some() != value.is_some()) {
                bail!("can not both modify and remove a {} in the same command", self.noun());
            }
        }
        Ok(changes)
    }
}

impl LabelArgs {
    pub(crate) async fn run(mut self, session: &Session, map: MetadataField) -> Result<()> {
        self.write.check(self.local)?;
        let changes = map.parse(&self.selection.take_changes(map.noun())?)?;
        ensure!(self.list || !changes.is_empty(), "at least one {} update is required", map.noun());
        ensure!(
            !self.list || !self.write.print.is_given(),
            "--list and --output may not be specified together"
        );
        let mut failures = Failures::default();
        let all = self.selection.find_to_change(session, (self.all, self.local), &mut failures).await?;
        let is_single =
            if self.selection.has_arguments() { self.selection.is_single() } else { all.len() == 1 };
        ensure!(
            is_single || self.resource_version.is_none(),
            "--resource-version may only be used with a single resource"
        );
        for found in all {
            let Some((found, operation)) = failures.record(self.change(session, map, &changes, found).await)
            else {
                continue;
            };
            if self.list { list(map, &found, is_single)? } else { self.write.report(&found, operation)? }
        }
        failures.into_result()
    }

    async fn change(
        &self,
        session: &Session,
        map: MetadataField,
        changes: &Changes,
        mut found: ResourceInfo,
    ) -> Result<(ResourceInfo, &'static str)> {
        let is_sent = !self.local && !self.list && !self.write.dry_run().is_client();
        let current = &found.object["metadata"][map.field()];
        let mut effective = Changes::new();
        for (key, value) in changes {
            match (current[key].as_str(), value.as_deref()) {
                (None, None) if is_sent && map == MetadataField::Labels => {
                    show_progress(format!("label {key:?} not found.\n"))?
                }
                (old, new) if old == new => {}
                (Some(old), Some(_)) if !self.overwrite && key != CHANGE_CAUSE => match map {
                    MetadataField::Labels => {
                        bail!("'{key}' already has a value ({old}), and --overwrite is false")
                    }
                    MetadataField::Annotations => bail!(
                        "--overwrite is false but found the following declared annotation(s): '{key}' already has a value ({old})"
                    ),
                },
                _ => drop(effective.insert(key.clone(), value.clone())),
            }
        }
        let operation =
            match (map, effective.values().any(Option::is_some), effective.values().any(Option::is_none)) {
                (MetadataField::Annotations, ..) => "annotated",
                (_, true, true) => "modified",
                (_, true, false) => "labeled",
                (_, false, true) => "unlabeled",
                (_, false, false) => "not labeled",
            };
        let mut patch = json!({"metadata": {map.field(): effective}});
        if let Some(version) = &self.resource_version {
            patch["metadata"]["resourceVersion"] = version.as_str().into();
        }
        if !self.list {
            session.recorder.record(&mut patch);
        }
        if !is_sent {
            found.object = api::patch::merge(&found.object, &patch);
        } else if !effective.is_empty()
            || map == MetadataField::Annotations && session.recorder.patch().is_some()
        {
            let manager = if map == MetadataField::Labels { "kubectl-label" } else { "kubectl-annotate" };
            found = self.write.patch(session, &found, (PatchKind::Merge, &patch), manager).await?;
        }
        Ok((found, operation))
    }
}

fn list(map: MetadataField, found: &ResourceInfo, is_single: bool) -> Result<()> {
    let (kind, indent) = (&found.kind, if is_single { "" } else { " " });
    if !is_single {
        show(format!("Listing {} for {}.{}/{}:\n", map.field(), kind.kind, kind.group, found.name()))?;
    }
    let entries = found.object["metadata"].entries(map.field()).into_iter();
    show_values(entries.map(|(key, value)| format!("{indent}{key}={}\n", plain(value))).collect::<String>())
}
