//! `wladm migrate export` and `import`: stream a volume's data with GNU tar, and read the copy back to compare it.

use std::io::{BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use api::json::JsonExt;
use clap::Args;
use client::{Key, PatchKind, Target};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use wladm_data::blocking::detached;
use wladm_data::space;
use wladm_data::volumes::objects::claim_key;

use super::super::metadata::Metadata;
use super::apply;
use super::checksums::Format;
use super::cluster::{Cluster, NewCluster};
use super::place::{Outcome, Place};
use super::pod::{Access, PodArgs};

/// Flags of `wladm migrate export`.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// The old PersistentVolumeClaim, as NAMESPACE/NAME.
    claim: String,
    /// An administrator's kubeconfig of the old cluster.
    #[arg(long, value_name = "KUBECONFIG")]
    from: PathBuf,
    /// The context in that file [default: its current one].
    #[arg(long)]
    context: Option<String>,
    #[command(flatten)]
    pod: PodArgs,
}

/// Flags of `wladm migrate import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The new PersistentVolumeClaim, as NAMESPACE/NAME.
    #[arg(required_unless_present = "directory")]
    claim: Option<String>,
    /// A manifest from which the claim is created if it does not exist.
    #[arg(long, value_name = "FILE")]
    claims: Option<PathBuf>,
    /// The reclaim policy of the claim's volume [default: that of its class].
    #[arg(long, value_name = "POLICY", value_parser = ["Retain", "Delete"])]
    reclaim_policy: Option<String>,
    /// Fill this directory of this host, in place of a claim.
    #[arg(long, conflicts_with_all = ["claim", "claims", "reclaim_policy", "node"])]
    directory: Option<PathBuf>,
    #[command(flatten)]
    pod: PodArgs,
    #[command(flatten)]
    cluster: NewCluster,
}

impl ExportArgs {
    pub(crate) async fn run(self) -> Result<()> {
        ensure!(
            !std::io::stdout().is_terminal(),
            "pipe this command's output into a file, or into an import"
        );
        let key = claim_key(&self.claim, None)?;
        let cluster = Cluster::new(self.from, self.context)?;
        let claim = get_claim(&cluster, &key)
            .await?
            .with_context(|| format!("the old cluster has no claim {key}"))?;
        ensure!(claim["status"]["phase"] == "Bound", "the old claim {key} is not bound");

        let export = async |exec: Command| {
            let place = Place::in_pod(&exec, format_of(&claim));
            // Unescaped: this is an archive, and the output is no terminal.
            detached(move || place.export(&mut std::io::stdout().lock())).await
        };
        self.pod
            .run(&cluster, &claim, Access::Read, export)
            .await
            .with_context(|| format!("cannot export {key}"))
    }
}

impl ImportArgs {
    pub(crate) async fn run(self) -> Result<()> {
        ensure!(!std::io::stdin().is_terminal(), "pipe an export into this command");
        // An export that fails must not leave an empty volume, on which an application would start.
        let has_input = detached(|| Ok(!std::io::stdin().lock().fill_buf()?.is_empty())).await?;
        ensure!(has_input, "the input is empty, so nothing was imported");

        if let Some(directory) = self.directory {
            let place = Place::on_host(std::path::absolute(&directory)?);
            let outcome = detached(move || place.import(&mut std::io::stdin().lock())).await;
            return announce(&directory.display().to_string(), Format::Tar, outcome);
        }

        let key = claim_key(self.claim.as_deref().unwrap_or_default(), None)?;
        let cluster = self.cluster.connect().await?;
        let claim = find_or_create(&cluster, &key, self.claims.as_deref()).await?;

        let import = async |exec: Command| {
            let place = Place::in_pod(&exec, format_of(&claim));
            let outcome = detached(move || place.import(&mut std::io::stdin().lock())).await?;

            // Only now: a volume that has other data must keep its own policy.
            if let Some(policy) = &self.reclaim_policy {
                set_policy(&cluster, &key, policy).await?;
            }
            Ok(outcome)
        };
        let outcome = self.pod.run(&cluster, &claim, Access::Write, import).await;
        announce(&key.to_string(), format_of(&claim), outcome)
    }
}

fn announce(name: &str, format: Format, outcome: Result<Outcome>) -> Result<()> {
    let (verb, totals) = match outcome.with_context(|| format!("{name} is not imported"))? {
        Outcome::Written(totals) => ("imported and verified", totals),
        Outcome::Present(totals) => ("already has the same", totals),
    };
    let entries =
        if format == Format::Tar { format!("{} entries of ", totals.entries) } else { String::new() };
    println!("{name}: {verb} {entries}{}", space::display(totals.bytes));
    Ok(())
}

fn format_of(claim: &Value) -> Format {
    if claim["spec"]["volumeMode"] == "Block" { Format::Device } else { Format::Tar }
}

async fn get_claim(cluster: &Cluster, key: &Key) -> Result<Option<Value>> {
    cluster.get(Target::of::<PersistentVolumeClaim>().in_namespace(&key.namespace).named(&key.name)).await
}

async fn find_or_create(cluster: &Cluster, key: &Key, manifest: Option<&Path>) -> Result<Value> {
    if let Some(claim) = get_claim(cluster, key).await? {
        ensure!(claim["metadata"]["deletionTimestamp"].is_null(), "the claim {key} is being deleted");
        return Ok(claim);
    }

    let manifest =
        manifest.with_context(|| format!("there is no claim {key}. Create it, or add --claims"))?;
    let is_wanted = |object: &Value| object.title() == format!("PersistentVolumeClaim {key}");
    let wanted = apply::read(manifest)?.into_iter().find(is_wanted);
    let wanted = wanted.with_context(|| format!("{} has no claim {key}", manifest.display()))?;

    if let Some(class) = wanted["spec"]["storageClassName"].as_str() {
        let exists =
            !class.is_empty() && cluster.get(Target::of::<StorageClass>().named(class)).await?.is_some();
        ensure!(
            exists,
            "there is no StorageClass {class:?}. Install its provisioner, or create the claim {key} yourself"
        );
    }
    apply::apply(cluster, &wanted, false).await.with_context(|| format!("cannot create the claim {key}"))?;
    get_claim(cluster, key).await?.with_context(|| format!("the claim {key} was deleted meanwhile"))
}

async fn set_policy(cluster: &Cluster, key: &Key, policy: &str) -> Result<()> {
    let claim = get_claim(cluster, key).await?.unwrap_or_default();
    let volume = Key::new("", claim["spec"]["volumeName"].str());
    ensure!(!volume.name.is_empty(), "the claim has no volume");

    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
    Ok(cluster.client.api::<PersistentVolume>().patch(&volume, PatchKind::Merge, &patch).await.map(drop)?)
}
