//! `wladm volume adopt`: the user says which node's copy is a volume's data, or gives data a PersistentVolume again.

use anyhow::{Context, Result, bail, ensure};
use api::quantity::{Notation, Quantity};
use client::{Client, Key, Object};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use super::repair::{Repairer, caught_up};
use crate::backups::survey::{RESPONSE_TIMEOUT, Replica, Silence, Survey};
use crate::volumes::history::Kind;
use crate::volumes::location::record::Claim;
use crate::volumes::location::report::Contents;
use crate::volumes::model::{REPRIEVED, Volume, requested_size, volume_name};
use crate::volumes::moves::steps::Step;

/// The capacity of a directory whose claim is unknown. It is not enforced.
const DEFAULT_SIZE: &str = "1Gi";

pub struct Adoption {
    /// A volume's name, or its claim as `NAMESPACE/NAME`.
    pub volume: String,
    pub node: String,
    /// The claim to reserve the volume for.
    pub claim: Option<Key>,
    pub force: bool,
}

impl Adoption {
    pub async fn run(mut self, host: &Host, client: &Client, timeout: Timeout) -> Result<()> {
        let mut progress = Progress::new(timeout);
        let repairer = Repairer::wait(host, client, &mut progress).await?;
        let node = repairer.node(&self.node).await?;
        let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
        if let Some(volume) = survey.volumes.iter().find(|volume| volume.label() == self.volume) {
            volume.name().clone_into(&mut self.volume);
        }

        let name = &self.volume;
        let replica = self.check(&survey)?;
        let reservation = self.reservation(client, &survey, replica).await?;
        let mut volume = match survey.volume(name) {
            Some(volume) => volume.clone(),
            None => {
                let recorded =
                    survey.holding(&self.node, name).and_then(|holding| holding.record.claim.as_ref());
                let spec = new_spec(replica.contents, recorded);
                Volume::provisioned(name, spec)?.relocated(&node, &survey.directory.join(name))
            }
        };

        if survey.report(&self.node).is_none() {
            // An agent of an earlier release can still confirm one volume.
            let confirmed = repairer.steps(&volume, replica, 0, None, &[Step::Confirm]).await;
            confirmed.with_context(|| format!("{} does not confirm that it has {name}", self.node))?;
        }
        if survey.volume(name).is_none() {
            // Reserved from the start, or any pending claim could bind it.
            volume.spec.claim_ref = serde_json::from_value(reservation["spec"]["claimRef"].clone())?;
            volume = volume.create(client).await?;
        }
        let volume = volume.patch(client, reservation).await?;
        let rivals = survey.rivals(name, &self.node);
        let left = Vec::from_iter(volume.node().into_iter().chain(rivals.iter().map(|rival| rival.node)));
        let predecessor = survey.predecessor(&volume, &self.node);
        let history =
            caught_up(&survey, &volume, &self.node).then(Kind::Adoption, &self.node, predecessor, &left);
        repairer.point_at(&volume, replica, Some(&self.node), &history).await?;

        let notes = Progress::new(timeout);
        let settle = async || {
            let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
            let volume = survey.volume(name).context("its PersistentVolume is gone")?;
            repairer.repair(&survey, volume, |line| notes.note(line)).await?;
            ensure!(!volume.is_unverified(), "{} has not confirmed the data", self.node);
            Ok(())
        };
        progress.until("Waiting for the nodes to switch", settle).await?;
        drop(progress);

        self.print(&survey, &volume);
        Ok(())
    }

    /// The copy to adopt, if that is safe.
    pub(super) fn check<'a>(&'a self, survey: &'a Survey) -> Result<Replica<'a>> {
        let Self { volume: name, node, .. } = self;
        ensure!(!survey.changing.contains(name), "{name} is being moved or created: see `wladm volume list`");

        let present = survey.volume(name);
        let replica = match (survey.silence(node), present) {
            (Some(Silence::NeverReported), Some(volume)) => {
                let contents = if volume.is_sized() { Contents::Image(0) } else { Contents::Files };
                Replica { node, staged_by: None, contents }
            }
            (Some(why), _) => bail!("the volumes on {node} are unknown: {why}"),
            (None, _) => {
                let found = survey.candidates(name).into_iter().find(|replica| replica.node == node);
                found.with_context(|| format!("{node} has no copy of {name}: see `wladm volume list`"))?
            }
        };

        let Some(volume) = present else {
            if let Some(other) = survey.volumes.iter().find(|other| other.directory_name() == Some(name)) {
                bail!("the PersistentVolume {} already uses that directory", other.name());
            }
            ensure!(self.claim.is_some(), "{name} has no PersistentVolume: name its claim with --claim");
            return Ok(replica);
        };

        let home =
            volume.node().with_context(|| format!("{name} is not a local volume of a built-in class"))?;
        // Its pods might run on, and would not be replaced.
        ensure!(
            survey.silence(home) != Some(&Silence::NotReady),
            "{home}, the volume's node, is not Ready: start it or, if it is gone, run `{remove}` here",
            remove = command!("wladm node remove {} --force", home)
        );
        ensure!(
            self.force || !survey.needs_force(volume, node),
            "{home} may have newer data of {}. To stop its pods and give up that copy, which stays on its disk, add --force",
            volume.label()
        );
        ensure!(
            self.claim.is_some() || !volume.is_being_reclaimed(),
            "{name} is released, and its data would be deleted: name a claim with --claim"
        );
        ensure!(
            self.claim.is_none() || self.claim == volume.claim() || !is_bound(volume),
            "{name} is bound to {}: omit --claim",
            volume.label()
        );
        Ok(replica)
    }

    /// The patch that reserves the volume for the claim, and suits it to that claim if it exists.
    async fn reservation(&self, client: &Client, survey: &Survey, replica: Replica<'_>) -> Result<Value> {
        let Some(key) = self.claim.as_ref().filter(|_| !survey.volume(&self.volume).is_some_and(is_bound))
        else {
            return Ok(json!({}));
        };
        let claim = client.api::<PersistentVolumeClaim>().get(key).await?;
        ensure!(
            claim.as_ref().and_then(volume_name).is_none_or(|bound| bound.is_empty() || bound == self.volume),
            "the claim {key} has another volume: give --claim a new name"
        );
        ensure!(
            !claim.as_ref().is_some_and(Object::is_terminating),
            "the claim {key} is being deleted: wait for that"
        );

        // Retained, since nothing says that the claim's next deletion is meant for this data.
        let mut spec = json!({
            "claimRef": {"namespace": key.namespace, "name": key.name, "uid": null, "resourceVersion": null},
            "persistentVolumeReclaimPolicy": "Retain",
        });
        if let Some(claim) = &claim {
            spec["accessModes"] = json!(claim.spec.as_ref().and_then(|wanted| wanted.access_modes.as_ref()));
            let request = requested_size(claim);
            let bytes = request.and_then(|text| Quantity::parse(text).ok()).unwrap_or_default().value();
            if !matches!(replica.contents, Contents::Image(size) if size >= bytes.unsigned_abs()) {
                spec["capacity"]["storage"] = request.into();
            }
        }
        Ok(json!({"metadata": {"annotations": {REPRIEVED: null}}, "spec": spec}))
    }

    fn print(&self, before: &Survey, volume: &Volume) {
        println!("{} uses the data on {}.", self.volume, self.node);
        for rival in before.rivals(&self.volume, &self.node) {
            println!("{} keeps its copy, unused.", rival.node);
        }
        if let Some(claim) = self.claim.as_ref().filter(|_| !is_bound(volume)) {
            let size = volume.size().unwrap_or_default();
            println!(
                "It is reserved for the claim {claim}, with the reclaim policy Retain. Unless that claim exists, create \
                 it with a request of at most {size}."
            );
        }
    }
}

fn is_bound(volume: &Volume) -> bool {
    volume.claim().is_some() && volume.claim_uid().is_some()
}

/// The spec of a PersistentVolume for data that has none, without its node, path and claim.
fn new_spec(contents: Contents, recorded: Option<&Claim>) -> Value {
    let mut spec = json!({
        "accessModes": recorded.map_or(json!(["ReadWriteOnce", "ReadWriteMany"]), |claim| json!(claim.modes)),
        "capacity": {"storage": recorded.map_or(DEFAULT_SIZE, |claim| &claim.size)},
        "persistentVolumeReclaimPolicy": "Retain",
        "storageClassName": "windlass-local",
    });
    if let Contents::Image(bytes) = contents {
        spec["capacity"]["storage"] = Quantity::from_value(bytes.cast_signed()).text(Notation::Binary).into();
        spec["local"]["fsType"] = "ext4".into();
        spec["storageClassName"] = "windlass-sized".into();
    }
    if let Some(claim) = recorded {
        spec["storageClassName"] = claim.class.clone().into();
    }
    spec
}
