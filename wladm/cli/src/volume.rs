//! `wladm volume`: lists the volumes of the built-in StorageClasses, moves, recovers and imports them, and adopts data.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use client::Client;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use wladm_data::backups::commands::RecoverArgs;
use wladm_data::backups::copies::Directory;
use wladm_data::backups::recover::adopt::Adoption;
use wladm_data::backups::recover::repair;
use wladm_data::backups::survey::{RESPONSE_TIMEOUT, Survey, Verdict, shared};
use wladm_data::backups::volume_data::stranded;
use wladm_data::space;
use wladm_data::volumes::cordons;
use wladm_data::volumes::finding::{Finding, Impact};
use wladm_data::volumes::inventory::{self, Inventory};
use wladm_data::volumes::moves::mover::Mover;
use wladm_data::volumes::moves::protocol;
use wladm_data::volumes::objects::claim_key;
use wladm_data::volumes::transfer::Transfers;
use wladm_fleet::model::{Difference, Severity};
use wladm_host::health::Failure;
use wladm_host::node::host::Host;
use wladm_host::progress::Timeout;
use wladm_host::suggestion::adapt;
use wladm_host::text::age;

use super::volume_import::ImportArgs;

/// How long `wladm volume list` waits for a node to measure one volume.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);

/// The subcommands of `wladm volume`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show each volume's claim, node, size, use and the age of its best backup, and data that has no PersistentVolume.
    List,
    /// Move a claim's data to another node. Its pods are stopped only for the last changes.
    Move {
        /// The PersistentVolumeClaim, as NAME or NAMESPACE/NAME.
        claim: String,
        /// The claim's namespace [default: default].
        #[arg(short, long)]
        namespace: Option<String>,
        /// The target [default: the scheduler's choice].
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Use the data that a node holds, when a restore has left its PersistentVolume wrong or missing. Deletes no data.
    Adopt {
        /// The volume, as pvc-UID, or as its claim's NAMESPACE/NAME.
        volume: String,
        /// The node whose copy is the right one.
        #[arg(long)]
        node: String,
        /// For data without a claim: the claim to reserve it for, which need not exist yet.
        #[arg(long, value_name = "NAMESPACE/NAME")]
        claim: Option<String>,
        /// Give up the copy on the volume's present node, and stop its pods regardless of disruption budgets.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Restore the volumes of a lost host on other nodes, each from its newest consistent backup, and start their pods.
    Recover(Box<RecoverArgs>),
    /// Fill a claim from a directory or a tar archive, and verify the copy.
    Import(Box<ImportArgs>),
}

/// Runs `wladm volume`.
pub async fn run(command: Command) -> Result<()> {
    match command {
        Command::List => {
            let host = Host::open_control_plane()?;
            list(&host, &host.connect().await?).await
        }
        Command::Move { claim, namespace, to, timeout } => move_claim(&claim, namespace, to, timeout).await,
        Command::Recover(args) => args.run().await,
        Command::Import(args) => args.run().await,
        Command::Adopt { volume, node, claim, force, timeout } => {
            let claim = claim.map(|claim| claim_key(&claim, None)).transpose()?;
            let host = Host::open_control_plane()?;
            let client = host.connect().await?;
            Adoption { volume, node, claim, force }.run(&host, &client, timeout).await
        }
    }
}

/// Runs `wladm volume move`.
async fn move_claim(
    claim: &str,
    namespace: Option<String>,
    to: Option<String>,
    timeout: Timeout,
) -> Result<()> {
    let host = Host::open_control_plane()?;
    let client = host.connect().await?;
    let key = claim_key(claim, namespace.as_deref())?;
    let claim = client.api::<PersistentVolumeClaim>().get(&key).await?;
    let claim = claim.with_context(|| format!("there is no claim {key}: see `wladm volume list`"))?;
    let bound = claim.spec.and_then(|spec| spec.volume_name).unwrap_or_default();

    let survey = repair::survey(&host, &client, timeout).await?;
    if let Some(finding) = survey.volume(&bound).and_then(|volume| survey.misplaced(volume)) {
        bail!("{}", finding.failure);
    }

    let mover = Mover::open(&host, &client, timeout).await?;
    let inventory = Inventory::read(&client).await?;
    let volume =
        inventory.volumes.iter().find(|one| one.name() == bound && one.claim().as_ref() == Some(&key));
    let volume =
        volume.with_context(|| format!("the claim {key} is not bound, so it has no data to move"))?;
    if let Some(node) = to.as_deref().filter(|to| volume.node() == Some(to)) {
        drop(mover);
        println!("{key} is already on {node}.");
        return Ok(());
    }
    mover.run(&inventory, volume, to.as_deref()).await
}

/// Where the disks differ from the PersistentVolumes, and which volumes lack a good backup, for `wladm status` on a control plane.
pub(crate) async fn differences(host: &Host) -> Vec<Difference> {
    let difference = |severity, failure: Failure| Difference { severity, ..failure.into() };
    let findings = match async { inspect(host, &host.connect().await?).await }.await {
        Ok((.., findings)) => findings,
        Err(error) => {
            let cause = format!("cannot compare the volumes with the disks: {error:#}");
            return vec![difference(
                Severity::Drift,
                Failure::new("VolumesUnknown", cause, "see the API server's log"),
            )];
        }
    };

    let severity = |impact| if impact == Impact::Fault { Severity::Fault } else { Severity::Drift };
    findings.into_iter().map(|finding| difference(severity(finding.impact), finding.failure)).collect()
}

async fn inspect(host: &Host, client: &Client) -> Result<(Survey, Directory, Vec<Finding>)> {
    let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
    let mut findings = survey.findings();
    findings.extend(shared::findings(client, &survey).await?);
    findings.extend(stranded::findings(client, &survey.volumes).await?);
    findings.extend(cordons::findings(client, &survey.volumes).await?);

    let mut copies = Directory::read(host, client).await?;
    let notice = |failure| Finding { impact: Impact::Notice, nodes: Vec::new(), failure };
    findings.extend(copies.complete(host, client, &survey.volumes).await.map(notice));
    findings.extend(copies.warnings(&host.cluster, &survey.volumes).into_iter().map(notice));
    let fault = |failure| Finding { impact: Impact::Fault, nodes: Vec::new(), failure };
    findings.extend(copies.repository_faults().into_iter().map(fault));
    Ok((survey, copies, findings))
}

async fn list(host: &Host, client: &Client) -> Result<()> {
    let (survey, copies, findings) = inspect(host, client).await?;
    let transfers = Transfers::new(host, client.clone(), MEASURE_TIMEOUT);

    let mut rows = vec![["CLAIM", "CLASS", "NODE", "SIZE", "USED", "BACKUP"].map(str::to_owned)];
    let mut warnings = Vec::from_iter(findings.iter().map(|finding| format!("warning: {}", finding.failure)));
    for volume in survey.volumes.iter().filter(|volume| volume.is_built_in() && !volume.is_being_reclaimed())
    {
        let used = match survey.verdict(volume) {
            _ if volume.node().is_none() => Ok("-".to_owned()),
            Verdict::Missing => Ok("missing".to_owned()),
            Verdict::Proven(_) | Verdict::Elsewhere | Verdict::Departed(_) => Ok("elsewhere".to_owned()),
            _ => protocol::used_bytes(&transfers, volume).await.map(space::display),
        };
        let used = used.unwrap_or_else(|error| {
            warnings.push(format!("warning: cannot measure the use: {error:#}"));
            "?".to_owned()
        });
        let [class, node, size] = [volume.spec.storage_class_name.as_deref(), volume.node(), volume.size()]
            .map(|text| text.unwrap_or("-").to_owned());
        let backup = match copies.best(volume) {
            _ if volume.node().is_none() => "-".to_owned(),
            Some(best) => {
                let doubt = best.copy.doubt().map_or("", |_| " (may be inconsistent)");
                format!("{}{doubt}", age(best.archive.created, Timestamp::now()))
            }
            None => "none".to_owned(),
        };
        rows.push([volume.label(), class, node, size, used, backup]);
    }
    for (name, replica) in survey.unclaimed() {
        rows.push([name, "-", replica.node, "-", "unclaimed", "-"].map(str::to_owned));
    }

    let widths = [0, 1, 2, 3, 4, 5].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    for row in &rows {
        let cells = Vec::from_iter(row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")));
        println!("{}", cells.join("  ").trim_end());
    }
    warnings.sort();
    warnings.dedup();
    for line in warnings.into_iter().chain(inventory::unfinished_move(client, None).await?) {
        eprintln!("{}", adapt(&line));
    }
    Ok(())
}
