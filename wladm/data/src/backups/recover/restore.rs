//! `wladm restore --volumes`: sends each volume to its claim's node, and points a moved PersistentVolume there.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, ListOptions, PatchKind, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::{Value, json};
use wladm_host::suggestion::suggest;
use wladm_host::terminal::excerpt;

use super::plan::{Home, VolumeArgs};
use crate::backups::archive::Archive;
use crate::backups::restic;
use crate::backups::survey::{RESPONSE_TIMEOUT, Survey, Verdict};
use crate::backups::volume_data::{Consistency, Entry, Outcome, describe, entries, read_sections};
use crate::volumes::demand::Demand;
use crate::volumes::history::{History, Kind, Predecessor};
use crate::volumes::journal::Journal;
use crate::volumes::model::{Volume, volume_name};
use crate::volumes::objects::{self, current_claim};
use crate::volumes::transfer::tree::Stats;
use crate::volumes::transfer::{Request, Restored, Transfers, Upload};

/// Restores the selected volumes, and prints a line for each. One that fails does not stop the others. Blocks.
pub(crate) fn restore_all(transfers: Transfers, archive: &Archive, args: &VolumeArgs) -> Result<()> {
    let entries = entries(archive)?;
    for claim in &args.claim {
        let is_known = entries.iter().any(|entry| entry.volume().label() == *claim);
        ensure!(is_known, "the archive has no claim {claim}: `wladm backup verify` lists its claims");
    }
    if let Some(name) = &args.to_node {
        transfers.runtime.block_on(node(&transfers.client, name))?;
    }
    if entries.is_empty() {
        println!("{}", describe(&[]));
    }

    let survey =
        transfers.runtime.block_on(Survey::take(&transfers.host, &transfers.client, RESPONSE_TIMEOUT))?;
    let mut failures = 0;
    read_sections(&mut archive.volume_sections()?, &mut |index, data| {
        let Some(entry) = entries.get(index).filter(|entry| args.selects(entry.volume())) else {
            return;
        };
        let result = restore(&transfers, archive.manifest.created, entry, data, args, &survey)
            .unwrap_or_else(|error| {
                failures += 1;
                format!("NOT RESTORED: {error:#}")
            });
        suggest!("{}: {}", entry.volume().label(), process::terminal::escape_line(&result));
    })?;
    ensure!(failures == 0, "{failures} of the volumes could not be restored");
    Ok(())
}

fn restore(
    transfers: &Transfers,
    backup: Timestamp,
    entry: &Entry,
    data: &mut dyn Read,
    args: &VolumeArgs,
    survey: &Survey,
) -> Result<String> {
    let skip = |why: &str| if args.claim.is_empty() { Ok(format!("skipped: {why}")) } else { bail!("{why}") };
    match &entry.outcome {
        Outcome::Saved(_) => {}
        Outcome::Failed(why) => bail!("the backup did not save it: {why}"),
        Outcome::Foreign => return skip("it is not a built-in local volume"),
    }
    let (client, runtime) = (transfers.client.clone(), transfers.runtime.clone());
    let claim = runtime.block_on(current_claim(&client, entry.volume()))?;
    let (volume, exists) = runtime.block_on(current_volume(&client, entry.volume(), claim.as_ref()))?;
    let current = volume.node().context("the claim's volume is no longer a built-in local one")?;
    let node = args.node(current, &runtime.block_on(home(&client, &volume, current))?)?;
    let needs_object = node != current || !exists;

    // The archive is the last resort, so a copy on any disk comes first.
    let verdict = survey.verdict(&volume);
    let has_changed = exists && survey.volume(volume.name()).is_none_or(|seen| seen.uid() != volume.uid());
    ensure!(
        verdict != Verdict::Changing && !has_changed,
        "it is being moved or created: run the command again"
    );
    let objection = survey.objection_to_restore(&volume, &[]);
    let history = filled(survey, &volume, Kind::Restore, node, entry, backup);
    let volume = volume.clone().with_history(&history);

    let Some(delivery) = Delivery::offer(transfers, entry, &volume, node, args.overwrite)? else {
        let why = format!("{node} has data for it, which --overwrite replaces");
        ensure!(!needs_object, why);
        return skip(&why);
    };
    if let Some(objection) = objection.as_ref().filter(|_| !args.overwrite) {
        // Only now is it known that an earlier release's node has no data. It rejects an empty stream.
        _ = delivery.send(&mut io::empty());
        let flags = command!("--claim {} --overwrite", volume.label());
        bail!("{objection}. To use the archive's data instead, add {flags}");
    }

    let Restored { path, replaced } = match entry.snapshot() {
        None => delivery.send(data)?,
        Some(_) => {
            // The node would not wait for restic, and was only asked whether it needs the data.
            _ = delivery.send(&mut io::empty());
            let mut stream = restic::fetch(transfers, entry)?.context("it has no snapshot")?;
            let delivery = Delivery::offer(transfers, entry, &volume, node, args.overwrite)?;
            delivery.context("its node has data for it now")?.send(&mut stream)?
        }
    };
    runtime.block_on(Journal::abandon_deferred(&client, &volume))?;
    let mut result = format!("restored on {node}");
    if needs_object {
        args.node(current, &runtime.block_on(home(&client, &volume, current))?)?;
        let recreated = runtime.block_on(recreate(&client, &volume, node, &path));
        recreated.context("cannot move the PersistentVolume; run the command again with --overwrite")?;
    }

    let is_choice = node != current || objection.is_some() || volume.is_unverified();
    let patch =
        Volume::recording(if is_choice { Volume::unverified(Some(node)) } else { json!({}) }, &history);
    let key = Key::new("", volume.name());
    runtime.block_on(client.api::<PersistentVolume>().patch(&key, PatchKind::Merge, &patch))?;

    if volume.is_sized() {
        result += "; its next pod waits until the kubelet has copied it into an image of the claim's size";
    }
    if node != current {
        result += &format!("; what {current} has stays on its disk");
    }
    result.extend(replaced.map(|path| format!("; the earlier data is in {}", path.display())));
    Ok(result + &inconsistency(entry))
}

/// The volume's history once `node` has the copy of `entry`, from the archive of the time `backup`.
pub(super) fn filled(
    survey: &Survey,
    volume: &Volume,
    kind: Kind,
    node: &str,
    entry: &Entry,
    backup: Timestamp,
) -> History {
    let saved = Some(entry.volume()).filter(|saved| saved.name() == volume.name()).map(Volume::history);
    let predecessor =
        saved.as_ref().map(|saved| Predecessor { generation: saved.generation(), backup: Some(backup) });

    let rivals = survey.candidates(volume.name());
    let left = BTreeSet::from_iter(volume.node().into_iter().chain(rivals.iter().map(|rival| rival.node)));
    let history = survey.history(volume).caught_up_with(&saved.unwrap_or_default());
    history.then(kind, node, predecessor, &Vec::from_iter(left))
}

/// What to append to the report of a restored copy: a warning if it may be inconsistent.
pub(crate) fn inconsistency(entry: &Entry) -> String {
    match entry.consistency() {
        Some(Consistency::MayBeInconsistent(why)) => {
            format!("; WARNING: this copy may be inconsistent ({}), so check the data", excerpt(&why))
        }
        Some(Consistency::Consistent) | None => String::new(),
    }
}

/// A node's agreement to take a volume's data.
pub(super) struct Delivery {
    upload: Upload,
    stats: Stats,
}

impl Delivery {
    /// Asks `node` to fill `volume` with the copy of `entry`. `None` if it keeps the data that it has. Blocks.
    pub(super) fn offer(
        transfers: &Transfers,
        entry: &Entry,
        volume: &Volume,
        node: &str,
        overwrite: bool,
    ) -> Result<Option<Self>> {
        let stats = entry.copy().context("the backup did not save it")?.stats;
        let claim = transfers.runtime.block_on(current_claim(&transfers.client, volume))?;
        let demand = Demand { stats, size: volume.enforced_size(claim.as_ref()) };

        let request = Request::Restore { volume: volume.clone(), overwrite, demand };
        Ok(transfers.offer(node, &request)?.map(|upload| Self { upload, stats }))
    }

    /// Returns once the data is durable at the volume's path. Blocks.
    pub(super) fn send(self, data: &mut dyn Read) -> Result<Restored> {
        self.upload.send(|out| Ok(io::copy(data, out).map(|_| self.stats)?))
    }
}

/// The volume that the saved one's claim has now, and whether the object exists: an interrupted move leaves none.
async fn current_volume(
    client: &Client,
    saved: &Volume,
    claim: Option<&PersistentVolumeClaim>,
) -> Result<(Volume, bool)> {
    let mut name = saved.name().to_owned();
    if saved.claim().is_some() {
        let bound = claim.and_then(volume_name);
        bound
            .context("the claim is missing or unbound: create it, and let a pod use it once")?
            .clone_into(&mut name);
    }
    let found = objects::volume(client, &name).await?;
    let exists = found.is_some();
    let volume = found.or_else(|| (name == saved.name()).then(|| saved.clone()));
    let volume = volume.with_context(|| format!("the claim's PersistentVolume {name} does not exist"))?;
    // Any claim can name any volume; only the volume's side proves the binding.
    ensure!(
        volume.claim() == saved.claim(),
        "the PersistentVolume {name} now belongs to another claim, or to none"
    );
    Ok((volume, exists))
}

async fn home(client: &Client, volume: &Volume, node: &str) -> Result<Home> {
    if client.api::<Node>().get(&Key::new("", node)).await?.is_none() {
        return Ok(Home::Gone);
    }
    let Some(claim) = volume.claim() else { return Ok(Home::Unused) };
    let fields = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let options = ListOptions { fields, ..ListOptions::default() };
    for json in client.list(&Target::of::<Pod>().in_namespace(&claim.namespace), &options).await?.items {
        let pod: Value = client::decode(&json)?;
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let is_claim = |one: &Value| {
            one["persistentVolumeClaim"]["claimName"] == claim.name
                || one["ephemeral"].is_object()
                    && claim.name.strip_prefix(&format!("{name}-")) == one["name"].as_str()
        };
        if pod["spec"]["volumes"].as_array().is_some_and(|volumes| volumes.iter().any(is_claim)) {
            return Ok(Home::UsedBy(name.to_owned()));
        }
    }
    Ok(Home::Unused)
}

/// Points the PersistentVolume at the `path` that the agent of `node_name` has reported.
async fn recreate(client: &Client, volume: &Volume, node_name: &str, path: &Path) -> Result<()> {
    ensure!(path.is_absolute() && path.ends_with(volume.name()), "the agent reported an invalid path");
    let new = volume.relocated(&node(client, node_name).await?, path);
    let present = objects::volume(client, volume.name()).await?;
    objects::replace(client, present.as_ref(), &new).await
}

async fn node(client: &Client, name: &str) -> Result<Node> {
    client.api::<Node>().get(&Key::new("", name)).await?.with_context(|| format!("there is no node {name}"))
}
