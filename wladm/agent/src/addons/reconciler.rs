//! Keeps a control plane's manifests applied.
//!
//! Each control plane publishes its claims before it reads the others' and acts. So of two that declare an object
//! differently at least one sees the conflict, and of two that release it at least one prunes it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use client::Client;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};
use wladm_host::node::host::Host;

use super::MANIFESTS;
use super::directory::{Listing, ROOT};
use super::helm::{Release, Sighting};
use super::inventory::{FileStatus, Inventory, Peers};
use super::manifest::{self, Body, Manifest, ObjectId, Parsed};
use super::objects::Objects;
use super::schedule::Schedule;

/// How long the directory must stay the same before anything is pruned, so that files can be replaced or moved.
const PRUNE_DELAY: Duration = Duration::from_secs(10);

/// An object to apply.
pub(super) struct Declaration<'a> {
    pub id: ObjectId,
    pub file: &'a str,
    pub manifest: &'a Manifest,
}

struct Reconciler {
    client: Client,
    host: Host,
    inventory: Inventory,
    /// The resourceVersion that each object got from the present files.
    applied: BTreeMap<ObjectId, String>,
    /// The newest revision of each chart in the present files.
    sightings: BTreeMap<ObjectId, Sighting>,
    schedule: Schedule,
}

pub(super) async fn run(client: Client, host: Host, mut changes: watch::Receiver<()>) -> Result<()> {
    let (directory, inventory) = (host.path(MANIFESTS), Inventory::load(&host)?);
    if inventory.is_empty() {
        // An earlier installation under this host's name may have left its claims.
        inventory.publish(&client, &host.machine.name).await?;
    }
    let schedule = Schedule::new(Instant::now());
    let mut reconciler = Reconciler {
        client,
        host,
        inventory,
        applied: BTreeMap::new(),
        sightings: BTreeMap::new(),
        schedule,
    };
    loop {
        let listing = Listing::of(&directory);
        if !manifest::has_files(&listing) && reconciler.inventory.is_empty() {
            changes.changed().await?;
        } else if listing.is_settled().await {
            reconciler.maintain(&listing, &mut changes).await?;
        }
    }
}

/// Returns the objects to apply, in order, and begins a new status in `inventory`.
pub(super) fn plan<'a>(
    parsed: &'a Parsed,
    resolve: impl Fn(&Manifest) -> Result<ObjectId>,
    inventory: &mut Inventory,
) -> Vec<Declaration<'a>> {
    inventory.files.clear();
    let mut all = Vec::new();
    for (file, result) in parsed {
        let manifests = result.as_ref().ok().and_then(Option::as_deref).unwrap_or_default();
        let status = FileStatus {
            ignored: matches!(result, Ok(None)),
            objects: manifests.len(),
            ..FileStatus::default()
        };
        inventory.files.insert(file.clone(), status);
        if let Err(error) = result {
            inventory.fail(file, error);
        }
        for manifest in manifests {
            match resolve(manifest) {
                Ok(id) => all.push(Declaration { id, file, manifest }),
                Err(error) => inventory.fail(file, &error.context(manifest.id.clone())),
            }
        }
    }
    let mut digests = BTreeMap::<ObjectId, BTreeMap<&str, &str>>::new();
    for one in &all {
        digests.entry(one.id.clone()).or_default().insert(&one.manifest.digest, one.file);
    }
    all.retain(|one| {
        let other = digests[&one.id].iter().find(|(digest, _)| **digest != one.manifest.digest);
        other
            .inspect(|(_, file)| {
                inventory.fail(one.file, &anyhow!("{}: {file} declares it differently", one.id))
            })
            .is_none()
    });
    all.sort_by_key(|one| stage(&one.id));
    inventory.declare(all.iter().map(|one| (one.id.clone(), one.manifest.digest.clone())));
    all
}

/// Objects are applied by ascending stage, and pruned by descending.
fn stage(id: &ObjectId) -> u8 {
    match id.kind.as_str() {
        "Namespace" | "CustomResourceDefinition" => 0,
        // A webhook without its server may reject that server's own objects.
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" | "APIService" => 2,
        _ if id.is_chart() => 3,
        _ => 1,
    }
}

impl Reconciler {
    /// Runs passes until the directory changes or nothing is left to maintain.
    async fn maintain(&mut self, listing: &Listing, changes: &mut watch::Receiver<()>) -> Result<()> {
        // The agent's one thread also carries the host's API connections.
        let own = listing.clone();
        let parsed = tokio::task::spawn_blocking(move || manifest::read_all(&own)).await?;
        let mut due = Instant::now();
        let prune_at = due + PRUNE_DELAY;
        self.schedule = Schedule::new(due);
        self.applied.clear();
        self.sightings.clear();
        while listing.is_current() {
            if Instant::now() < due {
                timeout_at(due, changes.changed()).await.unwrap_or(Ok(()))?;
                continue;
            }
            let may_prune = prune_at <= Instant::now();
            self.pass(listing, &parsed, may_prune).await?;
            if self.inventory.is_empty() {
                break;
            }
            let now = Instant::now();
            due = now + self.schedule.delay_after(&self.inventory, now);
            if !may_prune && self.inventory.undeclared().next().is_some() {
                due = due.min(prune_at);
            }
        }
        Ok(())
    }

    /// Applies and prunes once, and records the result.
    async fn pass(&mut self, listing: &Listing, parsed: &Parsed, may_prune: bool) -> Result<()> {
        let mut next = Inventory {
            objects: self.inventory.objects.clone(),
            files: BTreeMap::new(),
            fingerprint: listing.fingerprint(),
        };
        if let Err(error) = self.converge(listing, parsed, may_prune, &mut next).await {
            next.fail(ROOT, &error);
        }
        if let Err(error) = next.publish(&self.client, &self.host.machine.name).await
            && !next.has_errors()
        {
            next.fail(ROOT, &error);
        }
        for (file, status) in &next.files {
            if !status.errors.is_empty() && self.inventory.files.get(file) != Some(status) {
                warn!(file, "cannot apply a manifest; see `wladm addons status`");
            }
        }
        self.inventory = next;
        self.inventory.save(&self.host)
    }

    async fn converge(
        &mut self,
        listing: &Listing,
        parsed: &Parsed,
        may_prune: bool,
        next: &mut Inventory,
    ) -> Result<()> {
        ensure!(
            !listing.is_missing || next.objects.is_empty(),
            "{MANIFESTS} is missing; to prune its objects, create it empty"
        );
        let objects = Objects::discover(&self.client).await?;
        let declarations = plan(parsed, |manifest| objects.resolve(manifest), next);
        let peers = self.exchange(next).await?;
        for one in &declarations {
            match self.apply(one, &objects, &peers).await {
                Ok(()) => next.files.entry(one.file.to_owned()).or_default().applied += 1,
                Err(error) if matches!(error.downcast_ref(), Some(client::Error::Unreachable(_))) => {
                    return Err(error);
                }
                Err(error) => next.fail(one.file, &error.context(one.id.clone())),
            }
        }
        let mut released = if may_prune && listing.is_current() { next.release() } else { Vec::new() };
        if released.is_empty() {
            return Ok(());
        }
        released.sort_by_key(stage);
        let mut peers = self.exchange(next).await?;
        while let Some(id) = released.pop() {
            match self.prune(&id, &objects, &peers).await {
                Ok(()) => _ = next.objects.remove(&id),
                Err(error) => next.fail(ROOT, &error.context(format!("cannot prune {id}"))),
            }
            // Helm may have taken minutes.
            if id.is_chart() {
                if !listing.is_current() {
                    break;
                }
                peers = self.exchange(next).await?;
            }
        }
        Ok(())
    }

    /// Stores and publishes the claims of `next`, with the status of the last pass, and then reads the others'.
    async fn exchange(&mut self, next: &Inventory) -> Result<Peers> {
        self.inventory.objects.clone_from(&next.objects);
        self.inventory.save(&self.host)?;
        self.inventory.publish(&self.client, &self.host.machine.name).await?;
        Peers::read(&self.client, &self.host.machine.name).await
    }

    async fn apply(&mut self, declaration: &Declaration<'_>, objects: &Objects, peers: &Peers) -> Result<()> {
        let Declaration { id, manifest, .. } = declaration;
        if let Some(peer) = peers.conflict(id, &manifest.digest) {
            bail!("{peer} declares it differently; it is not changed until the control planes agree");
        }
        match &manifest.body {
            Body::Chart(chart) => {
                let is_starting = self.schedule.is_starting(Instant::now());
                let mut sighting = self.sightings.remove(id).unwrap_or_default();
                let applied =
                    self.release(id).apply(chart, &manifest.digest, &mut sighting, is_starting).await;
                self.sightings.insert(id.clone(), sighting);
                applied
            }
            Body::Object(json) => {
                let version = objects.apply(id, &manifest.version, json, self.applied.get(id)).await?;
                self.applied.insert(id.clone(), version);
                Ok(())
            }
        }
    }

    async fn prune(&self, id: &ObjectId, objects: &Objects, peers: &Peers) -> Result<()> {
        let kept = match peers.holder(id) {
            Some(peer) => Some(format!("{peer} has it too")),
            None if id.is_chart() => self.release(id).prune().await?,
            None => objects.prune(id).await?,
        };
        match kept {
            Some(reason) => info!(object = %id, reason, "kept an object whose manifest was removed"),
            None => info!(object = %id, "pruned an object whose manifest was removed"),
        }
        Ok(())
    }

    fn release<'a>(&'a self, id: &'a ObjectId) -> Release<'a> {
        Release { client: &self.client, host: &self.host, id }
    }
}
