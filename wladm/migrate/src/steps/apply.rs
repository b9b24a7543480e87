//! `wladm migrate apply`. A field that kubectl creates belongs to kubectl, and Helm's next change of it is a conflict. If
//! Helm owned it instead, Helm would delete what a controller had added. So the copies' fields belong to nobody.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use api::json::JsonExt;
use clap::Args;
use client::{PatchKind, Target, WriteOptions};
use serde_json::{Value, json};

use super::super::inventory::collection;
use super::super::metadata::{Metadata, portable};
use super::cluster::{Cluster, NewCluster};

const MANAGER: &str = "wladm-migrate";
/// The only field that [`MANAGER`] keeps. Without any manager, the first apply would give all fields to a new one.
const MIGRATED: &str = "windlass.dev/migrated";
const MAX_INPUT_BYTES: u64 = 256 << 20;
/// Controllers update a new object at once, and each update fails one attempt.
const MAX_ATTEMPTS: usize = 20;

/// Flags of `wladm migrate apply`.
#[derive(Args, Debug)]
pub struct ApplyArgs {
    /// A manifest or kubectl's output, or - for standard input.
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Replace the values of a Secret that exists with other ones.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    cluster: NewCluster,
}

impl ApplyArgs {
    pub(crate) async fn run(self) -> Result<()> {
        let objects = read(&self.file)?;
        let cluster = self.cluster.connect().await?;

        let mut failures = 0;
        for object in &objects {
            match apply(&cluster, object, self.overwrite).await {
                Ok(outcome) => println!("{} {outcome}", object.title()),
                Err(error) => {
                    eprintln!("{}: {error:#}", object.title());
                    failures += 1;
                }
            }
        }
        ensure!(failures == 0, "{failures} of {} objects were not applied", objects.len());
        Ok(())
    }
}

/// The objects of a file, with the items of a list in its place.
pub(super) fn read(path: &Path) -> Result<Vec<Value>> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => std::io::stdin().take(MAX_INPUT_BYTES).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|file| file.take(MAX_INPUT_BYTES).read_to_end(&mut bytes)),
    };
    let length = read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!((length as u64) < MAX_INPUT_BYTES, "the input is larger than {} MiB", MAX_INPUT_BYTES >> 20);
    let text = input::decode(&bytes).with_context(|| format!("cannot read {}", path.display()))?;

    let mut objects = Vec::new();
    for document in api::yaml::confidential::documents(&text)? {
        match document["kind"].str() {
            "List" => objects.extend_from_slice(document["items"].items()),
            _ => objects.push(document),
        }
    }
    ensure!(!objects.is_empty(), "the input has no objects");
    Ok(objects)
}

/// Creates or updates a copy of the object, and says which. A Secret keeps other values unless `overwrite` is set.
pub(super) async fn apply(cluster: &Cluster, old: &Value, overwrite: bool) -> Result<&'static str> {
    let resource = api::builtin()
        .iter()
        .find(|resource| old["kind"] == resource.kind && old["apiVersion"] == resource.api_version())
        .context("its apiVersion and kind are not built in")?;
    ensure!(!old.name().is_empty(), "it has no name");
    ensure!(
        resource.namespaced != old.namespace().is_empty(),
        "its namespace is missing, or its kind has none"
    );
    let all = collection(&resource.group, &resource.version, &resource.plural).in_namespace(old.namespace());
    let target = all.clone().named(old.name());

    let mut object: Value = old
        .members()
        .filter(|(field, _)| *field != "status")
        .map(|(field, value)| (field.clone(), value.clone()))
        .collect();
    object["metadata"] = portable(old);
    object["metadata"]["annotations"][MIGRATED] = "true".into();
    let body = object.to_string().into();
    let options =
        WriteOptions { field_manager: MANAGER, field_validation: "Strict", ..WriteOptions::default() };

    let outcome = match cluster.get(target.clone()).await? {
        None => cluster.client.create(&all, body, &options).await.map(|_| "created")?,
        Some(live) if resource.kind == "Secret" && !overwrite => {
            let is_same = old["data"].members().all(|(key, value)| live["data"][key] == *value);
            ensure!(
                is_same,
                "it exists with other values. To replace them with the old cluster's, add --overwrite"
            );
            "unchanged"
        }
        Some(_) => {
            cluster.client.patch(&target, PatchKind::Merge, body, &options).await.map(|_| "configured")?
        }
    };
    disown(cluster, &target).await?;
    Ok(outcome)
}

/// Gives up all fields of the object but [`MIGRATED`].
async fn disown(cluster: &Cluster, target: &Target) -> Result<()> {
    let kept = json!({"f:metadata": {"f:annotations": {format!("f:{MIGRATED}"): {}}}});

    for _ in 0..MAX_ATTEMPTS {
        let live = cluster.get(target.clone()).await?.context("it was deleted meanwhile")?;
        let mut managers = live["metadata"]["managedFields"].items().to_vec();
        let Some(own) =
            managers.iter_mut().find(|entry| entry["manager"] == MANAGER && entry["fieldsV1"] != kept)
        else {
            return Ok(());
        };
        own["fieldsV1"] = kept.clone();

        let patch = json!({"metadata": {"resourceVersion": live["metadata"]["resourceVersion"], "managedFields": managers}});
        let options = WriteOptions { field_manager: MANAGER, ..WriteOptions::default() };
        match cluster.client.patch(target, PatchKind::Merge, patch.to_string().into(), &options).await {
            Err(error) if error.is_conflict() => {}
            result => return Ok(result.map(drop)?),
        }
    }
    bail!("it keeps changing, so its fields still belong to {MANAGER}. Run this command again")
}
